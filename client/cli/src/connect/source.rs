//! The URL of a broker. It is not parsed as a web address, because `#`, `+`, `*` and `>` are wildcards in it.
//!
//! No error repeats a part of the URL, which may contain a password.

use std::collections::BTreeMap;
use std::net::Ipv6Addr;
use std::{fmt, iter};

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

/// It becomes the `source` of every event, and so a header.
const PATH_MAX_BYTES: usize = 255;
/// What a URI reference cannot contain, or would read differently.
const ESCAPED: &AsciiSet =
    &CONTROLS.add(b' ').add(b'"').add(b'#').add(b'%').add(b'<').add(b'>').add(b'?').add(b'@').add(b'\\');
const MECHANISMS: [&str; 3] = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"];
/// The options of every broker, with their values. The first is the default.
const CHOICES: [(&str, [&str; 2]); 3] =
    [("order", ["key", "none"]), ("start", ["oldest", "newest"]), ("cloudevents", ["wrap", "pass"])];
/// Each may cost a timeout before a connector reports its first state.
const HOSTS_MAX: usize = 9;
/// Parts of the schemes that other clients use for what no connector can read.
const UNSUPPORTED: [(&str, &str); 4] = [
    ("cluster", "Redis Cluster"),
    ("sentinel", "Redis Sentinel"),
    ("amqp1", "AMQP 1.0"),
    ("ws", "WebSocket"),
];

#[derive(Debug)]
pub(super) struct Broker {
    pub(super) scheme: &'static str,
    /// Its client library on PyPI, and what that needs only with an older Python. pip would decide that by this machine's.
    pub(super) libraries: &'static [&'static str],
    /// What the URL's path names.
    path: &'static str,
    /// Without and with TLS.
    ports: [u16; 2],
    options: &'static [&'static str],
}

pub(super) const BROKERS: [Broker; 5] = [
    Broker {
        scheme: "mqtt",
        libraries: &["paho-mqtt"],
        path: "topic",
        ports: [1883, 8883],
        options: &["group", "tls_name"],
    },
    Broker {
        scheme: "nats",
        libraries: &["nats-py"],
        path: "subject",
        ports: [4222, 4222],
        options: &["group", "tls_name"],
    },
    Broker {
        scheme: "redis",
        libraries: &["redis", "async-timeout"],
        path: "stream",
        ports: [6379, 6379],
        options: &["group", "db", "key", "field", "tls_name"],
    },
    Broker {
        scheme: "amqp",
        libraries: &["pika"],
        path: "queue",
        ports: [5672, 5671],
        options: &["group", "vhost", "tls_name"],
    },
    Broker {
        scheme: "kafka",
        libraries: &["confluent-kafka", "typing-extensions"],
        path: "topic",
        ports: [9092, 9093],
        options: &["group", "mechanism"],
    },
];

pub(super) struct Source {
    pub(super) broker: &'static Broker,
    pub(super) tls: bool,
    pub(super) user: Option<String>,
    pub(super) password: Option<String>,
    pub(super) first: Address,
    /// More hosts of the same broker.
    pub(super) others: Vec<Address>,
    pub(super) path: String,
    pub(super) options: BTreeMap<String, String>,
}

pub(super) struct Address {
    pub(super) host: String,
    pub(super) port: u16,
}

