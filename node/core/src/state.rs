//! The replicated state and the commands that change it.
//!
//! Each aggregate, such as [`functions`](crate::functions) or [`accounts`](crate::accounts), has its own module with
//! its data, its commands and the rules that need nothing else. To add a command:
//!
//! 1. add it to the aggregate's `Command` and write the method that changes the aggregate;
//! 2. apply it in `state/<aggregate>.rs`, together with the rules that involve other aggregates;
//! 3. give its cluster version, permission, subjects and audit entry in the aggregate's match in `state/facts/`;
//! 4. if an account should read that entry, see that `state/concerns.rs` finds the account.
//!
//! A new aggregate also needs a variant of [`Command`] and a field of [`ClusterState`]. New fields of any stored type
//! use [`Since`].

mod abandoned;
mod accessories;
mod accounts;
mod attempts;
mod audit;
mod authors;
mod backup;
mod calls;
mod capacity;
mod charges;
mod claims;
mod concerns;
mod connectors;
mod corrections;
mod credit;
mod currency;
mod delegation;
mod dispatch;
mod edits;
mod facts;
mod functions;
mod grants;
mod harms;
mod history;
mod idle_histogram;
mod instances;
mod ledger;
mod limits;
mod margin;
mod members;
mod month_end;
mod nodes;
mod one_offs;
mod packages;
mod permissions;
mod plans;
mod protection;
mod quota;
mod recipients;
mod recovery;
mod references;
mod restore;
mod restored_secrets;
mod returns;
mod rotation;
mod schedules;
mod scopes;
mod secrets;
mod senders;
mod services;
mod sessions;
mod singletons;
mod sleep;
mod standing;
mod statements;
mod stops;
mod teams;
mod tenant_jobs;
mod tenants;
mod tickets;
mod transfers;
mod trash;
mod trouble;
mod uses;
mod versions;
mod volume_use;
mod volumes;
mod workers;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::accounts::{Accounts, Caller, Key, KeyHash, ROOT, Role};
use crate::audit::Audit;
use crate::authority::AuthoritySeed;
use crate::calls::{CallId, Calls};
use crate::certificates::Certificates;
use crate::functions::{Functions, PutOutcome};
use crate::idle_histogram::IdleHistories;
use crate::ids::{AccountName, ClusterId, FunctionName, Generation, Incarnation, KeyId, NodeId};
use crate::instances::Instances;
use crate::integrity::{RESUMPTION_SINCE, era};
use crate::layout::Since;
use crate::ledger::Ledger;
use crate::members::Members;
use crate::mutant;
use crate::nodes::Nodes;
use crate::packages::Packages;
use crate::plans::{MINIMUM_FROM_CREATION_SINCE, Plans};
use crate::references::{REFERENCES_SINCE, References};
use crate::rejection::Rejection;
use crate::remembered::Remembered;
use crate::rotation::Rotation;
use crate::secrets::Secrets;
use crate::services::Services;
use crate::units::Timestamp;
use crate::version::{self, Version};
pub use abandoned::SilentHost;
pub use credit::CreditBalance;
pub use margin::{COST_LABEL, Margin, Row as MarginRow};
pub use month_end::HolderStatement;
pub(crate) use one_offs::ReleaseObstacle;
pub use recipients::Delivery;
pub use secrets::UngrantedTarget;
pub use statements::AccountScope;
pub use teams::Actor;
pub(crate) use tenants::TenantObstacle;
pub use trouble::{BUDGET_WARNING_PERCENT, LowBudget};
pub use volume_use::{Stranding, VolumeObstacle};
pub use volumes::Minded;
pub(crate) use volumes::fails_over;

/// One entry of the replicated log: a proposal of one node. It contains the time and all ids, so every replica applies it
/// with the same result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The leader's clock when it received the proposal.
    pub at: Timestamp,
    pub proposal: ProposalId,
    /// Shared, because the leader copies an entry for its log and for each follower.
    pub commands: Arc<[Command]>,
}

