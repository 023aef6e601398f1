//! A small cluster for tests of single cases.

use std::collections::{BTreeMap, BTreeSet};

use muster_core::accounts::{self, Role};
use muster_core::functions::{self, EngineKind, Payer, Program, Spec};
use muster_core::ids::{
    AccountName, ChangeId, FunctionName, Generation, Incarnation, InstanceId, NodeId, StoreId,
};
use muster_core::instances::{self, DrainReason, LaunchCause, Trigger};
use muster_core::ledger::{self, Usage, UsageRow};
use muster_core::nodes::{self, Profile, Resources};
use muster_core::state::COST_LABEL;
use muster_core::units::Timestamp;
use muster_core::{Applied, ClusterState, Command, CommandResult, Entry, ProposalId, Reply, trash, version};

pub(crate) struct World {
    pub(crate) state: ClusterState,
    sequence: u64,
}

impl World {
    pub(crate) fn apply(&mut self, at: u64, command: Command) -> Reply {
        self.try_apply(at, command).unwrap()
    }

    /// Raises the cluster version to the newest.
    pub(crate) fn upgraded(mut self) -> Self {
        while self.state.version < version::SUPPORTED.newest {
            let to = self.state.version.next();
            self.apply(self.state.clock.0, Command::Version(version::Command::Raise { to }));
        }
        self
    }

    /// Lets a week pass, after which what was deleted is erased.
    pub(crate) fn empty_trash(&mut self) {
        self.apply((self.state.clock + trash::KEPT_FOR).0, Command::Trash(trash::Command::Expire));
    }

    pub(crate) fn try_apply(&mut self, at: u64, command: Command) -> CommandResult {
        self.sequence += 1;
        let proposal = ProposalId { node: NodeId(1), incarnation: Incarnation(1), sequence: self.sequence };
        match self.state.apply(&Entry { at: Timestamp(at), proposal, commands: [command].into() }) {
            Applied::Results(mut results) => results.pop().unwrap(),
            Applied::Repeated => panic!("a new entry"),
        }
    }
}

pub(crate) fn account(name: &str) -> AccountName {
    AccountName::new(name).unwrap()
}

/// 2026-11-25T08:59:59Z.
pub(crate) const LAUNCH: u64 = 1_795_597_199_000;

/// One node, the accounts `alice`, `bob` and `owner`, and the function `f`.
pub(crate) fn without_usage() -> World {
    // Before the first command, which would settle that there is none.
    #[cfg(feature = "mutants")]
    crate::generator::choose_mutant();
    let mut world = World { state: ClusterState::default(), sequence: 0 };
    let at = LAUNCH - 1000;
    for name in ["alice", "bob", "owner"] {
        world.apply(
            at,
            Command::Accounts(accounts::Command::Create { name: account(name), role: Role::User }),
        );
    }
    let node = NodeId(1);
    let incarnation = Incarnation(1);
    world.apply(at, Command::Nodes(nodes::Command::Claim { node, store: StoreId(1) }));
    let profile = Profile {
        http: String::new(),
        peer: String::new(),
        capacity: Resources { memory_mb: 4096, cpu_millis: 8000 },
        cpu_overcommit: 1,
        engines: BTreeSet::from([EngineKind::Process]),
        labels: BTreeMap::from([(COST_LABEL.to_owned(), "36".to_owned())]),
        version: String::new(),
    };
    world.apply(at, Command::Nodes(nodes::Command::Register { node, incarnation, profile }));
    let name = FunctionName::new("f").unwrap();
    let spec = Spec {
        memory_mb: 128,
        payer: Payer::Callers,
        ..Spec::new(Program::Command(vec!["f".into()]).into())
    };
    world.apply(
        at,
        Command::Functions(functions::Command::Put {
            name,
            spec,
            owner: account("owner"),
            change: ChangeId(1),
            image: None,
            restart: false,
            if_version: None,
        }),
    );
    world
}

/// The example of `docs/operations/billing.md`: Alice waits with three requests and Bob with one.
pub(crate) fn example() -> World {
    let mut world = without_usage();
    let node = NodeId(1);
    let incarnation = Incarnation(1);
    let instance = InstanceId(1);
    let cause =
        LaunchCause { trigger: Trigger::Queued, accounts: vec![(account("alice"), 3), (account("bob"), 1)] };
    let function = FunctionName::new("f").unwrap();
    let version = 1;
    let place = instances::Command::Place {
        instance,
        function,
        version,
        by_version: false,
        node,
        cause,
        tenant: None,
    };
    let placed = world.apply(LAUNCH, Command::Instances(place));
    let Reply::Placed { generation } = placed else { panic!("{placed:?}") };
    world.apply(LAUNCH + 1500, Command::Instances(instances::Command::MarkReady { instance, generation }));
    let row = |name: &str, invocations, busy_ms| UsageRow {
        account: account(name),
        function: FunctionName::new("f").unwrap(),
        instance,
        hour: Timestamp(LAUNCH + 1600).hour(),
        usage: Usage { invocations, busy_ms, memory_mb_ms: busy_ms * 128, ..Usage::default() },
        tenant: None,
        detail: ledger::RowDetail::default(),
    };
    let rows = vec![row("alice", 3, 30), row("bob", 1, 10)];
    world.apply(
        LAUNCH + 1600,
        Command::Ledger(ledger::Command::RecordUsage { node, incarnation, batch: 1, rows }),
    );
    end(&mut world, instance, generation);
    world
}

fn end(world: &mut World, instance: InstanceId, generation: Generation) {
    let reason = DrainReason::Idle;
    world.apply(LAUNCH + 3000, Command::Instances(instances::Command::Drain { instance, reason }));
    world.apply(LAUNCH + 3000, Command::Instances(instances::Command::MarkStopped { instance, generation }));
}
