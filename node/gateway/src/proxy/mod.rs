//! One attempt on an instance of this node. `forward` sends the request, `instance_call` holds the slot until the
//! function has finished, `metering` records its end, and `response_body` streams the response to the client.
//! `progress` limits the pauses of a response, and `right` ends it with its caller's permission.
//! `direct_call` takes the place of `instance_call` on a handler's direct connection. `tunnel` carries WebSocket and other protocols.
//! `counted` and `sold` have what a function with units needs in addition. `tcp` carries the connections of TCP functions.
//! `held` and `held_stream` keep back the output of an instance with a replicated volume.

pub(crate) mod attempt;
pub(crate) mod coalesce;
pub(crate) mod counted;
mod direct_call;
pub(crate) mod forward;
pub(crate) mod h2c_response;
pub(crate) mod held;
mod held_stream;
pub(crate) mod incoming;
pub(crate) mod instance_call;
pub(crate) mod job;
pub(crate) mod metering;
pub(crate) mod progress;
pub(crate) mod read_ahead;
pub(crate) mod request_body;
pub(crate) mod response_body;
pub(crate) mod right;
pub(crate) mod sold;
pub(crate) mod tcp;
pub(crate) mod timer;
pub(crate) mod tunnel;
mod turn;
