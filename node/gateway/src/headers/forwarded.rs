//! Tells functions how their callers reached them: the client's address, and the scheme, host and path prefix of the
//! URLs that the client sees. With these, web frameworks make links and redirects that work.
//!
//! Clients can claim anything in such headers. So only claims of trusted proxies are passed on. `X-Forwarded-For` is
//! the exception: every proxy appends to it, and its last entry is always from this node. At an app's own host name,
//! the client is its only entry, so frameworks find it at whichever end they look.

use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use bytes::BytesMut;
use http::Uri;
use http::header::{FORWARDED, HOST, HeaderMap, HeaderName, HeaderValue, LOCATION};
use http::uri::Authority;
use ipnet::IpNet;
use muster_http1::HeaderLines;
use serde::{Deserialize, Serialize};

use crate::headers::prefix::{PREFIX, RoutePrefix};
use crate::headers::{is_forwarding_header, remove_where};

const FOR: HeaderName = HeaderName::from_static("x-forwarded-for");
const FORWARDED_HOST: HeaderName = HeaderName::from_static("x-forwarded-host");
const PATH_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");
const PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// A network such as `10.0.0.0/8`, or a single address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Network(IpNet);

impl FromStr for Network {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let address = text.parse::<IpAddr>().map(IpNet::from);
        let network = address.or_else(|_| text.parse::<IpNet>());
        network
            .map(Network)
            .map_err(|_| format!("`{text}` is not a network: expected `10.0.0.0/8` or an address"))
    }
}

impl TryFrom<String> for Network {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Network> for String {
    fn from(network: Network) -> String {
        network.0.to_string()
    }
}

/// Whether a request says that it has passed a proxy, trusted or not.
pub(crate) fn names_proxy(headers: &HeaderMap) -> bool {
    headers
        .keys()
        .map(HeaderName::as_str)
        .any(|name| name.starts_with("x-forwarded-") || matches!(name, "forwarded" | "via" | "x-real-ip"))
}

fn is_trusted(address: IpAddr, proxies: &[Network]) -> bool {
    let address = address.to_canonical();
    proxies.iter().any(|proxy| proxy.0.contains(&address))
}

/// The address of the client behind all trusted proxies.
pub(crate) fn client_address(headers: &HeaderMap, peer: IpAddr, proxies: &[Network]) -> IpAddr {
    if !is_trusted(peer, proxies) {
        return peer;
    }
    let mut client = peer;
    let mut route = entries(headers, &FOR).collect::<Vec<_>>().into_iter().rev();
    while is_trusted(client, proxies)
        && let Some(before) = route.next().and_then(address)
    {
        client = before;
    }
    client
}

/// How a request reached this node.
pub(crate) struct Arrival<'a> {
    pub(crate) peer: IpAddr,
    pub(crate) is_https: bool,
    pub(crate) uri: &'a Uri,
    /// The function as the client wrote it, with a version or alias.
    pub(crate) called: &'a str,
    /// The prefix of the route, if the client did not write the function's name.
    pub(crate) route: Option<&'a RoutePrefix>,
    pub(crate) proxies: &'a [Network],
}

impl Arrival<'_> {
    /// Adds the headers for the function to `lines`, and removes those that they replace from `headers`.
    pub(crate) fn describe(&self, headers: &mut HeaderMap, lines: &mut HeaderLines) {
        let peer = self.peer.to_canonical();
        let is_trusted = is_trusted(peer, self.proxies);
        // Most requests have none of these headers, so one pass saves many look-ups.
        let has_some = headers.keys().any(is_forwarding_header);
        if has_some && !is_trusted {
            remove_claims(headers);
        }
        let sent = has_some.then_some(&*headers);
        let claim = |name, key| sent.and_then(|sent| first(sent, &name).or_else(|| parameter(sent, key)));

        let prefix = sent.and_then(|sent| first(sent, &PATH_PREFIX)).filter(|prefix| prefix.starts_with('/'));
        let prefix = prefix.unwrap_or_default().trim_end_matches('/');
        match self.route.map(RoutePrefix::as_str) {
            Some("") if prefix.is_empty() => {}
            Some(own) => lines.push(&PATH_PREFIX, &[prefix, own]),
            None => lines.push(&PATH_PREFIX, &[prefix, PREFIX, self.called]),
        }
        let scheme = claim(PROTO, "proto").unwrap_or(if self.is_https { "https" } else { "http" });
        let host =
            claim(FORWARDED_HOST, "host").or_else(|| self.host(headers)).filter(|host| is_authority(host));
        lines.push(&PROTO, &[scheme]);
        if let Some(host) = host {
            lines.push(&FORWARDED_HOST, &[host]);
        }
        let client = || sent.map_or(peer, |sent| client_address(sent, peer, self.proxies).to_canonical());
        let is_app = matches!(self.route, Some(RoutePrefix::App));
        lines.push_with(&FORWARDED, |text| match sent.and_then(|sent| join(sent, &FORWARDED)) {
            Some(before) => {
                append(text, [&before, ", "]);
                write_for(text, Some(peer));
            }
            None if is_app => write_forwarded(text, std::iter::once(Some(client())), scheme, host),
            None => {
                let trusted = if is_trusted { sent } else { None };
                let before = trusted.into_iter().flat_map(|sent| entries(sent, &FOR));
                write_forwarded(text, before.map(address).chain([Some(peer)]), scheme, host);
            }
        });
        lines.push_with(&FOR, |text| {
            if is_app {
                return write_address(text, client());
            }
            if let Some(before) = sent.and_then(|sent| join(sent, &FOR)) {
                append(text, [&before, ", "]);
            }
            write_address(text, peer);
        });
        if has_some {
            for (name, _) in lines.iter() {
                headers.remove(name);
            }
        }
    }

    /// The host that the client asked for. An authority in the request's target takes precedence (RFC 9112, section
    /// 3.2.2).
    fn host<'h>(&'h self, headers: &'h HeaderMap) -> Option<&'h str> {
        let of_target = self.uri.authority().map(Authority::as_str);
        of_target.or_else(|| headers.get(HOST)?.to_str().ok())
    }
}

