//! Generates meaningful sequences of commands. There are few names, so that commands affect the same resources. Some
//! commands are repeated, have old generations or incarnations, or name resources that do not exist, so that refusals
//! are covered too.

use std::collections::{BTreeMap, BTreeSet};

use muster_core::accounts::{Action, KeyHash, Pattern, Role};
use muster_core::authority::AuthoritySeed;
use muster_core::calls::NextStep;
use muster_core::functions::{
    Alias, Calls, CanaryCalls, EngineKind, KeepAlive, Payer, Program, ScalingPolicy, Spec,
};
use muster_core::idle_histogram::{self, Bucket, Costs, Row};
use muster_core::ids::{
    AccountName, AliasName, ChangeId, ClusterId, FunctionName, Generation, Incarnation, InstanceId, KeyId,
    NodeId, PlanName, SealingKeyId, StoreId, TokenId,
};
use muster_core::instances::{
    Command as Instances, DecidedAction, Decision, DrainReason, Inputs, LaunchCause, Reason, Trigger,
};
use muster_core::ledger::{CHARGED_MAX, Command as Ledger, Usage, UsageRow};
use muster_core::members::{Addresses, Command as Members};
use muster_core::nodes::{Command as Nodes, Condition, Profile, Resources};
use muster_core::plans::{self, Currency, MemorySize, Model, Prices, Tier, TieredPrice};
use muster_core::secrets::{Sealed, SecretName};
use muster_core::units::{Day, Millis, Timestamp};
use muster_core::version::{self, Version};
use muster_core::{ClusterState, Command, Entry, ProposalId, accounts, functions, secrets};
use proptest::prelude::*;

use crate::calls::{self, CallAction};

/// One command in small numbers. Their meaning depends on the state to which it is applied.
#[derive(Clone, Debug)]
pub(crate) enum Step {
    Bootstrap(u64),
    Recover(u64),
    SetAuthority(u8),
    Version(u16),
    CreateAccount(u8),
    DeleteAccount(u8),
    CreateKey(u8, u64),
    RevokeKey(u8, u64),
    Grant(u8, u8),
    Revoke(u8, u8),
    Put {
        function: u8,
        owner: u8,
        max: u32,
        memory_mb: u32,
        by_callers: bool,
        process: bool,
        change: u64,
    },
    DeleteFunction(u8, bool),
    /// The version to restore relative to the current one, and the change.
    RollBack(u8, Option<u64>, u64),
    /// The weights of the current version and of earlier ones.
    SetAlias(u8, Vec<u32>),
    DeleteAlias(u8),
    TakeBack(u8, u64),
    /// The account and the change. Large values come in two parts.
    BeginSecret(u8, u64),
    SetSecret(u8, u64, bool),
    DeleteSecret(u8, bool),
    StartFunction(u8),
    /// The node, its incarnation relative to the present one, and its profile.
    Register(u8, RelativeNumber, u8),
    SetCondition(u8, RelativeNumber, u8),
    Claim(u8, u64),
    CreateToken(u64, Option<u8>),
    Enroll(u64, u64),
    Remove(u8, bool),
    Leave(u8, RelativeNumber),
    Expel(u8),
    Place {
        instance: u64,
        function: u8,
        version: RelativeNumber,
        node: u8,
        trigger: u8,
        by_version: bool,
    },
    /// Numbers below [`RAW`] select a live instance; the others are instance ids.
    MarkStarting(u64, RelativeNumber),
    MarkReady(u64, RelativeNumber),
    ObserveStart(u64, RelativeNumber),
    /// The next step of an instance's sleep, by the leader or its host.
    Sleep(u64, bool),
    MarkFailed(u64, RelativeNumber),
    MarkStopped(u64, RelativeNumber),
    Drain(u64, u8),
    Record(u64, u8),
    /// The function, the time relative to the clock, and idle times in minutes.
    Observe(u8, i64, Vec<u64>),
    Usage {
        node: u8,
        incarnation: RelativeNumber,
        batch: u64,
        rows: Vec<(u8, u8, u64, u32, u64)>,
    },
    /// The number of days for which hours and days are kept.
    Keep(u32, u32),
    /// Rolls up all rows, or only the first slice.
    RollUp(bool),
    /// The call, its function, and a node.
    Call(CallAction, u64, u8, u8),
    /// The plan, its price, and from when on it holds, in ms from now.
    Plan(u8, u8, Option<u64>),
    DeletePlan(u8),
    Assign(u8, u8, Option<u64>),
    /// Charges running instances until the start of the month, or closes the months before.
    Close(bool),
}