/// Identifies a proposal. A node numbers its proposals and sends one at a time, so the last number that was applied shows
/// whether a repeated proposal was applied before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ProposalId {
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub sequence: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[expect(
    clippy::large_enum_variant,
    reason = "commands are short-lived, and patterns cannot look into a box"
)]
pub enum Command {
    /// Creates the cluster's id and its first API key. Possible once.
    Bootstrap {
        cluster: ClusterId,
        key: KeyId,
        hash: KeyHash,
    },
    Functions(crate::functions::Command),
    Accounts(crate::accounts::Command),
    Nodes(crate::nodes::Command),
    Instances(crate::instances::Command),
    Ledger(crate::ledger::Command),
    /// Replaces the seed of the certificate authority that signs the nodes' certificates. A founding node proposes it;
    /// once it is committed, a quorum trusts that authority.
    SetAuthority {
        seed: AuthoritySeed,
    },
    Members(crate::members::Command),
    /// Turns this state into that of a new cluster with `founder` as its only node, after a restore from a backup or the
    /// loss of a majority. It is written directly into the founder's log and never proposed.
    Recover {
        cluster: ClusterId,
        founder: NodeId,
    },
    IdleHistogram(crate::idle_histogram::Command),
    Version(version::Command),
    Packages(crate::packages::Command),
    /// A change that a user requested through the API. Refused if the caller has lost the permission in the meantime.
    By {
        caller: Caller,
        command: Box<Command>,
        /// The address of the client, for the audit log.
        from: Option<IpAddr>,
        #[serde(with = "Since::<9>")]
        ticket: Option<crate::tickets::Ticket>,
        /// The account whose rights the caller uses, if that is not its own.
        #[serde(with = "Since::<17>")]
        acting: Option<AccountName>,
        /// `None`: its consequences are not checked.
        #[serde(with = "Since::<20>")]
        allowed: Option<crate::consequences::Allowed>,
    },
    Secrets(crate::secrets::Command),
    Calls(crate::calls::Command),
    Plans(crate::plans::Command),
    Certificates(crate::certificates::Command),
    /// Sets [`ClusterState::paused`].
    SetPaused {
        paused: bool,
    },
    Services(crate::services::Command),
    Rotation(crate::rotation::Command),
    References(crate::references::Command),
    Tickets(crate::tickets::Command),
    /// Clears [`ClusterState::reverted_to`].
    DismissRevert,
    Volumes(crate::volumes::Command),
    Teams(crate::teams::Command),
    Notifications(crate::notifications::Command),
    /// Sets [`ClusterState::clock`] forward, across downtime. Has no effect if the clock has reached `to`.
    AdvanceClock {
        to: Timestamp,
    },
    /// Begins or ends the [protection](crate::protection) of an app of `owner`.
    Protect {
        owner: AccountName,
        name: FunctionName,
        is_on: bool,
    },
    /// Changes nothing but the audit log.
    Disclose(crate::audit::Disclosure),
    Tenants(crate::tenants::Command),
    Trash(crate::trash::Command),
    History(crate::history::Command),
    Settings(crate::settings::Command),
    LastLines(crate::last_lines::Command),
}

/// The result of a command that was accepted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    Done,
    Put {
        version: u64,
        outcome: PutOutcome,
    },
    Placed {
        generation: Generation,
    },
    /// Done, and an account has fewer permissions than before. Nodes that have not applied the command yet may still
    /// accept its requests.
    Revoked,
    /// A token was created, and this node id was reserved for it.
    Reserved {
        node: NodeId,
        expires_at: Timestamp,
    },
    /// A token was redeemed: the node that presented it has this id.
    Enrolled {
        node: NodeId,
    },
    /// The call was accepted, or this is the first call with the same idempotency key.
    Accepted {
        call: CallId,
    },
    Issued {
        ticket: crate::tickets::TicketId,
    },
    /// The change had been made before.
    Unchanged,
}

pub(crate) type Revision = OrdMap<NodeId, (Incarnation, u64)>;

pub type CommandResult = Result<Reply, Rejection>;

