//! Checks that the caller of an open connection may still invoke the function.
//!
//! **Invariant.** Bytes pass only under a permission lease, and after a check with the node's current state. So nothing that is
//! sent after a revocation was acknowledged arrives.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use muster_core::ids::FunctionName;
use muster_core::units::Millis;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use crate::admission::admit::PermissionCheck;
use crate::admission::lease::Needs;
use crate::gateway::Gateway;
use crate::proxy::progress::Permission;

/// How long bytes wait for a lease. An election is shorter, and so closes no connections.
const LEASE_WAIT_MAX: Duration = Duration::from_secs(10);
const LEASE_PAUSE: Duration = Duration::from_millis(50);
/// How long a check holds while the state is unchanged. A key may expire meanwhile.
const CHECK_HOLDS: Millis = Millis::from_secs(1);

pub(crate) struct Right {
    gateway: Arc<Gateway>,
    function: FunctionName,
    decision: Mutex<Decision>,
}

struct Decision {
    allows: Permission,
    checked: PermissionCheck,
}

impl Right {
    pub(crate) fn new(gateway: Arc<Gateway>, function: FunctionName, allows: Permission) -> Arc<Self> {
        let decision = Mutex::new(Decision { allows, checked: PermissionCheck::default() });
        Arc::new(Right { gateway, function, decision })
    }

    pub(super) async fn check(&self) -> io::Result<()> {
        let needs = Needs::Instance(self.function.as_str());
        if self.gateway.check_lease(needs).is_err() {
            let renewing = async {
                while self.gateway.renew_lease(needs).await.is_err() {
                    sleep(LEASE_PAUSE).await;
                }
            };
            let renewed = timeout(LEASE_WAIT_MAX, renewing).await;
            renewed.map_err(|_| denied("this node has lost the leader, and cannot check permissions"))?;
        }
        self.check_state()
    }

    fn check_state(&self) -> io::Result<()> {
        let control = &*self.gateway.control;
        let mut decision = self.decision.lock();
        if decision.checked.holds(control) {
            return Ok(());
        }
        // Taken first, so that a change during the check leads to another.
        let checked = PermissionCheck::new(&control.state(), control.now() + CHECK_HOLDS);
        if !(decision.allows)(Duration::ZERO) {
            return Err(denied("the caller may no longer invoke the function, or has no funds left"));
        }
        decision.checked = checked;
        Ok(())
    }
}

fn denied(why: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, why)
}