impl Address {
    pub(super) fn service(&self) -> Option<&str> {
        self.host.strip_suffix(".internal").filter(|name| !name.contains('.'))
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

impl Source {
    /// `has_password`: a secret has the password. `has_tls`: other settings ask for TLS.
    pub(super) fn parse(url: &str, has_password: bool, has_tls: bool) -> Result<Source, String> {
        let (scheme, rest) = url.split_once("://").unwrap_or_default();
        let (broker, tls) = broker(&scheme.to_ascii_lowercase())?;
        let tls = tls || has_tls;
        let (authority, rest) = rest.split_once('/').unwrap_or((rest, ""));
        if rest.contains('@') {
            return Err("write `/` in a password as %2F, and `@` after the host as %40".to_owned());
        }
        let (credentials, hosts) = authority.rsplit_once('@').unwrap_or(("", authority));
        let (user, password) = match credentials.split_once(':') {
            Some(both) => both,
            // NATS takes a lone word for a token.
            None if broker.scheme == "nats" && !has_password => ("", credentials),
            None => (credentials, ""),
        };
        let given = |text: &str| decode(text).map(|text| Some(text).filter(|text| !text.is_empty()));
        let addresses = hosts.split(',').map(|text| address(text, broker.ports[usize::from(tls)]));
        let mut addresses = addresses.collect::<Result<Vec<_>, _>>()?;
        if addresses.len() > HOSTS_MAX {
            return Err(format!("it may have at most {HOSTS_MAX} hosts"));
        }
        let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
        let source = Source {
            broker,
            tls,
            user: given(user)?,
            password: given(password)?,
            first: addresses.remove(0),
            others: addresses,
            path: decode(path)?,
            options: options(broker, query)?,
        };
        source.check_path().map(|()| source)
    }

    pub(super) fn addresses(&self) -> impl Iterator<Item = &Address> {
        iter::once(&self.first).chain(&self.others)
    }

    /// Which messages share one ordering key although the publisher has chosen none.
    pub(super) fn serial_messages(&self) -> Option<String> {
        let option = |name: &str| self.options.get(name).map(String::as_str);
        match self.broker.scheme {
            _ if option("order") == Some("none") => None,
            "mqtt" if self.path.contains(['+', '#']) => None,
            "nats" if self.path.contains(['*', '>']) => None,
            "redis" => Some(format!("all entries without the field `{}`", option("key").unwrap_or("key"))),
            "amqp" => Some("all messages with the same routing key, as in a work queue,".to_owned()),
            "kafka" => Some("all records of a partition that have no key".to_owned()),
            _ => Some(format!("all messages have the same {}, so they", self.broker.path)),
        }
    }

    /// For people: without credentials and options.
    pub(super) fn shown(&self) -> String {
        let tls = if self.tls { "+tls" } else { "" };
        let hosts: Vec<String> = self.addresses().map(Address::to_string).collect();
        format!("{}{tls}://{}/{}", self.broker.scheme, hosts.join(","), self.path)
    }

    /// The `source` of events, within which their ids are unique. It names what is read, but not how or by which connector.
    /// It has only the first host, so that adding one changes no id.
    pub(super) fn identity(&self) -> String {
        let escaped = |text| utf8_percent_encode(text, ESCAPED);
        let space = self.options.iter().find(|(name, _)| ["db", "vhost"].contains(&name.as_str()));
        let space = space.map(|(name, value)| format!("?{name}={}", escaped(value))).unwrap_or_default();
        format!("{}://{}/{}{space}", self.broker.scheme, self.first, escaped(&self.path))
    }

    fn check_path(&self) -> Result<(), String> {
        let Broker { scheme, path: what, .. } = self.broker;
        let path = &self.path;
        if path.is_empty() || path.len() > PATH_MAX_BYTES {
            let shape = format!("{scheme}://HOST:PORT/{}", what.to_ascii_uppercase());
            return Err(format!("it needs a {what} of 1 to {PATH_MAX_BYTES} bytes: {shape}"));
        }
        let is_filter = |separator: char, one: &str, all: &str| {
            let levels: Vec<&str> = path.split(separator).collect();
            levels.iter().enumerate().all(|(at, level)| match *level {
                level if level == all => at + 1 == levels.len(),
                level => level == one || !(level.contains(one) || level.contains(all)),
            })
        };
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        let (is_valid, rule) = match *scheme {
            "mqtt" => {
                (is_filter('/', "+", "#"), "`+` and `#` stand for whole levels, and `#` only at the end")
            }
            "nats" => (
                is_filter('.', "*", ">") && !path.contains(' ') && !path.split('.').any(str::is_empty),
                "it has words between dots, or `*`, or `>` at the end",
            ),
            "kafka" => (path.bytes().all(is_plain), "it has only letters, digits, `.`, `_` and `-`"),
            _ => (true, ""),
        };
        if is_valid { Ok(()) } else { Err(format!("the {what} is not valid: {rule}")) }
    }
}

/// With whether the scheme asks for TLS: `mqtts` or `mqtt+tls`.
fn broker(scheme: &str) -> Result<(&'static Broker, bool), String> {
    let found = BROKERS.iter().find_map(|broker| match scheme.strip_prefix(broker.scheme)? {
        "" => Some((broker, false)),
        "s" | "+tls" => Some((broker, true)),
        _ => None,
    });
    found.ok_or_else(|| {
        let named =
            UNSUPPORTED.iter().find(|(part, _)| scheme.split(['+', '-']).any(|word| word.starts_with(part)));
        let named = named.map(|(_, name)| format!("{name} is not supported: ")).unwrap_or_default();
        format!("{named}it must begin with mqtt://, nats://, redis://, amqp:// or kafka://")
    })
}

fn address(address: &str, default_port: u16) -> Result<Address, String> {
    let (host, port) = match address.rsplit_once(':') {
        Some((host, port)) if !address.ends_with(']') => {
            let port = port.parse().ok().filter(|port| *port > 0);
            (host, port.ok_or("the port must be 1 to 65535")?)
        }
        _ => (address, default_port),
    };
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    let is_valid = match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(ip) => ip.parse::<Ipv6Addr>().is_ok(),
        None => !host.is_empty() && host.bytes().all(is_plain),
    };
    if is_valid {
        Ok(Address { host: host.to_ascii_lowercase(), port })
    } else {
        Err("it needs a host name or address, or several between commas".into())
    }
}

fn options(broker: &Broker, query: &str) -> Result<BTreeMap<String, String>, String> {
    let option = |pair: &str| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let value = decode(value)?;
        if let Some((_, [default, other])) = CHOICES.iter().find(|(known, _)| *known == name) {
            return if value == *default || value == *other {
                Ok((name.to_owned(), value))
            } else {
                Err(format!("the option `{name}` must be `{default}` or `{other}`"))
            };
        }
        match name {
            _ if !broker.options.contains(&name) => {
                let common = CHOICES.map(|(name, _)| name).join(", ");
                Err(format!("the options of {} are {common}, {}", broker.scheme, broker.options.join(", ")))
            }
            _ if value.is_empty() => Err(format!("the option `{name}` needs a value")),
            "db" if value.parse::<u32>().is_err() => Err("the option `db` must be a number".to_owned()),
            "mechanism" if !MECHANISMS.contains(&value.as_str()) => {
                Err(format!("the option `mechanism` must be one of {}", MECHANISMS.join(", ")))
            }
            _ => Ok((name.to_owned(), value)),
        }
    };
    query.split('&').filter(|pair| !pair.is_empty()).map(option).collect()
}

