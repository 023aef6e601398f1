//! Which owner the name of a function means in a spec or a grant (ADR 114). The name itself can pass to another
//! account, by a transfer or after a deletion.

use std::collections::{BTreeMap, BTreeSet};

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::calls::CallId;
use crate::functions::{Background, Destination, EventFilter, Function, Version};
use crate::ids::{AccountName, FunctionName};
use crate::layout::Since;
use crate::maps::Map;
use crate::units::Timestamp;
use crate::version;

/// The cluster version from which specs, grants and async invocations remember owners.
pub const REFERENCES_SINCE: version::Version = version::Version(9);

/// An account, as distinct from earlier and later ones with the same name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    pub account: AccountName,
    pub created_at: Timestamp,
}

/// A sender chooses the present owner of a function. Refused unless that is `owner`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// For all that `function` sends to `target` from now on.
    Retarget { function: FunctionName, target: FunctionName, owner: AccountName },
    /// For an async invocation that is not running.
    Readdress { call: CallId, owner: AccountName },
}

/// Why a grant on an exact name gives less than usual.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum GrantMark {
    /// No admin has given it, and its holder was not asked. So it sends none of the holder's events or code to the function, and
    /// ends with the function.
    Shared,
    /// It has lost an action while it was for an earlier owner. A retry of that change must not renew it.
    Narrowed,
}

/// Each entry ends with its function or its grant, so their limits apply.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct References {
    /// By sender and target, the other account that was chosen. A target without an entry must have the sender's owner.
    #[serde(deserialize_with = "crate::maps::map")]
    pub(crate) targets: OrdMap<FunctionName, BTreeMap<FunctionName, Owner>>,
    /// For a grant on the exact name of a function that was deleted since, the owner of that function.
    #[serde(deserialize_with = "crate::maps::map")]
    pub(crate) grants: OrdMap<(AccountName, FunctionName), Owner>,
    /// For a grant on the exact name of a function that was transferred since, the owner that its events are for.
    #[serde(deserialize_with = "crate::maps::map")]
    pub(crate) subscribers: OrdMap<(AccountName, FunctionName), Owner>,
    /// The last transfer of each function, for its output and for async invocations from before [`REFERENCES_SINCE`].
    #[serde(deserialize_with = "crate::maps::map")]
    pub(crate) transferred_at: OrdMap<FunctionName, Timestamp>,
    #[serde(with = "Since::<17>")]
    pub(crate) marks: Map<(AccountName, FunctionName), GrantMark>,
    /// The filters that functions had before cluster version 17. Until they change, roles and patterns still send events there.
    #[serde(with = "Since::<17>")]
    pub(crate) earlier_filters: Map<FunctionName, Vec<EventFilter>>,
}

impl Function {
    /// The functions that these versions, and the settings of all versions and aliases, send to.
    pub(crate) fn targets_in<'a>(
        &'a self,
        versions: impl IntoIterator<Item = &'a Version>,
    ) -> BTreeSet<&'a FunctionName> {
        let specs = versions.into_iter().map(|version| &version.spec);
        let settings = self.all_settings().filter_map(|(_, settings)| settings.background.as_ref());
        specs
            .flat_map(|spec| spec.calls.iter().chain(receivers(&spec.background)))
            .chain(settings.flat_map(receivers))
            .collect()
    }
}

fn receivers(background: &Background) -> impl Iterator<Item = &FunctionName> {
    let destinations = background.on_success.iter().chain(&background.on_failure);
    let functions = destinations.filter_map(|to| match to {
        Destination::Function(name) => Some(name),
        Destination::Url(_) => None,
    });
    functions.chain(&background.events_to)
}