/// See [`Step::MarkStarting`].
const RAW: u64 = 20;

/// A generation or incarnation relative to the present one.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RelativeNumber {
    Stale,
    Right,
    Ahead,
}

impl RelativeNumber {
    fn at(self, right: u64) -> u64 {
        match self {
            RelativeNumber::Stale => right.saturating_sub(1),
            RelativeNumber::Right => right,
            RelativeNumber::Ahead => right + 1,
        }
    }
}

/// One entry: the change of the proposer's clock, and the steps.
pub(crate) type Draft = (i64, Vec<Step>);

#[cfg(feature = "mutants")]
#[expect(clippy::disallowed_methods, reason = "the test run selects the deliberate bug by this variable")]
pub(crate) fn choose_mutant() {
    muster_core::mutants::choose(std::env::var("MUSTER_MUTANT").ok());
}

pub(crate) fn drafts() -> impl Strategy<Value = Vec<Draft>> {
    #[cfg(feature = "mutants")]
    choose_mutant();
    let clock = prop_oneof![
        8 => 0..5_000_i64,
        4 => 0..4_000_000_i64,
        2 => -10_000..0_i64,
        // Days and months, so that usage is rolled up.
        1 => 0..3_000_000_000_i64,
    ];
    let drafts = proptest::collection::vec((clock, proptest::collection::vec(step(), 1..6)), 10..70);
    (drafts, any::<bool>()).prop_map(|(mut drafts, is_new)| {
        drafts.insert(0, (1_000_000, prologue()));
        if is_new {
            drafts[0].1.extend(upgrade());
        }
        drafts
    })
}

/// Raises the cluster version to the newest.
pub(crate) fn upgrade() -> impl Iterator<Item = Step> {
    (2..=version::SUPPORTED.newest.0).map(Step::Version)
}

/// The first entry: some accounts, nodes and functions.
fn prologue() -> Vec<Step> {
    let accounts = (0..3).map(Step::CreateAccount);
    let nodes = (1..4).map(|node| Step::Register(node, RelativeNumber::Right, 0));
    let functions = (0..2).map(|function| Step::Put {
        function,
        owner: function,
        max: 4,
        memory_mb: 128,
        by_callers: function == 1,
        process: function == 1,
        change: u64::from(function),
    });
    accounts.chain(nodes).chain(functions).collect()
}

