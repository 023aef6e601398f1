//! Decides whether a response may go on after its deadline: only while its caller has the money, and a job's account the right.
//! The right of a client is [checked](crate::proxy::right) from the start.

use std::time::Duration;

use muster_core::ledger::UnitCounts;
use muster_core::units::Millis;

use super::Invocation;
use crate::admission::admit::{check_owner, permitted};
use crate::proxy::progress::{Permission, Streaming};

impl Invocation<'_> {
    /// `None` if the deadline applies to the whole response.
    pub(super) fn streaming(&self) -> Option<Streaming> {
        let idle = self.spec.traffic.stream_idle?;
        Some(Streaming::at_entry(idle.to_duration(), self.permission()))
    }

    /// It does not need the node's permission lease, so that an election cuts no stream.
    fn permission(&self) -> Permission {
        let control = self.gateway.local_control.local().clone();
        let account = self.caller.account.clone();
        let recipient = self.caller.recipient.clone();
        let is_background = self.caller.is_background();
        let callee = self.callee.clone();
        let target = self.request.target.clone();
        let memory_mb = self.spec.memory_mb;
        Box::new(move |overtime: Duration| {
            let state = control.state();
            let now = control.now();
            let function = &callee.function;
            let may_run_job = || {
                permitted(&state, Some(&account), &callee, Some(target.path())).is_ok()
                    && check_owner(&state, function, &recipient).is_ok()
            };
            (!is_background || may_run_job())
                && state.affords_overtime(
                    &account,
                    function,
                    memory_mb,
                    Millis::from_secs(overtime.as_secs()),
                    // Only the host sees the units, and checks them there.
                    &UnitCounts::default(),
                    now,
                )
        })
    }
}