/// The result of applying an entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Applied {
    /// One result per command, in order.
    Results(Vec<CommandResult>),
    /// The entry was applied before; nothing changed.
    Repeated,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterState {
    /// Never runs backwards, so billed time is never negative.
    pub clock: Timestamp,
    pub cluster: Option<ClusterId>,
    /// The last proposal that was applied from each node.
    #[serde(deserialize_with = "crate::maps::map")]
    proposals: OrdMap<NodeId, (Incarnation, u64)>,
    pub functions: Functions,
    pub accounts: Accounts,
    pub nodes: Nodes,
    pub instances: Instances,
    pub ledger: Ledger,
    /// `None` until a founding node has set it.
    pub authority: Option<AuthoritySeed>,
    pub members: Members,
    pub idle_histories: IdleHistories,
    /// The cluster version, which all members support.
    pub version: Version,
    pub packages: Packages,
    pub secrets: Secrets,
    pub calls: Calls,
    pub plans: Plans,
    pub audit: Audit,
    pub certificates: Certificates,
    /// Whether the work that no client waits for is held: schedules, async invocations, callbacks, the export of usage and
    /// certificate orders. A trial restore must not do it.
    #[serde(with = "Since::<2>")]
    pub paused: bool,
    #[serde(with = "Since::<4>")]
    pub services: Services,
    #[serde(with = "Since::<8>")]
    pub rotation: Rotation,
    #[serde(with = "Since::<9>")]
    pub(crate) references: References,
    #[serde(with = "Since::<9>")]
    pub tickets: crate::tickets::Tickets,
    /// Until when an interrupted release command may still run.
    #[serde(with = "Since::<10>")]
    release_fences: BTreeMap<FunctionName, Timestamp>,
    /// The time of the last write before the voters continued from old copies of their data. Later writes may be lost.
    #[serde(with = "Since::<13>")]
    pub reverted_to: Option<Timestamp>,
    #[serde(with = "Since::<15>")]
    pub volumes: crate::volumes::Volumes,
    #[serde(with = "Since::<17>")]
    pub teams: crate::teams::Teams,
    #[serde(with = "Since::<17>")]
    pub notifications: crate::notifications::Notifications,
    #[serde(with = "Since::<19>")]
    pub protections: crate::protection::Protections,
    #[serde(with = "Since::<19>")]
    pub tenants: crate::tenants::Tenants,
    #[serde(with = "Since::<20>")]
    pub(crate) former_hosts: crate::functions::FormerHosts,
    /// Whom each deleted function admitted, and the `secrets` of a database. The specs have no other settings.
    #[serde(with = "Since::<20>")]
    pub(crate) former_access: Remembered<Arc<crate::functions::Spec>>,
    /// When each deleted secret was last replaced, by `OWNER/NAME`.
    #[serde(with = "Since::<20>")]
    pub(crate) former_secrets: Remembered<Timestamp>,
    #[serde(with = "Since::<20>")]
    pub trash: crate::trash::Trash,
    /// Until when the lost instance of a singleton may still run.
    #[serde(with = "Since::<20>")]
    singleton_fences: BTreeMap<FunctionName, Timestamp>,
    #[serde(with = "Since::<20>")]
    pub history: crate::history::History,
    #[serde(with = "Since::<20>")]
    pub settings: crate::settings::Settings,
    #[serde(with = "Since::<20>")]
    pub(crate) last_lines: crate::last_lines::LastLines,
}

impl ClusterState {
    /// Applies one entry. The same state and entry give the same result on every replica.
    pub fn apply(&mut self, entry: &Entry) -> Applied {
        if self.has_applied(entry.proposal) && !mutant!("proposal-applied-twice") {
            return Applied::Repeated;
        }
        let ProposalId { node, incarnation, sequence } = entry.proposal;
        self.proposals.insert(node, (incarnation, sequence));
        self.settle_before_new_prices(entry.at);
        self.note_pause(entry.at);
        self.clock = if mutant!("clock-runs-back") { entry.at } else { self.clock.max(entry.at) };
        Applied::Results(self.execute_all(&entry.commands))
    }

    /// Applies the first entry of a leader. `previous` is the term of the entry before it.
    pub fn begin_term(&mut self, previous: u64, term: u64) {
        if era(term) > era(previous) && self.version >= RESUMPTION_SINCE {
            self.reverted_to.get_or_insert(self.clock);
            self.fence_lost_writes();
        }
    }

    pub fn has_applied(&self, proposal: ProposalId) -> bool {
        let ProposalId { node, incarnation, sequence } = proposal;
        self.proposals.get(&node).is_some_and(|last| (incarnation, sequence) <= *last)
    }

    /// Changes with each entry that is applied.
    pub(crate) fn revision(&self) -> &Revision {
        &self.proposals
    }