fn step() -> impl Strategy<Value = Step> {
    let account = 0..4_u8;
    let function = 0..3_u8;
    let node = 1..5_u8;
    let instance = 0..RAW + 6;
    let new_instance = 0..100_u64;
    let aim = prop_oneof![
        1 => Just(RelativeNumber::Stale),
        12 => Just(RelativeNumber::Right),
        1 => Just(RelativeNumber::Ahead),
    ];
    let ahead = prop_oneof![
        1 => Just(RelativeNumber::Stale),
        6 => Just(RelativeNumber::Right),
        4 => Just(RelativeNumber::Ahead),
    ];
    let row = (account.clone(), function.clone(), instance.clone(), 0..4_u32, 0..9_000_u64);
    let rows = proptest::collection::vec(row, 0..4);
    let put = (function.clone(), account.clone(), 1..5_u32, 100..400_u32, any::<(bool, bool)>(), 0..40_u64);
    let place = (new_instance, function.clone(), aim.clone(), node.clone(), 0..4_u8, 0..4_u8);
    let weights = proptest::collection::vec(0..3_u32, 0..4);
    prop_oneof![
        1 => (0..2_u64).prop_map(Step::Bootstrap),
        1 => (0..3_u64).prop_map(Step::Recover),
        1 => (0..2_u8).prop_map(Step::SetAuthority),
        2 => (0..5_u16).prop_map(Step::Version),
        4 => account.clone().prop_map(Step::CreateAccount),
        1 => account.clone().prop_map(Step::DeleteAccount),
        2 => (account.clone(), 0..6_u64).prop_map(|(a, k)| Step::CreateKey(a, k)),
        1 => (account.clone(), 0..6_u64).prop_map(|(a, k)| Step::RevokeKey(a, k)),
        2 => (account.clone(), 0..4_u8).prop_map(|(a, p)| Step::Grant(a, p)),
        1 => (account.clone(), 0..4_u8).prop_map(|(a, p)| Step::Revoke(a, p)),
        5 => put.prop_map(|(function, owner, max, memory_mb, (by_callers, process), change)| Step::Put {
            function, owner, max, memory_mb, by_callers, process, change,
        }),
        1 => (function.clone(), any::<bool>()).prop_map(|(f, force)| Step::DeleteFunction(f, force)),
        1 => (account.clone(), 0..4_u64).prop_map(|(a, change)| Step::BeginSecret(a, change)),
        3 => (account.clone(), 0..4_u64, any::<bool>()).prop_map(|(a, change, c)| Step::SetSecret(a, change, c)),
        1 => (account.clone(), any::<bool>()).prop_map(|(a, force)| Step::DeleteSecret(a, force)),
        2 => function.clone().prop_map(Step::StartFunction),
        4 => (node.clone(), ahead, 0..3_u8).prop_map(|(n, aim, profile)| Step::Register(n, aim, profile)),
        2 => (node.clone(), aim.clone(), 0..8_u8).prop_map(|(n, aim, c)| Step::SetCondition(n, aim, c)),
        1 => (node.clone(), 0..3_u64).prop_map(|(n, store)| Step::Claim(n, store)),
        1 => (0..4_u64, proptest::option::of(node.clone())).prop_map(|(t, old)| Step::CreateToken(t, old)),
        1 => (0..4_u64, 0..3_u64).prop_map(|(t, store)| Step::Enroll(t, store)),
        // Rarely a node that other steps use, because it is removed for the rest of the log.
        1 => (3..9_u8, any::<bool>()).prop_map(|(n, force)| Step::Remove(n, force)),
        1 => (3..9_u8, aim.clone()).prop_map(|(n, aim)| Step::Leave(n, aim)),
        1 => (4..9_u8).prop_map(Step::Expel),
        2 => (function.clone(), proptest::option::of(0..4_u64), 0..40_u64)
            .prop_map(|(f, back, change)| Step::RollBack(f, back, change)),
        3 => (function.clone(), weights).prop_map(|(f, weights)| Step::SetAlias(f, weights)),
        1 => function.clone().prop_map(Step::DeleteAlias),
        2 => (function.clone(), 0..60_u64).prop_map(|(f, failed)| Step::TakeBack(f, failed)),
        48 => place.prop_map(|(instance, function, version, node, trigger, kind)| Step::Place {
            instance, function, version, node, trigger, by_version: kind == 0,
        }),
        5 => (instance.clone(), aim.clone()).prop_map(|(i, aim)| Step::MarkStarting(i, aim)),
        24 => (instance.clone(), aim.clone()).prop_map(|(i, aim)| Step::MarkReady(i, aim)),
        2 => (instance.clone(), aim.clone()).prop_map(|(i, aim)| Step::ObserveStart(i, aim)),
        24 => (instance.clone(), any::<bool>()).prop_map(|(i, by_host)| Step::Sleep(i, by_host)),
        3 => (instance.clone(), aim.clone()).prop_map(|(i, aim)| Step::MarkFailed(i, aim)),
        8 => (instance.clone(), aim.clone()).prop_map(|(i, aim)| Step::MarkStopped(i, aim)),
        5 => (instance.clone(), 0..6_u8).prop_map(|(i, reason)| Step::Drain(i, reason)),
        2 => (0..600_u64, function.clone()).prop_map(|(id, f)| Step::Record(id, f)),
        4 => (function.clone(), -3000..3000_i64, proptest::collection::vec(0..3000_u64, 0..5))
            .prop_map(|(f, at, idle)| Step::Observe(f, at, idle)),
        10 => (node, aim, 0..4_u64, rows).prop_map(|(node, incarnation, batch, rows)| Step::Usage {
            node, incarnation, batch, rows,
        }),
        1 => (0..3_u32, 0..3_u32).prop_map(|(hours, days)| Step::Keep(hours, days)),
        3 => any::<bool>().prop_map(Step::RollUp),
        12 => (act(), 0..20_u64, function, 1..5_u8).prop_map(|(act, id, f, node)| Step::Call(act, id, f, node)),
        4 => money(),
    ]
}

