//! What the outgoing requests of the CLI, the client library and the nodes share. They choose their proxy by one rule,
//! which docs/operations/proxy-and-tls.md describes. Traffic between nodes and to instances does not use it.
//!
//! * `rule` reads the variables and chooses a proxy for a URL.
//! * `proxy` is the value of `HTTP_PROXY`, `HTTPS_PROXY` or `ALL_PROXY`.
//! * [`redact`] hides the credentials in URLs.
//! * [`trust`] has the certificate authorities.
//! * [`retry_after()`] reads the pause that a response asks for.

mod proxy;
pub mod redact;
mod retry_after;
mod rule;
pub mod trust;

use std::sync::LazyLock;

pub use proxy::{Proxy, basic_authorization};
pub use retry_after::retry_after;
pub use rule::Rule;

/// The rule that the variables of this process give.
pub fn rule() -> &'static Rule {
    static RULE: LazyLock<Rule> = LazyLock::new(|| {
        Rule::new(|name| std::env::var_os(name).map(|value| value.to_string_lossy().into_owned()))
    });
    &RULE
}

/// An HTTP client that follows the [`rule`].
pub fn client() -> reqwest::ClientBuilder {
    rule().apply(reqwest::Client::builder())
}

/// The proxy for a URL as errors name it, without credentials: `http://proxy:3128 (HTTPS_PROXY)`.
pub fn proxy_for(url: &str) -> Option<String> {
    rule().proxy_for(url).map(ToString::to_string)
}

/// The variables and entries that are ignored because they cannot be used, each with its remedy.
pub fn faults() -> Vec<String> {
    rule().faults()
}
