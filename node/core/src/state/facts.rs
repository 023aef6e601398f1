//! Each command's cluster version, permission, subjects and audit entry. One match per aggregate gives all four, and none
//! has a default, so a new command does not compile without them.
//!
//! Replicas of earlier releases apply the same log, so the facts of a released command must not change. That includes the
//! text of its audit entry.
#![deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]

mod accounts;
mod billing;
mod cluster;
mod functions;
mod work;

use self::Permission::{Admins, Has, Nobody};
use self::Subjects::{Listed, Nothing};
use super::{Actor, ClusterState, Command};
use crate::accounts::{Action, Right};
use crate::audit::{CONCERNS_SINCE, Change};
use crate::functions::Route;
use crate::ids::{AccountName, FunctionName, PlanName};
use crate::tickets::{self, Subject, TICKETS_SINCE};
use crate::version::{self, Version};

const FIRST: Version = Version::FIRST;
const OPERATORS: Permission<'_> = Has(Right::ManageCluster);

/// Making these formats no text, and allocates only for a closure that captures something.
pub(super) struct Facts<'a> {
    /// The cluster version that introduced the command. Fields with [`Since`](crate::layout::Since) add their own.
    since: Version,
    pub(super) permission: Permission<'a>,
    pub(super) subjects: Subjects<'a>,
    pub(super) audit: Option<Describe<'a>>,
}