fn act() -> impl Strategy<Value = CallAction> {
    prop_oneof![
        6 => Just(CallAction::Accept),
        4 => Just(CallAction::Assign),
        2 => Just(CallAction::End(NextStep::Succeeded)),
        1 => Just(CallAction::End(NextStep::Dead)),
        2 => (0..9_000_u64).prop_map(|later| CallAction::End(NextStep::Retry { due: Timestamp(later) })),
        1 => (0..9_000_u64).prop_map(|later| CallAction::End(NextStep::Postpone { due: Timestamp(later) })),
        1 => Just(CallAction::End(NextStep::Remove)),
        1 => Just(CallAction::Cancel),
        1 => Just(CallAction::Redrive),
        1 => Just(CallAction::Forget),
        2 => Just(CallAction::Stopped),
    ]
}

/// Changes of plans, and closed months.
pub(crate) fn money() -> impl Strategy<Value = Step> {
    let delay = || proptest::option::of(1..5_000_000_u64);
    prop_oneof![
        3 => (0..4_u8, 0..4_u8, delay()).prop_map(|(plan, price, delay)| Step::Plan(plan, price, delay)),
        1 => (0..4_u8).prop_map(Step::DeletePlan),
        3 => (0..4_u8, 0..5_u8, delay()).prop_map(|(a, plan, delay)| Step::Assign(a, plan, delay)),
        3 => any::<bool>().prop_map(Step::Close),
        1 => any::<bool>().prop_map(Step::RollUp),
    ]
}

/// Turns a draft into an entry for `state`. `sequence` numbers the proposals.
pub(crate) fn entry(state: &ClusterState, draft: &Draft, sequence: u64) -> Entry {
    let (moves, steps) = draft;
    let at = Timestamp(state.clock.0.saturating_add_signed(*moves));
    let proposal = ProposalId { node: NodeId(1), incarnation: Incarnation(1), sequence };
    Entry { at, proposal, commands: steps.iter().map(|step| command(state, step)).collect() }
}

