//! Decides which requests should have reported units, and notes those that have not. Customers do not get these.

use std::sync::Arc;

use http::header::LAST_MODIFIED;
use http::response::Parts;
use http::{Method, StatusCode};
use muster_api::headers::USAGE;
use muster_core::accounts::Action;
use muster_core::ids::{FunctionName, InstanceId};
use muster_core::units::Millis;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::deps::ControlPlane;
use crate::instance::Instance;
use crate::metrics::request_log::summary::is_health_check;
use crate::metrics::unreported::Unreported;
use crate::proxy::metering::Billing;
use crate::running::Tab;
use crate::units::tally::media_type;

/// For this long after a deployment, the requests of a function's managers show what customers would get for nothing.
const TRIAL: Millis = Millis::from_secs(600);
/// The ends of the paths from which a GET fetches a static file, or the description of a server.
const FREE_TO_GET: &str =
    ".html .css .js .ico .svg .woff2 /robots.txt /openapi.json /models /props /api/tags /version";
/// The routes of model servers that generate nothing. Whoever lists them in `allowed_paths` gives them away.
const FREE_IF_ALLOWED: &str =
    "/tokenize /detokenize /count_tokens /input_tokens /apply-template /api/show /api/ps /slots /metrics";

/// Where the requests without a report are noted.
pub(crate) struct Losses {
    pub(crate) control: Arc<dyn ControlPlane>,
    pub(crate) log: mpsc::Sender<(InstanceId, String)>,
    pub(crate) counts: Mutex<Unreported>,
}

/// A request whose response should report units.
pub(crate) struct SoldRequest {
    losses: Arc<Losses>,
    is_get: bool,
    path: String,
    /// Whether its caller is a customer, and the owner has not listed its path.
    needs_report: bool,
}

impl SoldRequest {
    /// `None` if the request is free anyway.
    pub(crate) fn new(
        losses: &Arc<Losses>,
        method: &Method,
        path: &str,
        needs_report: bool,
    ) -> Option<Arc<SoldRequest>> {
        (!is_free(method, path)).then(|| {
            Arc::new(SoldRequest {
                losses: Arc::clone(losses),
                is_get: method == Method::GET,
                path: path.to_owned(),
                needs_report,
            })
        })
    }

    /// Returns whether the rest of the response should have a report.
    pub(crate) fn read_head(&self, head: &Parts, billing: &Billing, instance: &Instance) -> bool {
        let is_upgrade = head.status == StatusCode::SWITCHING_PROTOCOLS;
        // The head is all that a tunnel can report in, and the tunnel may stay open for hours.
        if is_upgrade && !head.headers.contains_key(USAGE) {
            self.note_unreported(billing, instance);
        }
        !is_upgrade && !self.is_file(head)
    }

    /// Whether the caller gets a response only if that has a report.
    pub(crate) fn needs_report(&self, head: &Parts) -> bool {
        let is_success = head.status.is_success() || head.status == StatusCode::SWITCHING_PROTOCOLS;
        self.needs_report && is_success && !self.is_file(head)
    }

    /// For a response that has ended.
    pub(crate) fn note_end(&self, tab: &Tab, instance: &Instance) {
        let Some((tally, units)) = tab.tally().zip(instance.units.as_ref()) else { return };
        if tally.has_report() {
            units.paths.lock().note_report(&self.path);
        } else if tally.is_uncounted() {
            if self.needs_report {
                units.paths.lock().close(&tab.billing.account, &self.path);
            }
            self.note_unreported(&tab.billing, instance);
        }
    }

    fn is_file(&self, head: &Parts) -> bool {
        let is_home_page = self.path == "/" && media_type(&head.headers) == "text/html";
        self.is_get && (is_home_page || head.headers.contains_key(LAST_MODIFIED))
    }

    fn note_unreported(&self, billing: &Billing, instance: &Instance) {
        let Losses { control, log, counts } = &*self.losses;
        let state = control.state();
        let now = control.now();
        let name = &billing.function;
        let Some(function) = state.functions.get(name.as_str()) else { return };
        let current = function.current();
        let is_manager = billing.caller().is_some_and(|caller| state.allows(caller, Action::Manage, name));
        let allowed = current.spec.traffic.allowed_paths.as_ref();
        let is_open = allowed.is_none_or(|paths| paths.covers(&self.path));
        // `muster up` itself sends a GET.
        let is_trial = is_open && !self.is_get && now < current.created_at + TRIAL;
        let is_gift = allowed.is_some() && ends_in(&self.path, FREE_IF_ALLOWED);
        if is_gift || (is_manager && !is_trial) {
            return;
        }
        let line = counts.lock().of(name, function).add(&self.path, &billing.account, instance.version, now);
        if let Some(line) = line {
            let _is_full = log.try_send((instance.id, line));
        }
    }
}

/// Why a customer is refused.
pub(crate) fn not_sold(function: &FunctionName) -> String {
    format!(
        "this path of `{function}` reports no units, so customers may request it only if `allowed_paths` lists it"
    )
}

pub(crate) fn not_readable(function: &FunctionName) -> String {
    format!(
        "`{function}` has sent a malformed report of its units, such as a count that is no whole number: its log has the details"
    )
}

pub(crate) fn not_plain(function: &FunctionName) -> String {
    format!(
        "`{function}` has compressed its response although it was asked not to, so its units cannot be counted"
    )
}

pub(crate) fn not_priced(function: &FunctionName) -> String {
    format!(
        "your plan charges for units, but has no price for those of `{function}`: an admin must set `functions.{function}.million_units`, to \"0\" if they are free"
    )
}

fn is_free(method: &Method, path: &str) -> bool {
    match *method {
        Method::HEAD | Method::OPTIONS => true,
        Method::GET if ends_in(path, FREE_TO_GET) || path.contains("/v1/models/") => true,
        // What is stored there is charged when it is read for the first time.
        Method::GET | Method::DELETE if path.starts_with("/v1/responses/") => true,
        _ => is_health_check(path.as_bytes()),
    }
}

fn ends_in(path: &str, ends: &str) -> bool {
    ends.split(' ').any(|end| path.ends_with(end))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_requests_that_sell_nothing_are_free() {
        for (request, want) in [
            ("HEAD /render", true),
            ("OPTIONS /v1/chat/completions", true),
            ("GET /health", true),
            ("POST /api/ping/", true),
            ("GET /v1/models", true),
            ("GET /v1/models/small", true),
            ("GET /assets/app.js", true),
            ("GET /", false),
            ("GET /render", false),
            ("GET /health/report", false),
            ("POST /v1/models/small:predict", false),
            ("POST /minify/app.js", false),
            ("POST /tokenize", false),
        ] {
            let (method, path) = request.split_once(' ').unwrap();
            assert_eq!(is_free(&method.parse().unwrap(), path), want, "{request}");
        }
    }
}
