//! What a node and the adapter agree on to send requests ahead to a serial handler, and to send none while a program
//! loads. No header reaches a caller or a handler.

use std::time::Duration;

/// On a request that may wait behind others, and that the adapter may return.
pub const MAY_WAIT: &str = "muster-may-wait";
/// On its response: the microseconds for which the handler worked on it, or [`RETURNED`].
pub const RAN: &str = "muster-ran";
/// The handler has not seen the request, and never will.
pub const RETURNED: &str = "never";
/// On a request to a `lines` program: the milliseconds until its deadline, after which it must not start.
pub const LEFT_MS: &str = "muster-left-ms";
/// On a response of an instance whose program is being started again.
pub const LOADING: &str = "muster-loading";
/// The node's GET of this path returns 204 once the program has loaded, or 502 if it has failed to.
pub const LOADED_PATH: &str = "/.well-known/muster-loaded";

/// The most requests that wait in an instance.
pub const WAITING_MAX: u32 = 31;
/// Once a request has been in the instance for this long, all that have not started are returned.
pub const PATIENCE: Duration = Duration::from_millis(20);