pub(crate) fn command(state: &ClusterState, step: &Step) -> Command {
    let fenced = |instance: u64, aim: RelativeNumber| {
        let id = instance_id(state, instance);
        let known = state.instances.get(id).map_or(1, |i| i.generation.0);
        (id, Generation(aim.at(known)))
    };
    let incarnation = |node: u8, aim: RelativeNumber| Incarnation(aim.at(present(state, node)));
    match step.clone() {
        Step::Bootstrap(id) => {
            Command::Bootstrap { cluster: ClusterId(id), key: KeyId(100), hash: KeyHash::of("root") }
        }
        // The founder is the node that sends all proposals.
        Step::Recover(id) => Command::Recover { cluster: ClusterId(id), founder: NodeId(1) },
        Step::Version(to) => Command::Version(version::Command::Raise { to: Version(to) }),
        Step::SetAuthority(byte) => Command::SetAuthority { seed: AuthoritySeed([byte; 32]) },
        Step::CreateAccount(a) => {
            Command::Accounts(accounts::Command::Create { name: account(a), role: Role::User })
        }
        Step::DeleteAccount(a) => Command::Accounts(accounts::Command::Delete { name: account(a) }),
        Step::CreateKey(a, id) => Command::Accounts(accounts::Command::CreateKey {
            account: account(a),
            id: KeyId(id),
            hash: KeyHash::of(&format!("{a}{id}")),
            expires_at: (id % 2 == 0).then_some(Timestamp(id)),
            name: None,
            encrypted: None,
            person: None,
            scope: None,
        }),
        Step::RevokeKey(a, id) => {
            Command::Accounts(accounts::Command::RevokeKey { account: account(a), id: KeyId(id) })
        }
        Step::Grant(a, p) => {
            let actions: BTreeSet<Action> = [Action::Invoke].into();
            Command::Accounts(accounts::Command::Grant { account: account(a), pattern: pattern(p), actions })
        }
        Step::Revoke(a, p) => {
            Command::Accounts(accounts::Command::Revoke { account: account(a), pattern: pattern(p) })
        }
        Step::Put { function: f, owner, max, memory_mb, by_callers, process, change } => {
            let spec = spec(max, memory_mb, by_callers, process);
            let name = function(f);
            let owner = account(owner);
            let change = ChangeId(change);
            Command::Functions(functions::Command::Put {
                name,
                spec,
                owner,
                change,
                image: None,
                restart: false,
                if_version: None,
            })
        }
        Step::DeleteFunction(f, force) => {
            Command::Functions(functions::Command::Delete { name: function(f), force })
        }
        Step::BeginSecret(a, change) => Command::Secrets(secrets::Command::Begin {
            owner: account(a),
            change: ChangeId(change),
            part: part(),
        }),
        Step::SetSecret(a, change, continues) => Command::Secrets(secrets::Command::Set {
            owner: account(a),
            name: secret(),
            change: ChangeId(change),
            key: SealingKeyId(change),
            continues,
            part: part(),
        }),
        Step::DeleteSecret(a, force) => {
            Command::Secrets(secrets::Command::Delete { owner: account(a), name: secret(), force })
        }
        Step::StartFunction(f) => Command::Functions(functions::Command::Start { name: function(f) }),
        Step::Register(n, aim, shape) => Command::Nodes(Nodes::Register {
            node: NodeId(n.into()),
            incarnation: incarnation(n, aim),
            profile: profile(shape),
        }),
        Step::SetCondition(n, aim, c) => Command::Nodes(Nodes::SetCondition {
            node: NodeId(n.into()),
            incarnation: incarnation(n, aim),
            condition: [Condition::Down, Condition::Draining, Condition::Ready][usize::from(c.min(2))],
            reason: "by the test".into(),
        }),
        Step::Claim(n, store) => {
            Command::Nodes(Nodes::Claim { node: NodeId(n.into()), store: StoreId(store) })
        }
        Step::CreateToken(token, replaces) => Command::Members(Members::CreateToken {
            token: TokenId(token),
            hash: KeyHash::of("secret"),
            expires_in: Millis(1_000_000),
            above: NodeId(3),
            replaces: replaces.map(|old| NodeId(old.into())),
        }),
        Step::Enroll(token, store) => Command::Members(Members::Enroll {
            token: TokenId(token),
            hash: KeyHash::of("secret"),
            store: StoreId(store),
            addresses: Addresses { http: "h:1".into(), peer: "h:2".into() },
        }),
        Step::Remove(n, force) => Command::Members(Members::Remove { node: NodeId(n.into()), force }),
        Step::Leave(n, aim) => {
            Command::Members(Members::Leave { node: NodeId(n.into()), incarnation: incarnation(n, aim) })
        }
        Step::Expel(n) => Command::Members(Members::Expel { node: NodeId(n.into()) }),
        Step::RollBack(f, back, change) => Command::Functions(functions::Command::RollBack {
            name: function(f),
            to: back.map(|back| current(state, f).saturating_sub(back)),
            by: account(f),
            change: ChangeId(change),
        }),
        Step::SetAlias(f, weights) => {
            let versions = (0..=current(state, f)).rev();
            let setting = Alias {
                weights: versions.zip(weights).collect(),
                sticky: false,
                rollback_above_ppm: Some(10_000),
                change: ChangeId(1),
            };
            Command::Functions(functions::Command::SetAlias { name: function(f), alias: alias(), setting })
        }
        Step::DeleteAlias(f) => {
            Command::Functions(functions::Command::DeleteAlias { name: function(f), alias: alias() })
        }
        Step::TakeBack(f, failed) => {
            let canary = Calls { ended: 100, failed };
            let others = Calls { ended: 100, failed: 20 };
            Command::Functions(functions::Command::TakeBack {
                name: function(f),
                alias: alias(),
                set_by: ChangeId(1),
                calls: CanaryCalls { version: current(state, f), canary, others },
                change: ChangeId(1000 + failed),
            })
        }
        Step::Place { instance, function: f, version, node, trigger, by_version } => {
            let known = current(state, f);
            Command::Instances(Instances::Place {
                instance: InstanceId(instance),
                function: function(f),
                version: version.at(known),
                node: NodeId(node.into()),
                cause: cause(trigger),
                by_version,
                tenant: None,
            })
        }
        Step::MarkStarting(i, aim) => {
            let (instance, generation) = fenced(i, aim);
            Command::Instances(Instances::MarkStarting { instance, generation })
        }
        Step::MarkReady(i, aim) => {
            let (instance, generation) = fenced(i, aim);
            Command::Instances(Instances::MarkReady { instance, generation })
        }
        Step::Sleep(i, by_host) => {
            let instance = instance_id(state, i);
            let sleep = state.instances.get(instance).map(|known| known.sleep).unwrap_or_default();
            let round = sleep.round;
            Command::Instances(match () {
                () if sleep.is_awake() => Instances::Sleep { instance, round: round + 1, if_completed: None },
                () if sleep.is_ordered() => Instances::MarkAsleep { instance, round, resident_mb: 20 },
                () if by_host => Instances::MarkAwake { instance, round },
                () => Instances::Wake { instance, round },
            })
        }
        Step::ObserveStart(i, aim) => {
            let (instance, generation) = fenced(i, aim);
            let observed = "nothing accepts connections at port 8080".into();
            Command::Instances(Instances::Observe { instance, generation, observed })
        }
        Step::MarkFailed(i, aim) => {
            let (instance, generation) = fenced(i, aim);
            let reason = "exited with code 1".into();
            Command::Instances(match i % 2 {
                0 => Instances::MarkFailed { instance, generation, reason, observed: None },
                _ => Instances::MarkCrashed { instance, generation, reason, observed: None },
            })
        }
        Step::MarkStopped(i, aim) => {
            let (instance, generation) = fenced(i, aim);
            Command::Instances(Instances::MarkStopped { instance, generation })
        }
        Step::Drain(i, reason) => {
            let reason = match reason {
                0 => DrainReason::Idle,
                1 => DrainReason::NodeDraining,
                _ => DrainReason::LowUtilization,
            };
            Command::Instances(Instances::Drain { instance: instance_id(state, i), reason })
        }
        Step::Record(id, f) => Command::Instances(Instances::Record {
            decision: Decision {
                id: ChangeId(id),
                function: function(f),
                action: DecidedAction::Hold,
                inputs: Inputs::default(),
                reason: Reason::from("by the test").stored(state.version),
                version: None,
                tenant: None,
            },
        }),
        Step::Keep(hours, days) => {
            let today = state.clock.hour().day().0;
            let hours_from = Day(today.saturating_sub(hours));
            Command::Ledger(Ledger::SetRetention {
                hours_from,
                days_from: Day(today.saturating_sub(days)).month(),
            })
        }
        Step::RollUp(all) => Command::Ledger(roll_up(state, all)),
        Step::Call(act, id, f, node) => {
            calls::command(state, act, id, NodeId(node.into()), account(f), function(f))
        }
        Step::Plan(n, price, delay) => Command::Plans(plans::Command::Put {
            name: plan(n),
            currency: Currency::new("EUR").unwrap(),
            prices: prices(price),
            from: delay.map(|delay| Timestamp(state.clock.0 + delay)),
            private: None,
        }),
        Step::DeletePlan(n) => Command::Plans(plans::Command::Delete { name: plan(n) }),
        Step::Assign(a, n, delay) => Command::Plans(plans::Command::Assign {
            account: account(a),
            plan: plan(n),
            from: delay.map(|delay| Timestamp(state.clock.0 + delay)),
        }),
        Step::Close(whole) => {
            let open = state.clock.month();
            let instances = state.instances.live().map(|(id, _)| id).take(CHARGED_MAX).collect();
            Command::Ledger(if whole {
                Ledger::CloseMonths { open }
            } else {
                Ledger::ChargeInstances { instances, until: open.start() }
            })
        }
        Step::Observe(f, at, idle) => {
            let last_request_at = Timestamp(state.clock.0.saturating_add_signed(at));
            let idle = idle.iter().filter_map(|minutes| Bucket::of(Millis(minutes * 60_000))).collect();
            let costs = Costs { plain: last_request_at.0 % 7, pattern: last_request_at.0 % 5 };
            let rows = vec![Row { function: function(f), last_request_at, idle, costs }];
            Command::IdleHistogram(idle_histogram::Command::Observe { rows })
        }
        Step::Usage { node, incarnation: aim, batch, rows } => {
            // Batches around the last one that was applied: old ones, the next one, and later ones.
            let node_id = NodeId(node.into());
            let last = state.ledger.mark(node_id).map_or(0, |(_, batch)| batch);
            Command::Ledger(Ledger::RecordUsage {
                node: node_id,
                incarnation: incarnation(node, aim),
                batch: (last + batch).saturating_sub(1),
                rows: rows.iter().map(|row| usage_row(state, row)).collect(),
            })
        }
    }
}