/// Which accounts may [request](Command::by) a command. What a node proposes for itself is not checked.
pub(super) enum Permission<'a> {
    Nobody,
    Admins,
    Has(Right),
    Manages(&'a FunctionName),
    If(Rule<'a>),
}

/// What a command changes, of that which files describe. [Tickets](crate::tickets) order the changes of each subject.
#[derive(Clone, Copy)]
pub(super) enum Subjects<'a> {
    Nothing,
    Function(&'a FunctionName),
    /// A function, and those that hold these routes now.
    Routes(&'a FunctionName, &'a [Route]),
    Plan(&'a PlanName),
    Account(&'a AccountName),
    Listed(&'a [Subject]),
}

type Rule<'a> = Box<dyn Fn(&ClusterState, &Actor) -> bool + 'a>;
type Describe<'a> = Box<dyn Fn(&ClusterState) -> Option<Change> + 'a>;

impl Command {
    /// The oldest cluster version whose log may contain this command: that of its variant, and of each field that it sets.
    pub fn required_version(&self) -> Version {
        self.facts(false).since.max(crate::layout::needed_for(self))
    }

    /// The function, plan or account whose description in a file this command changes.
    pub fn subject(&self) -> Option<Subject> {
        match self.facts(true).subjects {
            Subjects::Function(name) | Subjects::Routes(name, _) => Some(Subject::Function(name.clone())),
            Subjects::Plan(name) => Some(Subject::Plan(name.clone())),
            Subjects::Account(name) => Some(Subject::Account(name.clone())),
            Nothing | Listed(_) => None,
        }
    }

    /// `is_requested`: whether the command is inside a [`Command::By`].
    pub(super) fn facts(&self, is_requested: bool) -> Facts<'_> {
        match self {
            Command::Functions(command) => functions::function(command),
            Command::References(command) => functions::reference(command),
            Command::Packages(command) => functions::package(command),
            Command::Secrets(command) => functions::secret(command),
            Command::Volumes(command) => functions::volume(command),
            Command::Tenants(command) => functions::tenant(command),
            Command::Trash(command) => functions::trash(command),
            Command::Accounts(command) => accounts::account(command),
            Command::Teams(command) => accounts::team(command),
            Command::Notifications(command) => accounts::notification(command),
            Command::Instances(command) => work::instance(command, is_requested),
            Command::Calls(command) => work::call(command),
            Command::Plans(command) => billing::plan(command),
            Command::Ledger(command) => billing::ledger(command, is_requested),
            Command::Nodes(command) => cluster::node(command, is_requested),
            Command::Members(command) => cluster::member(command),
            Command::Rotation(command) => cluster::rotation(command),
            Command::Certificates(command) => cluster::certificate(command),
            Command::Services(command) => cluster::service(command),
            Command::History(_) | Command::Settings(_) | Command::LastLines(_) => {
                unaudited(version::SAFE_DEFAULTS_SINCE, Nobody, Nothing)
            }
            Command::IdleHistogram(crate::idle_histogram::Command::Observe { .. }) => {
                unaudited(FIRST, Admins, Nothing)
            }
            Command::Tickets(command) => {
                let deployers = when(|state, caller| state.may_take_tickets(&caller.account));
                match command {
                    tickets::Command::Issue => unaudited(TICKETS_SINCE, deployers, Nothing),
                    tickets::Command::Claim { subjects } => {
                        unaudited(TICKETS_SINCE, deployers, Listed(subjects))
                    }
                }
            }
            Command::Disclose(disclosure) => {
                audited(CONCERNS_SINCE, when(|_, _| true), Nothing, move |state| disclosure.describe(state))
            }
            Command::Bootstrap { cluster, key, .. } => audited(FIRST, Admins, Nothing, move |state| {
                let detail = format_args!("with the key {key} of `root`");
                state.cluster.is_none().then(|| Change::new("cluster.create", cluster, detail))
            }),
            Command::SetAuthority { seed } => audited(FIRST, Admins, Nothing, |state| {
                (!state.knows_authority(*seed)).then(|| Change::new("cluster.authority", "certificates", ""))
            }),
            Command::Recover { cluster, founder } => audited(FIRST, Admins, Nothing, move |_| {
                Change::new("cluster.recover", cluster, format_args!("by node {founder}"))
            }),
            // Members that support version `to` may still run the previous one when this command is written.
            Command::Version(version::Command::Raise { to }) => {
                audited(to.previous(), Admins, Nothing, move |_| Change::new("cluster.version", to, ""))
            }
            Command::SetPaused { paused } => audited(Version(2), OPERATORS, Nothing, |state| {
                let cluster = state.cluster?;
                if state.paused == *paused {
                    return None;
                }
                Some(Change::new(if *paused { "cluster.pause" } else { "cluster.resume" }, cluster, ""))
            }),
            Command::DismissRevert => {
                audited(crate::integrity::RESUMPTION_SINCE, OPERATORS, Nothing, |state| {
                    let detail = format!("of the revert to {}", state.reverted_to?);
                    Some(Change::new("cluster.dismiss", "warning", detail))
                })
            }
            Command::AdvanceClock { to } => {
                audited(crate::clock::ADVANCE_SINCE, OPERATORS, Nothing, |state| {
                    let detail = format!("from {}", state.clock);
                    (*to > state.clock).then(|| Change::new("cluster.clock", *to, detail))
                })
            }
            Command::Protect { owner, name, is_on } => {
                let managers = when(|state, caller| state.is_trusted_by(caller, owner));
                audited(
                    crate::protection::PROTECTION_SINCE,
                    managers,
                    Subjects::Function(name),
                    move |state| {
                        let action = if *is_on { "function.protect" } else { "function.unprotect" };
                        (state.protections.has(owner, name) != *is_on).then(|| Change::new(action, name, ""))
                    },
                )
            }
            // A request within a request is refused.
            Command::By { command, .. } => unaudited(command.facts(true).since, Nobody, Nothing),
        }
    }
}

/// `describe` sees the state before the command, and returns `None` if there is nothing to record. The entry must not contain
/// a secret: no key or hash, no value of a function's environment, and no arguments of its command.
fn audited<'a, C: Into<Option<Change>>>(
    since: Version,
    permission: Permission<'a>,
    subjects: Subjects<'a>,
    describe: impl Fn(&ClusterState) -> C + 'a,
) -> Facts<'a> {
    Facts { since, permission, subjects, audit: Some(Box::new(move |state| describe(state).into())) }
}

fn unaudited<'a>(since: Version, permission: Permission<'a>, subjects: Subjects<'a>) -> Facts<'a> {
    Facts { since, permission, subjects, audit: None }
}

fn when<'a>(rule: impl Fn(&ClusterState, &Actor) -> bool + 'a) -> Permission<'a> {
    Permission::If(Box::new(rule))
}

/// For a command that names its author: the caller is that account, and may manage the function.
fn manager<'a>(by: &'a AccountName, function: &'a FunctionName) -> Permission<'a> {
    when(|state, caller| caller.account == *by && state.allows(by, Action::Manage, function))
}
