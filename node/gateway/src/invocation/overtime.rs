//! Decides whether a response may go on after its deadline: only while its caller has the money, and a job's account the right.
//! The right of a client is [checked](crate::proxy::right) from the start, and its host [renews](crate::running) its reservation.

use std::time::Duration;

use muster_core::units::Millis;

use super::Invocation;
use crate::admission::admit::{check_owner, permitted};
use crate::proxy::progress::{Permission, Streaming};

impl Invocation<'_> {
    /// `is_limited`: whether a limit has admitted the request.
    pub(super) fn streaming(&self, is_limited: bool) -> Streaming {
        let idle = self.spec.traffic.stream_idle.map(Millis::to_duration);
        Streaming::at_entry(idle, (is_limited || self.caller.is_background()).then(|| self.permission()))
    }

    /// It does not need the node's permission lease, so that an election cuts no stream.
    fn permission(&self) -> Permission {
        let control = self.gateway.local_control.local().clone();
        let account = self.caller.account.clone();
        let recipient = self.caller.recipient.clone();
        let is_background = self.caller.is_background();
        let callee = self.callee.clone();
        let target = self.request.target.clone();
        Box::new(move |_overtime: Duration| {
            let state = control.state();
            let function = &callee.function;
            let may_run_job = || {
                permitted(&state, Some(&account), &callee, Some(target.path())).is_ok()
                    && check_owner(&state, function, &recipient).is_ok()
            };
            (!is_background || may_run_job()) && state.affords_overtime(&account, function, control.now())
        })
    }
}