fn instance_id(state: &ClusterState, choice: u64) -> InstanceId {
    let live: Vec<InstanceId> = state.instances.live().map(|(id, _)| id).collect();
    if choice >= RAW || live.is_empty() {
        return InstanceId(choice);
    }
    live[usize::try_from(choice).expect("small") % live.len()]
}

fn present(state: &ClusterState, node: u8) -> u64 {
    state.nodes.get(NodeId(node.into())).map_or(1, |n| n.incarnation.0)
}

fn current(state: &ClusterState, index: u8) -> u64 {
    state.functions.get(function(index).as_str()).map_or(1, |f| f.current().number)
}

fn alias() -> AliasName {
    AliasName::new("live").unwrap()
}

fn account(index: u8) -> AccountName {
    AccountName::new(&format!("account{index}")).unwrap()
}

/// The first two exist from the start.
fn plan(index: u8) -> PlanName {
    PlanName::new(["instance-time", "per-invocation", "p2", "p3", "p4"][usize::from(index)]).unwrap()
}

/// From this choice of prices on, nothing is charged.
pub(crate) const FREE: u8 = 4;

/// Few different ones, so that some changes change nothing.
pub(crate) fn prices(choice: u8) -> Prices {
    let price = |text: &str| text.parse().unwrap();
    if choice >= FREE {
        return Prices {
            model: if choice == FREE { Model::InstanceTime } else { Model::PerInvocation },
            gib_second: TieredPrice::default(),
            million_invocations: TieredPrice::default(),
            burst_startup_gib_second: price("0"),
            package_gib_month: price("0"),
            memory_sizes: Vec::new(),
            minimum: price("0"),
            sleep_gib_second: price("0"),
            functions: BTreeMap::new(),
        };
    }
    let calls = TieredPrice {
        free: u64::from(choice),
        price: price("1000000.5"),
        tiers: vec![Tier { above: 5, price: price("500000") }, Tier { above: 9, price: price("0") }],
    };
    Prices {
        model: if choice.is_multiple_of(2) { Model::InstanceTime } else { Model::PerInvocation },
        gib_second: TieredPrice { free: 0, price: price("0.000000333333"), tiers: Vec::new() },
        million_invocations: calls,
        burst_startup_gib_second: price("0.7"),
        package_gib_month: price("0.1"),
        memory_sizes: vec![MemorySize { above_mb: 128, gib_second: price("0.001") }],
        minimum: price(["0", "0", "0.001", "3"][usize::from(choice)]),
        sleep_gib_second: price(["0", "0.00002", "0.0000001", "0"][usize::from(choice)]),
        functions: BTreeMap::new(),
    }
}

