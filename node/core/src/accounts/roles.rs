//! Roles: what an account may do besides what it was granted and owns.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Action;
use crate::ids::AccountName;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// May do everything.
    Admin,
    /// May do what it was granted, and manages the functions that it owns.
    User,
    /// Runs the cluster: nodes, membership and backups.
    Operator,
    /// Like a user, and may create functions with any free name.
    Developer,
    /// May only invoke functions.
    Invoker,
    /// Reads the usage and the statements of all accounts, and manages plans.
    Billing,
    /// Reads everything but secrets, and changes nothing.
    Auditor,
}

/// What a request needs, if it is about more than the caller's own account and functions. Each endpoint and each command
/// names one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Right {
    /// Create, change and delete accounts with their roles, keys, grants and limits.
    ManageAccounts,
    /// Read all accounts, with the ids of their keys, their grants and limits.
    ReadAccounts,
    /// Add, drain and remove nodes, move the leadership, and take backups.
    ManageCluster,
    /// Read what the nodes offer and run.
    ReadNodes,
    /// Manage plans, and choose the plans and budgets of accounts.
    ManageBilling,
    /// Read the usage and the statements of all accounts.
    ReadBilling,
    /// Read the audit log.
    ReadAudit,
    /// Create functions with any free name.
    CreateFunctions,
    /// Read all functions with their instances and decisions, but without their environment and output.
    ReadFunctions,
}

impl Right {
    pub(super) const ALL: [Right; 9] = [
        Right::ManageAccounts,
        Right::ReadAccounts,
        Right::ManageCluster,
        Right::ReadNodes,
        Right::ManageBilling,
        Right::ReadBilling,
        Right::ReadAudit,
        Right::CreateFunctions,
        Right::ReadFunctions,
    ];

    /// Why an account with a role that lacks this right is refused.
    pub fn denied_to(self, account: &AccountName, role: Role) -> String {
        needs_role(account, role, |role| role.has(self))
    }
}

fn needs_role(account: &AccountName, role: Role, is_able: impl Fn(Role) -> bool) -> String {
    let able = Role::ALL.into_iter().filter(|role| is_able(*role));
    let able: Vec<String> = able.map(|role| format!("`{role}`")).collect();
    format!("`{account}` has the role `{role}`, and this needs the role {}", able.join(" or "))
}

impl Role {
    /// The admin comes last, because it is rarely what an account should become.
    const ALL: [Role; 7] = [
        Role::User,
        Role::Invoker,
        Role::Developer,
        Role::Operator,
        Role::Billing,
        Role::Auditor,
        Role::Admin,
    ];

    pub fn has(self, right: Right) -> bool {
        use Right as R;
        match self {
            Role::Admin => true,
            Role::User | Role::Invoker => false,
            Role::Operator => matches!(right, R::ManageCluster | R::ReadNodes | R::ReadFunctions),
            Role::Developer => right == R::CreateFunctions,
            Role::Billing => matches!(right, R::ManageBilling | R::ReadBilling | R::ReadAccounts),
            Role::Auditor => matches!(
                right,
                R::ReadAccounts | R::ReadNodes | R::ReadBilling | R::ReadAudit | R::ReadFunctions
            ),
        }
    }

    /// Whether grants and ownership of functions allow this action to accounts with this role.
    pub fn may_be_granted(self, action: Action) -> bool {
        match self {
            Role::Auditor => false,
            Role::Invoker => action == Action::Invoke,
            Role::Admin | Role::User | Role::Operator | Role::Developer | Role::Billing => true,
        }
    }

    /// Why an account with this role may not do an action even with a grant. `None`: a grant is enough.
    pub fn excludes(self, action: Action, account: &AccountName) -> Option<String> {
        let needs = || needs_role(account, self, |role| role.may_be_granted(action));
        (!self.may_be_granted(action)).then(|| format!("{}. A grant is not enough", needs()))
    }

    /// Whether the role may change what belongs to others.
    pub fn administers(self) -> bool {
        [Right::ManageAccounts, Right::ManageCluster, Right::ManageBilling]
            .iter()
            .any(|right| self.has(*right))
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Role::Admin => "admin",
            Role::User => "user",
            Role::Operator => "operator",
            Role::Developer => "developer",
            Role::Invoker => "invoker",
            Role::Billing => "billing",
            Role::Auditor => "auditor",
        })
    }
}