fn decode(text: &str) -> Result<String, String> {
    let text = percent_decode_str(text).decode_utf8().ok().filter(|text| !text.contains(char::is_control));
    text.map(String::from).ok_or_else(|| "it must be UTF-8 without control characters".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_names_a_source_without_its_credentials() {
        for (url, identity, tls, user, password) in [
            ("mqtt://Broker.internal/orders/#", "mqtt://broker.internal:1883/orders/%23", false, None, None),
            ("mqtts://a:p%2Fw@x@h//+/b", "mqtt://h:8883//+/b", true, Some("a"), Some("p/w@x")),
            ("nats+tls://token@[::1]:1/a.*.>", "nats://[::1]:1/a.*.%3E", true, None, Some("token")),
            ("redis://:pw@h/a:b?group=g&db=2", "redis://h:6379/a:b?db=2", false, None, Some("pw")),
            ("amqps://a@h/q?vhost=%2Fshop", "amqp://h:5671/q?vhost=/shop", true, Some("a"), None),
            ("kafka://[::1]/t?mechanism=PLAIN", "kafka://[::1]:9092/t", false, None, None),
        ] {
            let source = Source::parse(url, false, false).unwrap();
            let found = (source.identity(), source.tls, source.user.as_deref(), source.password.as_deref());
            assert_eq!(found, (identity.to_owned(), tls, user, password));
        }
        let with_secrets = Source::parse("nats://ada@h/a", true, true).unwrap();
        assert_eq!((with_secrets.user.as_deref(), with_secrets.tls), (Some("ada"), true));
    }

    #[test]
    fn more_hosts_and_options_change_no_id() {
        let source =
            Source::parse("nats://a,[::1],c:1/s?order=none&start=newest&cloudevents=pass", false, false)
                .unwrap();
        assert_eq!(
            [source.identity(), source.shown()],
            ["nats://a:4222/s", "nats://a:4222,[::1]:4222,c:1/s"]
        );
    }

    #[test]
    fn a_source_tells_whether_its_messages_may_all_have_one_key() {
        for (url, is_serial) in [
            ("nats://h/jobs", true),
            ("nats://h/jobs.*", false),
            ("mqtt://h/jobs", true),
            ("mqtt://h/jobs/#", false),
            ("amqp://h/jobs", true),
            ("amqp://h/jobs?order=none", false),
        ] {
            assert_eq!(
                Source::parse(url, false, false).unwrap().serial_messages().is_some(),
                is_serial,
                "{url}"
            );
        }
    }

    #[test]
    fn an_error_gives_the_rule_but_never_the_password() {
        for (url, rule) in [
            ("a:hunter2@h/t", "must begin with"),
            ("http://a:hunter2@h/t", "must begin with"),
            ("mqtt://a:hunter2@h", "mqtt://HOST:PORT/TOPIC"),
            ("mqtt://a:12/hunter2@h/t", "%2F"),
            ("mqtt://a:hunter2/t", "port"),
            ("mqtt://a:hunter2@/t", "host"),
            ("mqtt://a:hunter2@h/#/a", "only at the end"),
            ("mqtt://h/a%00", "control"),
            ("nats://h/a..b", "between dots"),
            ("kafka://a:1,/t", "between commas"),
            ("kafka://a,b,c,d,e,f,g,h,i,j/t", "at most 9 hosts"),
            ("redis+cluster://:hunter2@h/s", "Redis Cluster is not supported"),
            ("nats://h/a?order=off", "`key` or `none`"),
            ("nats://h/a?start", "`oldest` or `newest`"),
            ("kafka://h/a/b", "only letters"),
            ("redis://h/s?password=hunter2", "the options of redis"),
            ("redis://h/s?db=x", "a number"),
        ] {
            let error = Source::parse(url, false, false).err().unwrap();
            assert!(error.contains(rule) && !error.contains("hunter2"), "{url}: {error}");
        }
    }
}
