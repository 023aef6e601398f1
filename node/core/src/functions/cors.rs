//! Cross-origin resource sharing: which web pages may call a function from a browser.

use serde::{Deserialize, Serialize};

use super::spec::check;
use crate::rejection::InvalidSpec;

/// Entries of one list.
const ENTRIES_MAX: usize = 100;
/// Stands for every origin, method or header.
const ANY: &str = "*";

/// The web pages that may call a function, and what they may send and read. With no origins, the function answers
/// browsers itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cors {
    /// The origins of the pages, such as `https://app.example`.
    pub origins: Vec<String>,
    /// Methods besides GET, HEAD and POST, which browsers always allow.
    pub methods: Vec<String>,
    /// Request headers besides those that browsers always allow.
    pub headers: Vec<String>,
    /// Response headers that a page may read, besides Muster's own and those that browsers always show.
    pub exposed_headers: Vec<String>,
    /// Whether browsers send cookies and other credentials that they remember for the function's host.
    pub credentials: bool,
}

impl Cors {
    pub fn is_enabled(&self) -> bool {
        !self.origins.is_empty()
    }

    pub(super) fn has_origin(&self, origin: &str) -> bool {
        self.origins.iter().any(|listed| listed == ANY || listed == origin)
    }

    pub(super) fn validate(&self) -> Result<(), InvalidSpec> {
        for (field, list) in self.lists() {
            let problem = format!("has {} entries, and at most {ENTRIES_MAX} are allowed", list.len());
            check(list.len() <= ENTRIES_MAX, field, &problem)?;
        }
        let is_consistent = self.is_enabled() || *self == Cors::default();
        check(
            is_consistent,
            "cors.origins",
            "must name an origin, or `*`, because other fields of `cors` are set",
        )?;
        for origin in &self.origins {
            check(
                origin == ANY || is_origin(origin),
                "cors.origins",
                &format!(
                    "`{origin}` is not an origin as browsers send it: expected `https://app.example`, in lower case and \
                 without a path or a default port, or `*`"
                ),
            )?;
        }
        let is_safe = !(self.credentials && self.origins.iter().any(|origin| origin == ANY));
        check(
            is_safe,
            "cors.credentials",
            "needs named origins: with `*`, every web page could use the visitor's cookies",
        )?;
        for method in &self.methods {
            let is_valid = is_token(method) && !method.bytes().any(|byte| byte.is_ascii_lowercase());
            check(
                is_valid,
                "cors.methods",
                &format!("`{method}` is not a method in upper case, such as `PUT`"),
            )?;
        }
        for (field, list) in
            [("cors.headers", &self.headers), ("cors.exposed_headers", &self.exposed_headers)]
        {
            for name in list {
                check(is_token(name), field, &format!("`{name}` is not the name of a header"))?;
            }
        }
        Ok(())
    }

    /// All texts.
    pub(super) fn texts(&self) -> impl Iterator<Item = &String> {
        self.lists().into_iter().flat_map(|(_, list)| list)
    }

    fn lists(&self) -> [(&'static str, &Vec<String>); 4] {
        [
            ("cors.origins", &self.origins),
            ("cors.methods", &self.methods),
            ("cors.headers", &self.headers),
            ("cors.exposed_headers", &self.exposed_headers),
        ]
    }
}

/// Whether a text has the form that browsers use in the header `Origin`: scheme, host, and the port unless it is the
/// scheme's default.
fn is_origin(text: &str) -> bool {
    let Some((scheme, host)) = text.split_once("://") else { return false };
    let default_port = match scheme {
        "http" => ":80",
        "https" => ":443",
        _ => "://",
    };
    let is_scheme = !scheme.is_empty()
        && scheme
            .bytes()
            .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"+-.".contains(&byte));
    let is_host = !host.is_empty()
        && host
            .bytes()
            .all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"-._:[]".contains(&byte));
    is_scheme && is_host && !host.ends_with(default_port)
}

/// A token of RFC 9110, section 5.6.2. Includes `*`.
pub(super) fn is_token(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"!#$%&'*+-.^_`|~".contains(&byte);
    !text.is_empty() && text.bytes().all(is_allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_names_the_invalid_field() {
        let list = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
        let page = || Cors { origins: list(&["https://app.example"]), ..Cors::default() };
        let origins = |texts: &[&str]| Cors { origins: list(texts), ..Cors::default() };
        for (cors, field) in [
            (Cors::default(), None),
            (page(), None),
            (origins(&["*"]), None),
            (origins(&["http://localhost:3000", "http://[::1]:3000", "capacitor://localhost"]), None),
            (origins(&["https://app.example/"]), Some("cors.origins")),
            (origins(&["https://App.example"]), Some("cors.origins")),
            (origins(&["https://app.example:443"]), Some("cors.origins")),
            (origins(&["https://*.example"]), Some("cors.origins")),
            (origins(&["app.example"]), Some("cors.origins")),
            (origins(&["https://"]), Some("cors.origins")),
            (origins(&["https://a.example"; ENTRIES_MAX + 1]), Some("cors.origins")),
            (Cors { methods: list(&["PUT"]), ..Cors::default() }, Some("cors.origins")),
            (Cors { methods: list(&["PUT", "*"]), ..page() }, None),
            (Cors { methods: list(&["put"]), ..page() }, Some("cors.methods")),
            (Cors { headers: list(&["Content-Type", "*"]), ..page() }, None),
            (Cors { headers: list(&["a b"]), ..page() }, Some("cors.headers")),
            (Cors { exposed_headers: list(&[""]), ..page() }, Some("cors.exposed_headers")),
            (Cors { credentials: true, ..page() }, None),
            (Cors { credentials: true, ..origins(&["*"]) }, Some("cors.credentials")),
        ] {
            assert_eq!(cors.validate().map_err(|error| error.field).err().as_deref(), field, "{cors:?}");
        }
    }
}
