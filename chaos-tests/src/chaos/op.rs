//! An operation of the workload, and its outcome.

use muster_api::InvocationState;
use serde::{Deserialize, Serialize};

/// An operation with an unknown outcome takes effect within this time or never: proposals, pauses, broken links and
/// connections all end earlier. Without this bound, one unknown write could explain any later value, however wrong.
pub const LATE_US: u64 = 600_000_000;

/// A request to a node. The names are descriptive, so that the history can be read without the plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub enum Op {
    /// Creates or changes a function that is never invoked. Its `REV` is a register.
    PutFunction {
        name: String,
        rev: u64,
    },
    DeleteFunction {
        name: String,
    },
    ReadFunction {
        name: String,
        local: bool,
    },
    CreateAccount {
        name: String,
    },
    DeleteAccount {
        name: String,
    },
    ReadAccount {
        name: String,
        local: bool,
    },
    /// Replaces the actions of an account's only grant: bit 0 is invoke, bit 1 is manage.
    Grant {
        account: String,
        actions: u64,
    },
    RevokeGrant {
        account: String,
    },
    ReadGrant {
        account: String,
        local: bool,
    },
    /// `label` stands for the key's id, which is only known after the response.
    CreateKey {
        account: String,
        label: String,
    },
    RevokeKey {
        account: String,
        label: String,
    },
    /// Makes an account an admin. Each name is used only once.
    CreateAdmin {
        account: String,
    },
    /// Deletes an admin's account with all its keys.
    DeleteAdmin {
        account: String,
    },
    /// A request with the key of such an admin: changes a function that is never invoked, or reads something that only
    /// admins may read.
    Administer {
        caller: String,
        name: String,
        rev: Option<u64>,
    },
    /// Deploys a new version of an invoked function, so that its instances are replaced under load.
    Deploy {
        function: String,
        spec: serde_json::Value,
    },
    /// `caller` is an account whose key never changes, or the label of a key.
    Invoke {
        function: String,
        caller: String,
        work_ms: u64,
        mode: Mode,
    },
    /// Calls a function in the background, with a body of `bytes`. Accounts as in `Invoke`.
    Call {
        function: String,
        caller: String,
        work_ms: u64,
        bytes: u64,
    },
    ReadUsage {
        account: String,
    },
}

/// What the function should do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    Answer,
    /// End the process during the request.
    Exit,
    /// Never respond.
    Hang,
    /// Allocate memory until it is killed. Only for functions with a memory limit.
    Exhaust,
}

/// What is known about an operation's effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// Executed and acknowledged.
    Done,
    /// Refused, or not sent: it had no effect.
    Refused,
    /// An invocation that failed with an error after it may have started.
    Failed,
    /// It may have been executed.
    Unknown,
    /// Not sent, because something that it needs does not exist.
    Skipped,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    pub verdict: Verdict,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<u16>,
    /// The value that a read returned; `None` if there was none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub value: Option<u64>,
    /// The id of a created key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_id: Option<String>,
    /// The last log index that the node had applied when it responded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub applied: Option<u64>,
    /// For an invocation: its state as reported by Muster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<InvocationState>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub invocation_id: Option<String>,
    /// The node it ran on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<u64>,
    #[serde(default, skip_serializing_if = "is_false")]
    pub cold_start: bool,
    /// The client gave up waiting: there was neither a response nor an error.
    #[serde(default, skip_serializing_if = "is_false")]
    pub hung: bool,
    /// The response had started before the connection broke, so its status could no longer change.
    #[serde(default, skip_serializing_if = "is_false")]
    pub cut: bool,
    /// The client disconnected or was too slow, so no response is required.
    #[serde(default, skip_serializing_if = "is_false")]
    pub abandoned: bool,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub detail: String,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde asks for a reference")]
fn is_false(flag: &bool) -> bool {
    !flag
}

impl Outcome {
    pub fn new(verdict: Verdict) -> Self {
        Outcome {
            verdict,
            status: None,
            value: None,
            key_id: None,
            applied: None,
            state: None,
            invocation_id: None,
            host: None,
            cold_start: false,
            hung: false,
            cut: false,
            abandoned: false,
            detail: String::new(),
        }
    }

    #[must_use]
    pub fn status(self, status: u16) -> Self {
        Outcome { status: Some(status), ..self }
    }

    #[must_use]
    pub fn value(self, value: Option<u64>) -> Self {
        Outcome { value, ..self }
    }

    #[must_use]
    pub fn detail(self, detail: impl Into<String>) -> Self {
        Outcome { detail: detail.into(), ..self }
    }
}

impl Op {
    /// The register that it reads or writes, if any.
    pub fn register(&self) -> Option<String> {
        match self {
            Op::PutFunction { name, .. } | Op::DeleteFunction { name } | Op::ReadFunction { name, .. } => {
                Some(format!("function:{name}"))
            }
            Op::CreateAccount { name } | Op::DeleteAccount { name } | Op::ReadAccount { name, .. } => {
                Some(format!("account:{name}"))
            }
            Op::Grant { account, .. } | Op::RevokeGrant { account } | Op::ReadGrant { account, .. } => {
                Some(format!("grant:{account}"))
            }
            _ => None,
        }
    }

    /// The register's value after a write; `None` if it is deleted, or if this is not a write.
    pub fn leaves(&self) -> Option<u64> {
        match self {
            Op::PutFunction { rev, .. } => Some(*rev),
            Op::CreateAccount { .. } => Some(1),
            Op::Grant { actions, .. } => Some(*actions),
            _ => None,
        }
    }

    /// Whether it changes the replicated state.
    pub fn is_write(&self) -> bool {
        matches!(
            self,
            Op::PutFunction { .. }
                | Op::DeleteFunction { .. }
                | Op::CreateAccount { .. }
                | Op::DeleteAccount { .. }
                | Op::Grant { .. }
                | Op::RevokeGrant { .. }
                | Op::CreateKey { .. }
                | Op::RevokeKey { .. }
                | Op::CreateAdmin { .. }
                | Op::DeleteAdmin { .. }
                | Op::Administer { rev: Some(_), .. }
                | Op::Deploy { .. }
                | Op::Call { .. }
        )
    }

    /// Whether it is a read that may be stale.
    pub fn is_local(&self) -> bool {
        matches!(
            self,
            Op::ReadFunction { local: true, .. }
                | Op::ReadAccount { local: true, .. }
                | Op::ReadGrant { local: true, .. }
        )
    }

    /// Its kind, for statistics.
    pub fn kind(&self) -> &'static str {
        match self {
            Op::PutFunction { .. } => "put function",
            Op::DeleteFunction { .. } => "delete function",
            Op::ReadFunction { .. } => "read function",
            Op::CreateAccount { .. } => "create account",
            Op::DeleteAccount { .. } => "delete account",
            Op::ReadAccount { .. } => "read account",
            Op::Grant { .. } => "grant",
            Op::RevokeGrant { .. } => "revoke grant",
            Op::ReadGrant { .. } => "read grant",
            Op::CreateKey { .. } => "create key",
            Op::RevokeKey { .. } => "revoke key",
            Op::CreateAdmin { .. } => "appoint admin",
            Op::DeleteAdmin { .. } => "dismiss admin",
            Op::Administer { .. } => "administer",
            Op::Deploy { .. } => "deploy",
            Op::Invoke { .. } => "invoke",
            Op::Call { .. } => "call",
            Op::ReadUsage { .. } => "read usage",
        }
    }
}
