//! Chooses the proxy for a URL.

use std::collections::BTreeMap;
use std::sync::Arc;

use hyper_util::client::proxy::matcher::Matcher;
use url::{Host, Url};

use crate::Proxy;

/// A proxy would take these for itself.
const THIS_HOST: &str = "localhost,127.0.0.0/8,0.0.0.0,::1,::";
/// For the matcher, `*` means only names.
const ALL_HOSTS: &str = "*,0.0.0.0/0,::/0";

/// What the proxy variables say.
#[derive(Clone, Debug)]
pub struct Rule {
    http: Choice,
    https: Choice,
    /// Each intercepts the hosts that `NO_PROXY` does not list for a port, or with `None` for all ports.
    unlisted: Arc<BTreeMap<Option<u16>, Matcher>>,
    /// Why entries of `NO_PROXY` are ignored.
    ignored: Vec<String>,
}

/// The proxy for a scheme, or why its variable is ignored.
type Choice = Option<Result<Proxy, String>>;

impl Rule {
    /// `variable` returns the value of an environment variable. As in curl, lower case wins.
    pub fn new(variable: impl Fn(&str) -> Option<String>) -> Rule {
        let first = |names: &[&'static str]| {
            let value = |name| variable(name).map(|value| value.trim().to_owned());
            names.iter().find_map(|&name| Some((name, value(name).filter(|value| !value.is_empty())?)))
        };
        let choice = |lower, upper| {
            first(&[lower, upper, "all_proxy", "ALL_PROXY"]).map(|(name, value)| Proxy::parse(name, &value))
        };
        let http = choice("http_proxy", "HTTP_PROXY");
        let https = choice("https_proxy", "HTTPS_PROXY");
        let (name, list) = first(&["no_proxy", "NO_PROXY"]).unwrap_or_default();
        let mut listed = BTreeMap::from([(None, vec![THIS_HOST.to_owned()])]);
        let mut ignored = Vec::new();
        for entry in list.split(',').flat_map(str::split_whitespace) {
            match parse_entry(entry) {
                Some((hosts, port)) => listed.entry(port).or_default().push(hosts),
                None => ignored.push(format!(
                    "`{entry}` in {name} is ignored. Write a domain, an address or a network, such as `example.com:8080` or \
                     `10.0.0.0/8`"
                )),
            }
        }
        let matcher =
            |hosts: Vec<String>| Matcher::builder().all("any-proxy").no(hosts.join(",")).build_lossy();
        let unlisted = listed.into_iter().map(|(port, hosts)| (port, matcher(hosts))).collect();
        Rule { http, https, unlisted: Arc::new(unlisted), ignored }
    }

    /// `None` if the URL is reached directly.
    pub fn proxy_for(&self, url: &str) -> Option<&Proxy> {
        self.choose(&url.parse().ok()?)?.as_ref().ok()
    }

    /// Why the URL is reached directly although a variable asks for a proxy.
    pub fn fault_for(&self, url: &str) -> Option<&str> {
        self.choose(&url.parse().ok()?)?.as_ref().err().map(String::as_str)
    }

    /// Adds to the reason for a failed request what the variables have to do with it.
    pub fn explain(&self, url: &str, why: impl std::fmt::Display) -> String {
        match (self.proxy_for(url), self.fault_for(url)) {
            (Some(proxy), _) => format!("through the proxy {proxy}: {why}"),
            (_, Some(fault)) => format!("{why}; {fault}"),
            _ => why.to_string(),
        }
    }

    /// All that is ignored. Without a proxy, `NO_PROXY` does not matter.
    pub fn faults(&self) -> Vec<String> {
        let choices = || self.http.iter().chain(&self.https);
        let mut faults: Vec<String> = choices().filter_map(|choice| choice.clone().err()).collect();
        faults.dedup();
        if choices().any(Result::is_ok) {
            faults.extend_from_slice(&self.ignored);
        }
        faults
    }

    /// Makes a client follow this rule in place of reqwest's own.
    pub fn apply(&self, client: reqwest::ClientBuilder) -> reqwest::ClientBuilder {
        let client = client.no_proxy();
        // reqwest parses the URL of every request again for a custom rule.
        if self.http.is_none() && self.https.is_none() {
            return client;
        }
        let rule = self.clone();
        client.proxy(reqwest::Proxy::custom(move |url| Some(rule.choose(url)?.as_ref().ok()?.url().clone())))
    }

    fn choose(&self, url: &Url) -> Option<&Result<Proxy, String>> {
        let choice = match url.scheme() {
            "http" => self.http.as_ref()?,
            "https" => self.https.as_ref()?,
            _ => return None,
        };
        let host = format!("http://{}", canonical(url.host()?)).parse().ok()?;
        let mut matchers =
            [None, url.port_or_known_default()].into_iter().filter_map(|port| self.unlisted.get(&port));
        matchers.all(|matcher| matcher.intercept(&host).is_some()).then_some(choice)
    }
}

/// The matcher knows only one spelling of each host.
fn canonical(host: Host<&str>) -> Host<&str> {
    match host {
        Host::Domain(name) => Host::Domain(name.trim_end_matches('.')),
        Host::Ipv6(address) => address.to_ipv4_mapped().map_or(host, Host::Ipv4),
        Host::Ipv4(_) => host,
    }
}

