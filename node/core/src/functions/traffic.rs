//! The part of a spec that says how the gateway passes requests to instances.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::cors::is_token;
use super::{InvalidSpec, PathPrefixes, TIMEOUT_MAX, check, within};
use crate::ids::UnitName;
use crate::layout::Since;
use crate::ledger::UNITS_MAX;
use crate::units::Millis;
use crate::version::Version;

/// The default of [`Traffic::stream_idle`].
pub const STREAM_IDLE: Millis = Millis::from_secs(60);
/// From this version on, a spec may set [`Traffic::stream_idle`].
pub const STREAM_IDLE_SINCE: Version = Version(19);
/// The highest value of both limits on anonymous requests.
pub const ANONYMOUS_MAX: u64 = 1_000_000;
/// The length of the name in an [`Affinity`].
const NAME_MAX: usize = 256;
/// Headers that the gateway removes from requests, besides Muster's own.
const REMOVED_HEADERS: [&str; 11] = [
    "connection",
    "expect",
    "keep-alive",
    "proxy",
    "proxy-authenticate",
    "proxy-authorization",
    "proxy-connection",
    "te",
    "transfer-encoding",
    "upgrade",
    "x-start-time",
];

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Traffic {
    /// `None` acts as [`ReuseConnections::Auto`].
    pub reuse_connections: Option<ReuseConnections>,
    pub affinity: Option<Affinity>,
    /// Per node. `None`: it follows the function's capacity.
    pub anonymous_in_flight: Option<u32>,
    /// Per node and client address. `None`: it follows the function's capacity.
    pub anonymous_requests_per_second: Option<u32>,
    /// Whether the connection to an instance is closed when the caller leaves, even before the response has begun.
    #[serde(with = "Since::<14>")]
    pub cancel_on_disconnect: bool,
    /// What is counted from the function's responses.
    #[serde(with = "Since::<14>")]
    pub units: BTreeSet<UnitName>,
    /// Whether the entry node compresses text for clients that accept that.
    #[serde(with = "Since::<18>")]
    pub compress: bool,
    /// What callers who do not manage the function may request. `None`: every path.
    #[serde(with = "Since::<19>")]
    pub allowed_paths: Option<PathPrefixes>,
    /// The longest pause of a response that has begun. `None`: [`STREAM_IDLE`], and any pause until the function's timeout.
    #[serde(with = "Since::<19>")]
    pub stream_idle: Option<Millis>,
    /// Where the function counts as public.
    #[serde(with = "Since::<19>")]
    pub public_paths: PathPrefixes,
}

/// Whether a connection to an instance is used again after a body or an anonymous request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReuseConnections {
    /// If there is evidence that it is safe.
    #[default]
    Auto,
    Always,
    Never,
}

/// What identifies a session, whose requests go to one instance. Names have the case in which they were written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Affinity {
    Header(String),
    Cookie(String),
}

impl Traffic {
    pub(super) fn validate(&self) -> Result<(), InvalidSpec> {
        self.affinity.iter().try_for_each(Affinity::validate)?;
        self.allowed_paths.iter().try_for_each(|paths| paths.validate("allowed_paths"))?;
        self.public_paths.validate("public_paths")?;
        within("stream_idle_ms", self.stream_idle.map_or(1, |idle| idle.0), 1, TIMEOUT_MAX.0)?;
        within("units", self.units.len() as u64, 0, UNITS_MAX as u64)?;
        within("anonymous_in_flight", self.anonymous_in_flight.unwrap_or(1).into(), 1, ANONYMOUS_MAX)?;
        let rate = self.anonymous_requests_per_second.unwrap_or(1);
        within("anonymous_requests_per_second", rate.into(), 1, ANONYMOUS_MAX)
    }

    pub(super) fn texts(&self) -> impl Iterator<Item = &String> {
        let names = self.affinity.iter().map(|(Affinity::Header(name) | Affinity::Cookie(name))| name);
        names.chain(self.allowed_paths.iter().flat_map(|paths| &paths.0)).chain(&self.public_paths.0)
    }
}

impl Affinity {
    fn validate(&self) -> Result<(), InvalidSpec> {
        let (field, name, is_passed) = match self {
            Affinity::Header(name) => ("affinity.header", name, reaches_functions(name)),
            Affinity::Cookie(name) => ("affinity.cookie", name, true),
        };
        let problem = format!(
            "`{:.100}` is not a name: expected 1 to {NAME_MAX} letters, digits and characters such as `-`, `_` and `.`",
            name.escape_debug().to_string()
        );
        check(is_token(name) && name.len() <= NAME_MAX, field, &problem)?;
        check(is_passed, field, &format!("`{name}` is never passed from a client to a function"))
    }
}

fn reaches_functions(header: &str) -> bool {
    let name = header.to_ascii_lowercase();
    // The gateway also removes names that CGI could not tell from those that it sets.
    let plain = name.replace(|character: char| !character.is_ascii_alphanumeric(), "-");
    let is_own = plain.starts_with("muster-") || plain.starts_with("x-muster-");
    let is_lookalike = plain != name && (plain.starts_with("x-forwarded-") || plain == "x-real-ip");
    !(is_own || is_lookalike || REMOVED_HEADERS.contains(&name.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_affinity_names_what_a_client_can_send_to_a_function() {
        let long = "a".repeat(NAME_MAX + 1);
        for (name, as_header, as_cookie) in [
            ("Mcp-Session-Id", true, true),
            ("connect.sid", true, true),
            ("Mustered", true, true),
            (&long[1..], true, true),
            ("Muster-Instance", false, true),
            ("x_muster_key", false, true),
            ("X_Real_IP", false, true),
            ("Keep-Alive", false, true),
            ("", false, false),
            ("a b", false, false),
            ("io=", false, false),
            ("Session:", false, false),
            ("sitzung-ä", false, false),
            (&long[..], false, false),
        ] {
            assert_eq!(Affinity::Header(name.into()).validate().is_ok(), as_header, "{name}");
            assert_eq!(Affinity::Cookie(name.into()).validate().is_ok(), as_cookie, "{name}");
        }
    }
}
