//! Sends the commands that cost money to the real state. Its one function has 128 MB.

use muster_core::accounts::{self, Role};
use muster_core::functions::{self, Payer, Program, Spec};
use muster_core::ids::{ChangeId, FunctionName, Incarnation, InstanceId, NodeId};
use muster_core::instances::{Command as C, LaunchCause, Trigger};
use muster_core::ledger::{self, Usage, UsageRow};
use muster_core::units::Timestamp;
use muster_core::{Command, Reply, version};

use super::model::Name;
use crate::world::{World, account, without_usage};

pub(super) const MEMORY_MB: u64 = 128;

pub(super) struct Cluster {
    pub(super) world: World,
    pub(super) now: u64,
    batch: u64,
}

fn function() -> FunctionName {
    FunctionName::new("f").unwrap()
}

impl Cluster {
    pub(super) fn new(version: u16, payer: Payer, now: u64) -> Self {
        let mut cluster = Cluster { world: without_usage(), now, batch: 0 };
        (2..=version).for_each(|version| cluster.raise(version));
        let spec = Spec {
            memory_mb: MEMORY_MB.try_into().unwrap(),
            payer,
            ..Spec::new(Program::Command(vec!["g".into()]).into())
        };
        let name = function();
        let owner = account("owner");
        let change = ChangeId(2);
        let put = functions::Command::Put {
            name,
            spec,
            owner,
            change,
            image: None,
            restart: false,
            if_version: None,
        };
        cluster.apply(Command::Functions(put));
        cluster
    }

    pub(super) fn apply(&mut self, command: Command) -> Reply {
        self.world.apply(self.now, command)
    }

    pub(super) fn after(&mut self, millis: u64) -> &mut Self {
        self.now += millis;
        self
    }

    pub(super) fn raise(&mut self, to: u16) {
        self.apply(Command::Version(version::Command::Raise { to: version::Version(to) }));
    }

    pub(super) fn launch(&mut self, id: u64, trigger: Trigger, waiting: &[(Name, u32)], startup_ms: u64) {
        let accounts = waiting.iter().map(|(name, requests)| (account(name), *requests)).collect();
        let instance = InstanceId(id);
        let node = NodeId(1);
        let cause = LaunchCause { trigger, accounts };
        let place = C::Place {
            instance,
            function: function(),
            version: 2,
            by_version: false,
            node,
            cause,
            tenant: None,
        };
        let Reply::Placed { generation } = self.apply(Command::Instances(place)) else {
            panic!("not placed")
        };
        self.after(startup_ms).apply(Command::Instances(C::MarkReady { instance, generation }));
    }

    pub(super) fn call(&mut self, id: u64, by: Name, busy_ms: u64) {
        self.report(id, by, busy_ms, self.now);
    }

    /// Records an invocation that ended at `at`.
    pub(super) fn report(&mut self, id: u64, by: Name, busy_ms: u64, at: u64) {
        let usage = Usage { invocations: 1, busy_ms, memory_mb_ms: busy_ms * MEMORY_MB, ..Usage::default() };
        let instance = InstanceId(id);
        let hour = Timestamp(at).hour();
        let rows = vec![UsageRow {
            account: account(by),
            function: function(),
            instance,
            hour,
            usage,
            tenant: None,
            detail: ledger::RowDetail::default(),
        }];
        self.batch += 1;
        let node = NodeId(1);
        let incarnation = Incarnation(1);
        let batch = self.batch;
        self.apply(Command::Ledger(ledger::Command::RecordUsage { node, incarnation, batch, rows }));
    }

    pub(super) fn order_sleep(&mut self, id: u64) {
        let instance = InstanceId(id);
        let round = self.round(id) + 1;
        self.apply(Command::Instances(C::Sleep { instance, round, if_completed: None }));
    }

    pub(super) fn sleep(&mut self, id: u64) {
        self.order_sleep(id);
        let instance = InstanceId(id);
        let round = self.round(id);
        self.apply(Command::Instances(C::MarkAsleep { instance, round, resident_mb: 1 }));
    }

    pub(super) fn wake(&mut self, id: u64) {
        self.apply(Command::Instances(C::MarkAwake { instance: InstanceId(id), round: self.round(id) }));
    }

    pub(super) fn wake_by_leader(&mut self, id: u64) {
        self.apply(Command::Instances(C::Wake { instance: InstanceId(id), round: self.round(id) }));
    }

    pub(super) fn stop(&mut self, id: u64) {
        let instance = InstanceId(id);
        let generation = self.world.state.instances.get(instance).unwrap().generation;
        self.apply(Command::Instances(C::MarkStopped { instance, generation }));
    }

    pub(super) fn fail(&mut self, id: u64) {
        let instance = InstanceId(id);
        let generation = self.world.state.instances.get(instance).unwrap().generation;
        self.apply(Command::Instances(C::MarkFailed {
            instance,
            generation,
            reason: "exit 1".into(),
            observed: None,
        }));
    }

    pub(super) fn transfer(&mut self, to: Name) {
        self.apply(Command::Functions(functions::Command::SetOwner { name: function(), owner: account(to) }));
    }

    pub(super) fn delete(&mut self, name: Name) {
        self.apply(Command::Accounts(accounts::Command::Delete { name: account(name) }));
    }

    pub(super) fn create(&mut self, name: Name) {
        self.apply(Command::Accounts(accounts::Command::Create { name: account(name), role: Role::User }));
    }

    pub(super) fn close_months(&mut self) {
        while let Some(command) = ledger::next_closing(&self.world.state, Timestamp(self.now)) {
            self.apply(Command::Ledger(command));
        }
    }

    fn round(&self, id: u64) -> u64 {
        self.world.state.instances.get(InstanceId(id)).unwrap().sleep.round
    }
}