/// The hosts of an entry of `NO_PROXY` as the matcher takes them, and its port.
fn parse_entry(entry: &str) -> Option<(String, Option<u16>)> {
    // An IPv6 address has several colons, and a port only after brackets.
    let (hosts, port) = match entry.rsplit_once(':') {
        Some((hosts, port)) if hosts.ends_with(']') || !hosts.contains(':') => {
            (hosts, Some(port.parse().ok()?))
        }
        _ => (entry, None),
    };
    match hosts.strip_prefix("*.").unwrap_or(hosts).trim_matches(['[', ']']).trim_end_matches('.') {
        "*" => Some((ALL_HOSTS.to_owned(), port)),
        hosts if hosts.contains('*') => None,
        hosts if hosts.is_ascii() => Some((hosts.to_owned(), port)),
        international => Some((Host::parse(international).ok()?.to_string(), port)),
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn rule(variables: &[(&str, &str)]) -> Rule {
        Rule::new(|name| variables.iter().find(|(set, _)| *set == name).map(|(_, value)| (*value).to_owned()))
    }

    fn is_direct(no_proxy: &str, url: &str) -> bool {
        rule(&[("ALL_PROXY", "proxy"), ("NO_PROXY", no_proxy)]).proxy_for(url).is_none()
    }

    #[test]
    fn the_scheme_chooses_the_variable() {
        for (variables, http, https) in [
            (&[][..], None, None),
            (&[("HTTP_PROXY", "a")], Some("a"), None),
            (&[("HTTPS_PROXY", "a")], None, Some("a")),
            (&[("ALL_PROXY", "a"), ("https_proxy", "b")], Some("a"), Some("b")),
            (&[("HTTP_PROXY", "a"), ("http_proxy", "b"), ("all_proxy", "c")], Some("b"), Some("c")),
            (&[("HTTP_PROXY", " a "), ("http_proxy", "")], Some("a"), None),
            (&[("ALL_PROXY", "a"), ("NO_PROXY", "*"), ("no_proxy", "b")], Some("a"), Some("a")),
        ] {
            let rule = rule(variables);
            let host = |url| rule.proxy_for(url).map(Proxy::host);
            assert_eq!((host("http://x.test"), host("https://x.test")), (http, https), "{variables:?}");
            assert_eq!(host("tcp://x.test:514"), None);
        }
    }

    #[test]
    fn this_host_and_exceptions_are_reached_directly() {
        for (no_proxy, url, direct) in [
            ("", "http://localhost:1", true),
            ("", "http://App.LocalHost.", true),
            ("", "https://127.8.9.1", true),
            ("", "http://[::1]", true),
            ("", "http://[::ffff:127.0.0.1]", true),
            ("", "http://0.0.0.0:1", true),
            ("", "http://notlocalhost", false),
            ("", "http://10.0.0.1", false),
            ("a.test,*", "http://10.0.0.1", true),
            ("*:81", "http://a.test", false),
            ("A.test", "http://a.TEST.", true),
            ("a.test.", "http://b.a.test", true),
            ("a.test:443", "https://a.test", true),
            ("a.test:443", "http://a.test", false),
            ("10.0.0.1:80", "http://10.0.0.1:81", false),
            ("[fd00::1]:81", "http://[fd00::1]:81", true),
            ("[fd00::1]:81", "http://[fd00::1]", false),
            ("a.test", "http://b.a.test", true),
            ("a.test", "http://ba.test", false),
            (".a.test", "http://a.test", true),
            ("*.a.test", "http://c.b.a.test", true),
            ("b.test , c.test a.test,", "http://a.test", true),
            ("10.0.0.1", "http://10.0.0.1:81", true),
            ("10.0.0.0/8", "http://[::ffff:10.0.0.1]", true),
            (".büro.test", "http://a.xn--bro-hoa.test", true),
            ("0.0.1", "http://10.0.0.1", false),
            ("10.1.2.3/8", "http://10.200.0.1", true),
            ("10.0.0.0/8", "http://11.0.0.1", false),
            ("fd00::1", "http://[fd00::1]:81", true),
            ("fd00::/8", "http://[fd12::1]", true),
        ] {
            assert_eq!(is_direct(no_proxy, url), direct, "{url} with NO_PROXY={no_proxy}");
        }
    }

    #[test]
    fn what_is_ignored_is_reported() {
        let socks = rule(&[("ALL_PROXY", "socks5://a"), ("NO_PROXY", "10.*")]);
        assert_eq!(socks.faults().len(), 1);
        assert!(socks.explain("http://a.test", "failed").starts_with("failed; ALL_PROXY is ignored: SOCKS"));
        assert_eq!(socks.explain("http://localhost", "failed"), "failed");

        let entries = rule(&[("HTTP_PROXY", "me:secret@a:1"), ("no_proxy", "10.*,b,[::2]:1,c:81,http://d")]);
        assert_eq!(entries.faults().len(), 2, "{:?}", entries.faults());
        assert!(entries.faults()[0].starts_with("`10.*` in no_proxy is ignored"));
        let explained = entries.explain("http://a.test", "failed");
        assert_eq!(explained, "through the proxy http://a:1 (HTTP_PROXY): failed");
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn a_domain_matches_whole_labels(name in "[ab]{1,2}(\\.[ab]{1,2}){0,2}", domain in "[ab]{1,2}(\\.[ab])?") {
            let labels = |text: &str| text.split('.').map(str::to_owned).collect::<Vec<_>>();
            prop_assert_eq!(is_direct(&domain, &format!("http://{name}")), labels(&name).ends_with(&labels(&domain)));
        }

        #[test]
        fn a_network_matches_its_prefix(address in 0x8000_0000_u32.., flipped in 0..31_u32, prefix in 0..=32_u32) {
            let other = Ipv4Addr::from_bits(address ^ (1 << flipped));
            let network = format!("{}/{prefix}", Ipv4Addr::from_bits(address));
            prop_assert_eq!(is_direct(&network, &format!("http://{other}")), flipped + prefix < 32);
        }

        #[test]
        fn no_list_sends_this_host_to_a_proxy(no_proxy in "\\PC{0,30}") {
            prop_assert!(is_direct(&no_proxy, "http://localhost"));
        }
    }
}
