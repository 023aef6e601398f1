//! What the reuse probe has shown about the server of a version.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Functions;
use crate::ids::{ChangeId, FunctionName};
use crate::rejection::Rejection;

/// A busy host should not decide for the life of a version, and a silent server should not delay every cold start.
const ATTEMPTS_MAX: u8 = 3;

/// Whether a server skips a request body that it has not read. If hosts disagree, the greater value stays.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ReuseEvidence {
    /// So many probes have timed out.
    Missing {
        attempts: u8,
    },
    Safe,
    /// It has taken a body for a request, or has failed or closed the connection, and so may do it on another path.
    Unsafe,
}

impl Default for ReuseEvidence {
    fn default() -> Self {
        ReuseEvidence::Missing { attempts: 0 }
    }
}

impl ReuseEvidence {
    /// Whether the next launch is probed.
    pub fn is_wanted(self) -> bool {
        self < ReuseEvidence::Missing { attempts: ATTEMPTS_MAX }
    }

    #[must_use]
    pub fn after_timeout(self) -> Self {
        match self {
            ReuseEvidence::Missing { attempts } => {
                ReuseEvidence::Missing { attempts: attempts.saturating_add(1) }
            }
            known => known,
        }
    }
}

impl Functions {
    pub(crate) fn record_reuse(
        &mut self,
        name: &FunctionName,
        change: ChangeId,
        evidence: ReuseEvidence,
    ) -> Result<(), Rejection> {
        let mut function = self.copy_of(name)?;
        let version = function.deployed_by(name, change)?;
        version.reuse = version.reuse.max(evidence);
        self.by_name.insert(name.clone(), Arc::new(function));
        Ok(())
    }
}
