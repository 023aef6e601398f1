//! Whether this node may rely on the permissions in its state: with a permission lease, or without one for a function that sets
//! `serve_without_quorum`.

use std::sync::atomic::Ordering::Relaxed;

use crate::deps::ControlPlane;
use crate::error::{ErrorKind, InvocationError, SOON_S};
use crate::gateway::Gateway;

/// What a request needs from the cluster.
#[derive(Clone, Copy)]
pub(crate) enum Needs<'a> {
    /// It will be committed to the log.
    Quorum,
    /// Only an instance of this function.
    Instance(&'a str),
}

impl Gateway {
    /// Like [`check_lease`](Self::check_lease), but first tries to renew an expired lease.
    pub(crate) async fn renew_lease(&self, needs: Needs<'_>) -> Result<(), InvocationError> {
        if self.control.may_admit() {
            return Ok(());
        }
        self.refresh(needs).await;
        self.check_lease(needs)
    }

    pub(crate) fn check_lease(&self, needs: Needs<'_>) -> Result<(), InvocationError> {
        if self.control.may_admit() || self.outlives_quorum(needs) {
            return Ok(());
        }
        let detail = "this node has not heard from a leader lately and cannot check permissions";
        Err(InvocationError::not_started(ErrorKind::NoLease, detail).retry_after(SOON_S))
    }

    /// Waits briefly for the newest state, unless the request is served without it anyway.
    pub(crate) async fn refresh(&self, needs: Needs<'_>) {
        if !self.serves_alone(needs) {
            self.control.refresh().await;
        }
    }

    /// Whether the request does not wait for a leader, because none has been reachable for a while. A node that was only
    /// suspended asks the leader first.
    pub(crate) fn serves_alone(&self, needs: Needs<'_>) -> bool {
        self.is_cut_off.load(Relaxed) && !self.control.has_quorum() && self.outlives_quorum(needs)
    }

    /// Whether the request may be served without a quorum.
    pub(crate) fn outlives_quorum(&self, needs: Needs<'_>) -> bool {
        match needs {
            Needs::Quorum => false,
            Needs::Instance(function) => serves_without_lease(&*self.control, function),
        }
    }
}

pub(crate) fn serves_without_lease(control: &dyn ControlPlane, function: &str) -> bool {
    control.has_held_lease() && control.state().functions.serves_without_quorum(function)
}