fn function(index: u8) -> FunctionName {
    FunctionName::new(&format!("f{index}")).unwrap()
}

fn secret() -> SecretName {
    "db".parse().unwrap()
}

fn part() -> Sealed {
    Sealed([1, 2, 3].into())
}

fn pattern(index: u8) -> Pattern {
    Pattern::new(["*", "f0", "f1", "f*"][usize::from(index)]).unwrap()
}

/// Profile 2 has no Docker engine.
fn profile(shape: u8) -> Profile {
    let engines: &[EngineKind] = match shape {
        2 => &[EngineKind::Process],
        _ => &[EngineKind::Process, EngineKind::Docker],
    };
    Profile {
        http: format!("127.0.0.1:{shape}"),
        peer: String::new(),
        capacity: Resources { memory_mb: 1000 + u64::from(shape), cpu_millis: 2000 },
        cpu_overcommit: 1,
        engines: engines.iter().copied().collect(),
        labels: BTreeMap::new(),
        version: "0.1.0".into(),
    }
}

fn spec(max: u32, memory_mb: u32, by_callers: bool, process: bool) -> Spec {
    let source = if process {
        Program::Command(vec!["f".into()]).into()
    } else {
        Program::Image("muster/f:latest".into()).into()
    };
    Spec {
        memory_mb,
        cpu_millis: 300,
        concurrency: 2,
        timeout: Millis(1000),
        startup_timeout: Millis(1000),
        scaling: ScalingPolicy {
            max,
            keep_alive: if max > 2 { KeepAlive::Adaptive } else { KeepAlive::Fixed(Millis(0)) },
            ..ScalingPolicy::default()
        },
        max_waiting: 10,
        secrets: memory_mb.is_multiple_of(8).then(secret).into_iter().collect(),
        payer: if by_callers { Payer::Callers } else { Payer::Owner },
        ..Spec::new(source)
    }
}

