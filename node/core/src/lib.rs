//! The pure core of Muster: the replicated state and all decisions about it. It uses no clock, randomness, floats, hash maps,
//! async code or IO. What it needs from outside is passed as an argument, so every replica computes the same result.
//!
//! Read [`state`] first: it shows what is replicated and how it changes. The modules are:
//!
//! * the parts of the state: [`functions`], [`packages`], [`secrets`], [`accounts`], [`teams`], [`nodes`], [`members`],
//!   [`instances`], [`tenants`], [`volumes`], [`ledger`], [`calls`], [`notifications`], [`certificates`], [`idle_histogram`] and [`audit`];
//! * scaling: [`planner`] computes the leader's next commands, with [`autoscaler`] (how many instances), [`scheduler`] (on
//!   which node) and [`window`] (utilization) from the [`observation`]s that nodes report; [`sleep`] has the rules for idle
//!   instances that are frozen, and [`load`] those for admission, balancing and sick instances;
//! * the cluster: [`membership`] computes the leader's next change to the Raft membership, and [`version`] decides when the
//!   cluster can use a new version; [`layout`] adds fields to stored types; [`zones`] groups the nodes that fail together;
//! * [`leadership`] decides whether a voter is fit to lead;
//! * [`clock`] decides when the cluster clock follows the hosts' clocks;
//! * [`integrity`] tells whether a node's data is wrong;
//! * [`interpreters`] tells which hosts have the Python, Node or Ruby that a version was built for;
//! * [`rotation`] replaces the peer secret and the key for secrets;
//! * [`health`] decides which nodes are unable to work although they report, and [`headroom`] what is about to run out;
//! * [`reconcile`] computes the next actions of the agent on a node, and [`scrub`] the files that it checks next;
//! * [`private`] carries text that only a function's managers may read, and [`protection`] keeps apps from developers;
//! * [`references`] remembers which owner the name of a function means;
//! * [`quota`] shares the limits on calls among the nodes;
//! * [`billing`] decides who pays for an instance, [`plans`] what usage costs, and [`statement`] computes what an account
//!   pays for a month.

pub mod access;
pub mod accounts;
pub mod audit;
pub mod authority;
pub mod autoscaler;
pub mod billing;
pub mod calls;
pub mod certificates;
pub mod clock;
pub mod connectors;
pub mod consequences;
mod error_text;
pub mod functions;
pub mod handover;
pub mod headroom;
pub mod health;
pub mod history;
pub mod idle_histogram;
pub mod ids;
pub mod instance_key;
pub mod instances;
pub mod integrity;
pub mod interpreters;
pub mod last_lines;
pub mod layout;
pub mod leadership;
pub mod ledger;
pub mod load;
mod maps;
pub mod members;
pub mod membership;
pub mod mutants;
pub mod nodes;
pub mod notifications;
pub mod observation;
pub mod packages;
pub mod planner;
pub mod plans;
pub mod private;
pub mod protection;
pub mod quota;
pub mod rebuild;
pub mod reconcile;
pub mod references;
pub mod rejection;
mod remembered;
mod resources;
pub mod rotation;
pub mod scheduler;
pub mod scrub;
pub mod secrets;
pub mod services;
pub mod settings;
pub mod sleep;
pub mod state;
pub mod statement;
pub mod teams;
pub mod tenants;
pub mod tickets;
pub mod trash;
pub mod units;
pub mod unsaved;
pub mod version;
pub mod visits;
pub mod volumes;
pub mod window;
pub mod zones;

pub use accounts::Caller;
pub use error_text::with_causes;
pub use rejection::Rejection;
pub use state::{
    Actor, Applied, ClusterState, Command, CommandResult, Entry, Minded, ProposalId, Reply, VolumeObstacle,
};