    fn execute(&mut self, command: &Command) -> CommandResult {
        match command {
            Command::Bootstrap { cluster, key, hash } => self.bootstrap(*cluster, *key, *hash),
            Command::Functions(command) => self.functions_command(command),
            Command::Accounts(command) => self.accounts_command(command),
            Command::Nodes(command) => self.nodes_command(command),
            Command::Instances(command) => self.instances_command(command),
            Command::Ledger(command) => self.ledger_command(command),
            Command::SetAuthority { seed } => {
                self.set_authority(*seed);
                Ok(Reply::Done)
            }
            Command::Members(command) => self.members_command(command, None),
            Command::Recover { cluster, founder } => {
                self.recover(*cluster, *founder).inspect(|_| self.tenants.restart_expiry())
            }
            Command::IdleHistogram(command) => self.idle_histogram_command(command),
            Command::Version(version::Command::Raise { to }) => {
                let before = self.version;
                self.version.raise(*to)?;
                if before < REFERENCES_SINCE && self.version >= REFERENCES_SINCE {
                    self.choose_all_targets();
                    self.rename_all_former_authors();
                }
                if before < *to && *to == crate::teams::TEAMS_SINCE {
                    self.keep_subscribers();
                }
                if before < *to && *to == crate::billing::TIMES_AWAKE_SINCE {
                    self.date_shares();
                }
                if before < *to && *to == crate::ledger::UNITS_SINCE {
                    self.mark_tasks();
                }
                if self.version >= crate::calls::CLAIMS_SINCE {
                    self.calls.track_starts();
                }
                if before < Version::THIRD && self.version >= Version::THIRD {
                    self.calls.pool_ended();
                    self.plans.prorate_from(self.clock.month());
                }
                if before < *to && *to == MINIMUM_FROM_CREATION_SINCE {
                    self.plans.prorate_creation_from(self.clock.month());
                }
                if before < *to && *to == version::SAFE_DEFAULTS_SINCE {
                    self.functions.close_all_old_versions();
                    self.functions.type_all_parents();
                    self.accounts.type_sessions();
                    self.instances.split_reasons();
                    self.pin_chosen_roles();
                    self.begin_parts_of_hours();
                    self.remember_all_protected_secrets(None);
                }
                Ok(Reply::Done)
            }
            Command::Packages(command) => self.packages_command(command),
            Command::Secrets(command) => self.secrets_command(command),
            Command::Calls(command) => self.calls_command(command),
            Command::Services(command) => self.services_command(command),
            Command::Volumes(command) => self.volumes_command(command),
            Command::Rotation(command) => self.rotation_command(command),
            Command::References(command) => self.references_command(command),
            Command::Plans(command) => self.plans_command(command),
            Command::Certificates(command) => {
                self.certificates.apply(command, self.clock);
                Ok(Reply::Done)
            }
            Command::SetPaused { paused } => {
                if self.paused {
                    self.tenants.restart_expiry();
                }
                self.paused = *paused;
                Ok(Reply::Done)
            }
            Command::DismissRevert => {
                self.reverted_to = None;
                Ok(Reply::Done)
            }
            Command::AdvanceClock { to } => {
                self.advance_clock(*to);
                self.tenants.restart_expiry();
                Ok(Reply::Done)
            }
            Command::Protect { owner, name, is_on } => self.set_protection(owner, name, *is_on),
            Command::Disclose(_) => Ok(Reply::Done),
            Command::Settings(command) => {
                self.settings.apply(command, |node| !self.members.is_removed(node));
                Ok(Reply::Done)
            }
            Command::LastLines(command) => {
                self.last_lines_command(command);
                Ok(Reply::Done)
            }
            Command::History(command) => {
                self.history.apply(command, self.clock);
                Ok(Reply::Done)
            }
            Command::Tickets(command) => Ok(self.tickets_command(command)),
            Command::Teams(command) => self.teams_command(command),
            Command::Trash(command) => self.trash_command(command),
            Command::Tenants(command) => self.tenants_command(command),
            Command::Notifications(command) => self.notifications_command(command),
            Command::By { caller, command, from: _, ticket, acting, allowed } => {
                let actor = self.actor(caller, acting.as_ref())?;
                self.execute_in_scope(actor.key, |state| {
                    state.execute_by(&actor, *ticket, allowed.as_ref(), command)
                })
            }
        }
    }

    fn bootstrap(&mut self, cluster: ClusterId, key: KeyId, hash: KeyHash) -> CommandResult {
        match self.cluster {
            Some(current) if current == cluster => return Ok(Reply::Done),
            Some(current) => {
                return Err(Rejection::Conflict(format!(
                    "the cluster exists already, with the id {current}"
                )));
            }
            None => self.cluster = Some(cluster),
        }
        let root = AccountName::new(ROOT).expect("`root` is a valid name");
        self.accounts.create(&root, Role::Admin, None, self.clock)?;
        self.accounts.create_key(&root, key, Key::new(hash, self.clock, None), self.version)?;
        Ok(Reply::Done)
    }
}