fn cause(trigger: u8) -> LaunchCause {
    let trigger = match trigger {
        0 => Trigger::Minimum,
        1 => Trigger::Rollout,
        2 => Trigger::Utilization,
        _ => Trigger::Queued,
    };
    LaunchCause { trigger, accounts: vec![(account(0), 2), (account(3), 1)] }
}

/// All existing slices, or one. The state must decide whether they are due.
fn roll_up(state: &ClusterState, all: bool) -> Ledger {
    let take = if all { 60 } else { 1 };
    let usage = state.ledger.usage().keys().map(|(a, f, hour)| (a.clone(), f.clone(), hour.day()));
    let time = state.ledger.instance_time().keys().map(|(a, f, hour)| (a.clone(), f.clone(), hour.day()));
    let days: BTreeSet<_> = usage.chain(time).collect();
    let months: BTreeSet<_> =
        state.ledger.rollups().days().keys().map(|(a, f, day)| (a.clone(), f.clone(), day.month())).collect();
    Ledger::RollUp {
        days: days.into_iter().take(take).collect(),
        months: months.into_iter().take(take).collect(),
    }
}

fn usage_row(state: &ClusterState, row: &(u8, u8, u64, u32, u64)) -> UsageRow {
    let (a, f, instance, invocations, busy_ms) = *row;
    UsageRow {
        account: account(a),
        function: function(f),
        instance: instance_id(state, instance),
        hour: state.clock.hour(),
        usage: Usage { invocations: invocations.into(), busy_ms, ..Usage::default() },
        tenant: None,
        detail: muster_core::ledger::RowDetail::default(),
    }
}
