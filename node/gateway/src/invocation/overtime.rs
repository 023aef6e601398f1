//! Decides whether a response may go on after its deadline: only while its caller has the right and the money to invoke the function.

use std::time::Duration;

use muster_core::access::Via;
use muster_core::ledger::UnitCounts;
use muster_core::units::Millis;

use super::{Invocation, Origin};
use crate::admission::admit::{check_owner, permitted, still_admitted};
use crate::proxy::progress::{Permission, Streaming};

impl Invocation<'_> {
    /// `None` if the deadline applies to the whole response.
    pub(super) fn streaming(&self) -> Option<Streaming> {
        let idle = self.spec.traffic.stream_idle?;
        Some(Streaming::at_entry(idle.to_duration(), self.permission()))
    }

    /// It does not need the node's permission lease, so that an election cuts no stream.
    pub(super) fn permission(&self) -> Permission {
        let control = self.gateway.local_control.local().clone();
        let account = self.caller.account.clone();
        let recipient = self.caller.recipient.clone();
        let credential = self.caller.credential().cloned();
        let is_background = self.caller.is_background();
        let is_signed = matches!(self.caller.origin, Origin::Client { is_signed: true, .. });
        let callee = self.callee.clone();
        let alias = self.alias.clone();
        let target = self.request.target.clone();
        let memory_mb = self.spec.memory_mb;
        Box::new(move |overtime: Duration| {
            let state = control.state();
            let now = control.now();
            let function = &callee.function;
            let path = target.path();
            let is_admitted = if is_background {
                permitted(&state, Some(&account), &callee, Some(path)).is_ok()
            } else {
                let via = Via::new(alias.as_ref(), callee.version);
                still_admitted(&state, now, credential.as_ref(), is_signed, &callee, via, path).is_ok()
            };
            is_admitted
                && check_owner(&state, function, &recipient).is_ok()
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
