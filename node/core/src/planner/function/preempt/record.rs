//! Drains victims or puts them to sleep, and records why with the decisions of their own functions.

use super::super::FunctionPlanner;
use super::victims::Victim;
use crate::functions::Callee;
use crate::ids::ChangeId;
use crate::instances::{
    Command as C, DecidedAction, Decision, DrainReason, Inputs, Instance, Reason, ReasonPart,
};
use crate::planner::preemption::shares::{Grounds, Shares};
use crate::state::Command;

impl FunctionPlanner<'_, '_> {
    pub(super) fn preempt(&mut self, victim: &Victim<'_>) {
        let instance = victim.holder.id;
        let giver = victim.holder.instance;
        self.context.draining.insert(instance);
        self.commands.push(Command::Instances(C::Drain { instance, reason: DrainReason::Preempted }));
        let action = DecidedAction::Drain { instance };
        let why = match victim.grounds {
            Grounds::Replaced => {
                let old = giver.version;
                let new = self.called.version.number;
                let reason =
                    format!("no room for version {new}: an instance of version {old} is stopped for it");
                return self.record(action, reason);
            }
            Grounds::Idle if giver.sleep.is_asleep() => "asleep and cheapest to lose",
            Grounds::Idle => "idle",
            Grounds::Share => "above its fair share",
            Grounds::First => "one of several",
            Grounds::Turn => "at the end of its turn",
        };
        let mut reason = Reason::from(format!("{why}, stopped to make room for "))
            .and(self.name_across(giver, self.callee));
        if victim.grounds != Grounds::Idle {
            let Shares { giver, taker } = victim.shares;
            reason = reason.and(format!(": a share of {giver} against {taker}"));
        }
        self.record_for(giver.callee(), action, reason);
    }

    /// What the taker's launch says about its room, if that was in use.
    pub(super) fn origin(&self, victims: &[Victim<'_>]) -> Option<Reason> {
        let victim = victims.iter().find(|v| !matches!(v.grounds, Grounds::Idle | Grounds::Replaced))?;
        let instance = victim.holder.instance;
        let Shares { giver, taker } = victim.shares;
        let name = self.name_across(instance, &instance.callee());
        Some(name.and(format!(" gave the room, with a share of {giver} against {taker}")))
    }

    /// Puts a victim to sleep, unless it is falling asleep already.
    pub(super) fn displace(&mut self, victim: &Victim<'_>) {
        let instance = victim.holder.id;
        let giver = victim.holder.instance;
        if giver.sleep.is_awake() && self.context.switched.insert(instance) {
            let round = giver.sleep.round + 1;
            let if_completed = self.completed(instance, giver);
            self.commands.push(Command::Instances(C::Sleep { instance, round, if_completed }));
            let reason = "idle, and another instance needs its room";
            self.record_for(giver.callee(), DecidedAction::Sleep { instance }, reason);
        }
    }

    /// Names one side of an exchange to the other. An owner does not learn the names of another's functions.
    fn name_across(&self, giver: &Instance, side: &Callee) -> Reason {
        if giver.owner == self.called.function.owner {
            ReasonPart::Function(side.clone()).into()
        } else {
            "another account".into()
        }
    }

    pub(in crate::planner::function) fn record_for(
        &mut self,
        callee: Callee,
        action: DecidedAction,
        reason: impl Into<Reason>,
    ) {
        let utilization_permille = self.preemptions.needs.of(&callee).utilization_permille;
        let mut inputs =
            Inputs { utilization_permille, ..Inputs::of(&self.context.state.instances, &callee) };
        let instances = self.context.state.instances.serving(&callee);
        inputs.in_flight =
            instances.filter_map(|(id, i)| Some(self.context.hosts.load(id, i)?.in_flight)).sum();
        inputs.desired = inputs.desired.saturating_sub(1);
        inputs.waiting = self.context.queues.get(&callee).map_or(0, |queue| queue.waiting);
        let id = ChangeId((self.context.ids)());
        let Callee { function, version, tenant } = callee;
        let reason = reason.into().stored(self.context.state.version);
        let decision = Decision { id, function, action, inputs, reason, version, tenant };
        self.commands.push(Command::Instances(C::Record { decision }));
    }
}