/// Whether a text is a host, perhaps with a port. Most are simple, and need no parser, which would copy them.
fn is_authority(host: &str) -> bool {
    let (name, port) = host.split_once(':').unwrap_or((host, "80"));
    let is_simple = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-');
    !name.is_empty() && name.bytes().all(is_simple) && port.bytes().all(|byte| byte.is_ascii_digit())
        || host.parse::<Authority>().is_ok()
}

fn remove_claims(headers: &mut HeaderMap) {
    remove_where(headers, |name| is_forwarding_header(name) && *name != FOR);
}

/// Writes the value of `Forwarded` (RFC 7239) for a request that passed these addresses. The first element describes
/// what the client sees. `None` is an address that is not known.
fn write_forwarded(
    text: &mut BytesMut,
    mut route: impl Iterator<Item = Option<IpAddr>>,
    scheme: &str,
    host: Option<&str>,
) {
    write_for(text, route.next().flatten());
    match host {
        Some(host) if host.bytes().any(|byte| matches!(byte, b':' | b'[')) => {
            append(text, [";host=\"", host, "\""])
        }
        Some(host) => append(text, [";host=", host]),
        None => {}
    }
    append(text, [";proto=", scheme]);
    for address in route {
        append(text, [", "]);
        write_for(text, address);
    }
}

fn write_for(text: &mut BytesMut, address: Option<IpAddr>) {
    append(text, ["for="]);
    match address {
        Some(IpAddr::V6(address)) => append(text, ["\"[", &address.to_string(), "]\""]),
        Some(address) => write_address(text, address),
        None => append(text, ["unknown"]),
    }
}

/// Writes IPv4 addresses without `fmt`, because each request needs two.
fn write_address(text: &mut BytesMut, address: IpAddr) {
    let IpAddr::V4(address) = address else { return append(text, [&address.to_string()]) };
    let mut dotted = [b'.'; 16];
    let mut length = 0;
    for octet in address.octets() {
        for unit in [100, 10, 1] {
            if octet >= unit || unit == 1 {
                dotted[length] = b'0' + octet / unit % 10;
                length += 1;
            }
        }
        length += 1;
    }
    text.extend_from_slice(&dotted[..length - 1]);
}

#[inline(always)]
fn append<const N: usize>(text: &mut BytesMut, parts: [&str; N]) {
    for part in parts {
        text.extend_from_slice(part.as_bytes());
    }
}

/// The entries of a header that is a list, in one value or several.
fn entries<'h>(headers: &'h HeaderMap, name: &HeaderName) -> impl Iterator<Item = &'h str> + use<'h> {
    let values = headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).map(str::trim).filter(|entry| !entry.is_empty())
}

/// The first entry, which is about the client.
fn first<'h>(headers: &'h HeaderMap, name: &HeaderName) -> Option<&'h str> {
    entries(headers, name).next()
}

/// All values of a header as one.
fn join(headers: &HeaderMap, name: &HeaderName) -> Option<String> {
    let values: Vec<&str> = headers.get_all(name).iter().filter_map(|value| value.to_str().ok()).collect();
    (!values.is_empty()).then(|| values.join(", "))
}

/// A parameter of the first element of `Forwarded`.
fn parameter<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    let pairs = first(headers, &FORWARDED)?.split(';').filter_map(|pair| pair.split_once('='));
    let mut values = pairs.filter(|(key, _)| key.trim().eq_ignore_ascii_case(name));
    Some(values.next()?.1.trim().trim_matches('"'))
}

