//! Recognizes the error pages of proxies, and names the setting that causes them.

use http::StatusCode;
use http::header::{CONTENT_TYPE, HeaderMap, LOCATION, SERVER, VIA};

/// A node as errors name it: with the proxy of the environment, if requests to it go through one.
pub(crate) fn named(node: &str) -> String {
    match muster_outbound::proxy_for(node) {
        Some(proxy) => format!("{node} through the proxy {proxy}"),
        None => node.to_owned(),
    }
}

/// Whether a response is the error page of a proxy. Every response of a function has a header of Muster.
pub(crate) fn is_error_page(node: &str, status: StatusCode, headers: &HeaderMap) -> bool {
    let is_html = || text(headers, CONTENT_TYPE.as_str()).starts_with("text/html");
    matches!(status.as_u16(), 407 | 408 | 413 | 502..=504)
        && !headers.keys().any(|name| name.as_str().starts_with("muster-"))
        && (is_named_in(headers) || is_html() || muster_outbound::proxy_for(node).is_some())
}

/// Whether a proxy has added its name to a response of the API. A node sends neither header.
pub(crate) fn is_named_in(headers: &HeaderMap) -> bool {
    headers.contains_key(SERVER) || headers.contains_key(VIA)
}

/// The usual cause of a response that does not come from Muster, and its remedy.
pub(crate) fn advice(status: StatusCode, headers: &HeaderMap) -> Option<String> {
    let server = text(headers, SERVER.as_str()).to_ascii_lowercase();
    let setting = |settings: &[(&str, &str)]| {
        let is_nginx = |proxy| proxy == "nginx" && server.starts_with("openresty");
        let known =
            settings.iter().find(|(proxy, _)| server.starts_with(&proxy.to_lowercase()) || is_nginx(*proxy));
        let each = known.map_or(settings, std::slice::from_ref).iter();
        each.map(|(proxy, setting)| format!("`{setting}` in {proxy}")).collect::<Vec<_>>().join(", or ")
    };
    Some(match status.as_u16() {
        301 | 302 | 307 | 308 if headers.contains_key(LOCATION) => {
            format!(
                "it redirects to {:.200}, and redirects are not followed",
                text(headers, LOCATION.as_str())
            )
        }
        407 => "the proxy needs a valid user and password: `http://USER:PASSWORD@HOST:PORT`".to_owned(),
        408 => format!(
            "the request was too slow for a proxy: raise {}",
            setting(&[("nginx", "client_body_timeout"), ("HAProxy", "timeout client")])
        ),
        413 => format!(
            "the body is too large for a proxy: raise {}",
            setting(&[
                ("nginx", "client_max_body_size"),
                ("Caddy", "request_body max_size"),
                ("Squid", "request_body_max_size"),
            ])
        ),
        502 | 503 if server.starts_with("squid") => "the proxy cannot reach the node".to_owned(),
        502 | 503 => format!(
            "a proxy got no response from a node: check that the nodes run, and their addresses and scheme at {}",
            setting(&[("nginx", "proxy_pass"), ("HAProxy", "server"), ("Caddy", "reverse_proxy")])
        ),
        504 => format!(
            "a proxy stopped waiting for the node: raise {}",
            setting(&[
                ("nginx", "proxy_read_timeout"),
                ("HAProxy", "timeout server"),
                ("Caddy", "response_header_timeout"),
            ])
        ),
        _ => return None,
    })
}

fn text<'h>(headers: &'h HeaderMap, name: &str) -> &'h str {
    headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
}
