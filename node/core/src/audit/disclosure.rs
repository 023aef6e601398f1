//! Reads that hand out data or secrets. A node commits one before it responds.

use serde::{Deserialize, Serialize};

use super::Change;
use crate::ClusterState;
use crate::ids::{AccountName, FunctionName, PackageDigest, VolumeId};

/// The node that proposes it has checked the reader's permission.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Disclosure {
    Backup,
    /// The URL and the secret of the usage webhook.
    UsageWebhook,
    WebhookSecret {
        account: AccountName,
    },
    Snapshot {
        volume: VolumeId,
        number: u64,
    },
    /// Other accounts may have uploaded the same files. The lists have only those whose copy the reader may read.
    Package {
        package: PackageDigest,
        functions: Vec<FunctionName>,
        uploaders: Vec<AccountName>,
    },
    /// The requests or responses of async invocations.
    Invocations {
        function: FunctionName,
        /// Set if the reader acts as the account that has sent them. The function may belong to another one.
        sender: Option<AccountName>,
    },
}

impl Disclosure {
    pub(crate) fn describe(&self, state: &ClusterState) -> Change {
        match self {
            Disclosure::Backup => {
                Change::new("cluster.backup", state.cluster.map(|id| id.to_string()).unwrap_or_default(), "")
            }
            Disclosure::UsageWebhook => Change::new("usage.webhook_read", "usage", ""),
            Disclosure::WebhookSecret { account } => Change::new("account.webhook_secret_read", account, ""),
            Disclosure::Snapshot { volume, number } => {
                let name = state.volumes.get(*volume).map(|it| format!("`{}` of `{}`, ", it.name, it.app));
                Change::new(
                    "volume.export",
                    volume,
                    format_args!("{}snapshot {number}", name.unwrap_or_default()),
                )
            }
            Disclosure::Package { package, functions, .. } => {
                Change::new("package.download", package, code_of(state, functions))
            }
            Disclosure::Invocations { function, .. } => {
                Change::new("invocation.read", function, "requests or responses")
            }
        }
    }
}

/// Names the functions only if they have one owner, because each of the owners reads the record.
fn code_of(state: &ClusterState, functions: &[FunctionName]) -> String {
    let Some(first) = functions.first() else { return String::new() };
    if functions.iter().any(|name| state.owner_of(name) != state.owner_of(first)) {
        return String::new();
    }
    let names: Vec<_> = functions.iter().map(|name| format!("`{name}`")).collect();
    format!("code of {}", names.join(", "))
}