/// The address in an entry of `X-Forwarded-For`. Some proxies add the port.
fn address(entry: &str) -> Option<IpAddr> {
    let bare = entry.parse().ok();
    bare.or_else(|| entry.parse::<SocketAddr>().ok().map(|address| address.ip()))
}

/// The path prefix that a function was told.
pub(super) fn path_prefix(request: &HeaderMap) -> Option<&str> {
    request.get(PATH_PREFIX)?.to_str().ok()
}

/// Adds the path prefix to redirects of functions that do not know it: the client would take `Location: /login` for a
/// path of this node. `request` has the headers that the function got.
pub(crate) fn add_prefix_to_location(answer: &mut HeaderMap, request: &HeaderMap) {
    let Some(location) = answer.get(LOCATION).and_then(|location| location.to_str().ok()) else { return };
    let Some(prefix) = first(request, &PATH_PREFIX) else { return };
    let own_host = first(request, &FORWARDED_HOST).or_else(|| first(request, &HOST));
    let path = match location.split_once("://") {
        Some(("http" | "https", rest)) => {
            let end = rest.find(['/', '?', '#']).unwrap_or(rest.len());
            let (host, path) = rest.split_at(end);
            if own_host.is_none_or(|own| !own.eq_ignore_ascii_case(host)) {
                return;
            }
            path
        }
        _ if location.starts_with("//") => return,
        _ => location,
    };
    let is_complete = [prefix, PREFIX.trim_end_matches('/')].iter().any(|known| {
        path.strip_prefix(known).is_some_and(|rest| rest.is_empty() || rest.starts_with(['/', '?', '#']))
    });
    if path.starts_with('/') && !is_complete {
        let origin = &location[..location.len() - path.len()];
        if let Ok(location) = HeaderValue::try_from(format!("{origin}{prefix}{path}")) {
            answer.insert(LOCATION, location);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_written_as_usual() {
        for address in (0..=u8::MAX).map(|octet| IpAddr::from([octet, 255, 100, octet])) {
            let mut text = BytesMut::new();
            write_address(&mut text, address);
            assert_eq!(text, address.to_string());
        }
    }

    fn map(rows: &[(&str, &str)]) -> HeaderMap {
        let mut map = HeaderMap::new();
        for (name, value) in rows {
            map.append(name.parse::<HeaderName>().unwrap(), value.parse().unwrap());
        }
        map
    }

    fn described(peer: &str, uri: &'static str, rows: &[(&str, &str)]) -> Vec<(String, String)> {
        let uri = Uri::from_static(uri);
        let proxies = ["10.0.0.0/8", "::1"].map(|network| network.parse().unwrap());
        let peer = peer.parse().unwrap();
        let mut headers = map(rows);
        let mut lines = HeaderLines::default();
        Arrival { peer, is_https: false, uri: &uri, called: "alpha", route: None, proxies: &proxies }
            .describe(&mut headers, &mut lines);
        assert!(lines.iter().all(|(name, _)| !headers.contains_key(name)), "a header is sent twice");
        lines.copy_to(&mut headers);
        let text = |value: &HeaderValue| value.to_str().unwrap().to_owned();
        let mut described: Vec<_> =
            headers.iter().map(|(name, value)| (name.to_string(), text(value))).collect();
        described.sort();
        described
    }

    #[test]
    fn forwarding_headers_trust_only_configured_proxies() {
        const CLAIMS: &[(&str, &str)] = &[
            ("forwarded", "for=192.0.2.9;proto=https"),
            ("host", "example.org:81"),
            ("x-forwarded-for", "192.0.2.8"),
            ("x-forwarded-host", "evil.example"),
            ("x-forwarded-port", "1"),
            ("x-forwarded-prefix", "/evil"),
            ("x-forwarded-proto", "https"),
            ("x-real-ip", "192.0.2.7"),
        ];
        type Headers<'a> = &'a [(&'a str, &'a str)];
        let cases: [(&str, &'static str, Headers<'_>, Headers<'_>); 6] = [
            (
                "192.0.2.1",
                "/",
                &[],
                &[
                    ("forwarded", "for=192.0.2.1;proto=http"),
                    ("x-forwarded-for", "192.0.2.1"),
                    ("x-forwarded-prefix", "/function/alpha"),
                    ("x-forwarded-proto", "http"),
                ],
            ),
            (
                "2001:db8::1",
                "http://example.org/",
                &[("host", "other")],
                &[
                    ("forwarded", "for=\"[2001:db8::1]\";host=example.org;proto=http"),
                    ("host", "other"),
                    ("x-forwarded-for", "2001:db8::1"),
                    ("x-forwarded-host", "example.org"),
                    ("x-forwarded-prefix", "/function/alpha"),
                    ("x-forwarded-proto", "http"),
                ],
            ),
            // A stranger claims everything.
            (
                "192.0.2.1",
                "/",
                CLAIMS,
                &[
                    ("forwarded", "for=192.0.2.1;host=\"example.org:81\";proto=http"),
                    ("host", "example.org:81"),
                    ("x-forwarded-for", "192.0.2.8, 192.0.2.1"),
                    ("x-forwarded-host", "example.org:81"),
                    ("x-forwarded-prefix", "/function/alpha"),
                    ("x-forwarded-proto", "http"),
                ],
            ),
            // A trusted proxy says the same.
            (
                "::ffff:10.0.0.1",
                "/",
                CLAIMS,
                &[
                    ("forwarded", "for=192.0.2.9;proto=https, for=10.0.0.1"),
                    ("host", "example.org:81"),
                    ("x-forwarded-for", "192.0.2.8, 10.0.0.1"),
                    ("x-forwarded-host", "evil.example"),
                    ("x-forwarded-port", "1"),
                    ("x-forwarded-prefix", "/evil/function/alpha"),
                    ("x-forwarded-proto", "https"),
                    ("x-real-ip", "192.0.2.7"),
                ],
            ),
            // One that knows only one kind of header. The other says the same.
            (
                "10.0.0.1",
                "/",
                &[("x-forwarded-for", "192.0.2.8, ?"), ("x-forwarded-proto", "https"), ("host", "a")],
                &[
                    ("forwarded", "for=192.0.2.8;host=a;proto=https, for=unknown, for=10.0.0.1"),
                    ("host", "a"),
                    ("x-forwarded-for", "192.0.2.8, ?, 10.0.0.1"),
                    ("x-forwarded-host", "a"),
                    ("x-forwarded-prefix", "/function/alpha"),
                    ("x-forwarded-proto", "https"),
                ],
            ),
            (
                "10.0.0.1",
                "/",
                &[("forwarded", "for=192.0.2.8;Proto=https;host=\"a:1\"")],
                &[
                    ("forwarded", "for=192.0.2.8;Proto=https;host=\"a:1\", for=10.0.0.1"),
                    ("x-forwarded-for", "10.0.0.1"),
                    ("x-forwarded-host", "a:1"),
                    ("x-forwarded-prefix", "/function/alpha"),
                    ("x-forwarded-proto", "https"),
                ],
            ),
        ];
        for (peer, uri, sent, want) in cases {
            let want: Vec<_> = want.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
            assert_eq!(described(peer, uri, sent), want, "{peer} sends {sent:?}");
        }
    }

    #[test]
    fn the_client_is_the_last_address_that_is_not_a_trusted_proxy() {
        let proxies = ["10.0.0.0/8"].map(|network| network.parse().unwrap());
        for (peer, route, client) in [
            ("192.0.2.1", "192.0.2.9", "192.0.2.1"),
            ("10.0.0.1", "", "10.0.0.1"),
            ("10.0.0.1", "192.0.2.9, 192.0.2.8", "192.0.2.8"),
            ("10.0.0.1", "192.0.2.9, 10.0.0.2", "192.0.2.9"),
            ("10.0.0.1", "[2001:db8::1]:443", "2001:db8::1"),
            ("10.0.0.1", "192.0.2.9, unknown", "10.0.0.1"),
        ] {
            let headers = map(&[("x-forwarded-for", route)]);
            let found = client_address(&headers, peer.parse().unwrap(), &proxies);
            assert_eq!(found, client.parse::<IpAddr>().unwrap(), "{peer} after {route:?}");
        }
        let error = "10.0.0.0/99".parse::<Network>().unwrap_err();
        assert!(error.contains("10.0.0.0/99"), "{error}");
    }

    #[test]
    fn the_prefix_is_added_to_redirects_that_lack_it() {
        let request = HeaderMap::from_iter([
            (PATH_PREFIX, HeaderValue::from_static("/function/a")),
            (FORWARDED_HOST, HeaderValue::from_static("x.example:8081")),
        ]);
        for (location, want) in [
            ("/login", "/function/a/login"),
            ("/", "/function/a/"),
            ("/function/a/login", "/function/a/login"),
            ("/function/a?b", "/function/a?b"),
            ("/function/other", "/function/other"),
            ("/functions", "/function/a/functions"),
            ("login", "login"),
            ("?page=2", "?page=2"),
            ("//other.example/login", "//other.example/login"),
            ("https://other.example/login", "https://other.example/login"),
            ("http://x.example:8081/login", "http://x.example:8081/function/a/login"),
            ("http://x.example:8081", "http://x.example:8081"),
            ("mailto:a@b.example", "mailto:a@b.example"),
        ] {
            let mut answer = HeaderMap::from_iter([(LOCATION, HeaderValue::from_static(location))]);
            add_prefix_to_location(&mut answer, &request);
            assert_eq!(answer[LOCATION], want, "{location}");
        }
    }
}
