//! Decides whether a response may go on after its deadline: only while its caller has the money, and a job's account the right.
//! The right of a client is [checked](crate::proxy::right) from the start, and its host [renews](crate::running) its reservation.

use std::time::Duration;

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
