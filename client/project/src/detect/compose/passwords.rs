//! Tells which values must not be written into a spec. A setting that is taken for a secret still works.

use std::collections::BTreeSet;

use data_encoding::HEXLOWER;
use percent_encoding::percent_decode_str;
use sha2::{Digest, Sha256};

use super::publishing::Project;
use super::service::Service;
use crate::compose::Trace;
use crate::detect::tree::{capture, matches, regex};

/// The name of a variable or an option.
const SECRET_NAME: &str = r"(?i)SECRET|PASSWORD|(PASS|PASSWD|PASSPHRASE|_PWD?|TOKEN|SALT|PEPPER|KEYS?|CREDENTIALS?|AUTH|DSN)(_?\d+)?$";
/// The telling word may also be followed by others, as in `API_KEY_MAPS`.
const SECRET_WORD: &str =
    r"(?i)(^|[_.-])(PASS(WD|PHRASE)?|PWD?|\w*TOKEN|SALT|PEPPER|(API)?KEYS?|CREDENTIALS?|AUTH|DSN)[_.-]";
/// Such a name often belongs to a setting, as in `AUTH_METHOD=trust` or `TOKEN_LIFE=30m`.
const SETTING: &str = r"(?i)[_.-](HOST|USER|(USER)?NAME|TYPE|MODE|MODEL|METHOD|PROVIDER|ALGORITHM|HEADER|PREFIX)=|\A[^=]*=(\d{1,6}[a-z]?\z|/|https?://)";
/// The hash of a password, in the notation of crypt, Django, Werkzeug or LDAP.
const HASH: &str = r"(\$(2[abxy]?|[156y]|apr1|argon2\w+|scrypt|pbkdf2[\w-]*)\$|\b(pbkdf2[_:]sha|scrypt:\d)|\{S?SHA\d*\})\S{8}";
/// The place of a secret, or a key that browsers get.
const HARMLESS: &str = r"(?i)[_-](FILE|PATH|DIR)$|PUBLIC|^(VITE|REACT_APP)_";
const SWITCH: &str = r"(?i)\A(true|false|yes|no|on|off|none|[01]?)\z";
/// The password in a URL, a connection string or a script.
const EMBEDDED: &str = r#"(?i)://[^\s:/@]*:([^\s@]+)@|\A[^\s:/@]+:([^\s@/]+)@|(?:pass(?:word|wd)?|pwd|secret|token|api_?key)["']?(?:=|: ?["'])["']?([^\s;&"'$][^\s;&"']*)|--(?:requirepass|masterauth|password) +["']?([^\s"'$-][^\s"']*)"#;
/// A shorter password may be part of anything.
const DISTINCT_MIN: usize = 4;
/// The length from which a word of letters and digits is taken for a key.
const KEY_LENGTH: usize = 24;

#[derive(Clone, Default)]
pub(super) struct Passwords {
    /// Those that are not also the name of something, as `postgres` often is.
    distinct: BTreeSet<String>,
    /// Those that open the app's own accessories.
    of_accessories: BTreeSet<String>,
}

impl Passwords {
    pub(super) fn new(project: &Project<'_>, trace: &Trace) -> Self {
        let referenced = trace.used.iter().filter(|(name, value)| is_named_secret(name, value));
        let mut distinct: BTreeSet<String> = referenced.map(|(_, value)| value.clone()).collect();
        let mut of_accessories = BTreeSet::new();
        for service in &project.services {
            let own = of_service(service);
            // What only one service knows may open something elsewhere, as the token of a tunnel does.
            let is_shared = |password: &&String| {
                let mut others = project.services.iter().filter(|other| other.name != service.name);
                others.any(|other| other.variables().iter().any(|(_, value)| holds(value, password)))
            };
            if !project.is_app(service)
                && !service.has_image_of(project.app())
                && (!service.is_built() || service.is_store())
            {
                of_accessories.extend(own.iter().filter(|it| service.is_store() || is_shared(it)).cloned());
            }
            distinct.extend(own);
        }
        for service in &project.services {
            distinct.retain(|password| {
                password != service.name && !holds(&service.image().replace('-', " "), password)
            });
            for (name, value) in service.variables() {
                if matches("(USER|USERNAME|DB|DATABASE)$", name) {
                    distinct.remove(value);
                }
            }
        }
        distinct.retain(|password| password.len() >= DISTINCT_MIN);
        Passwords { distinct, of_accessories }
    }

    /// `name` is that of the value's variable or option, if it has one.
    pub(super) fn is_secret(&self, name: &str, value: &str) -> bool {
        let is_key = |word: &str| {
            word.len() >= KEY_LENGTH
                && word.contains(|letter: char| letter.is_ascii_digit())
                && word.contains(|letter: char| letter.is_ascii_alphabetic())
        };
        self.is_password(name, value)
            || value.split(|letter: char| !letter.is_ascii_alphanumeric()).any(is_key)
    }

    fn is_password(&self, name: &str, value: &str) -> bool {
        is_named_secret(name, value)
            || matches(HASH, value)
            || capture(EMBEDDED, value).is_some_and(|password| !matches(SWITCH, password))
            || self.distinct.iter().any(|password| holds(value, password))
    }

    pub(super) fn opens_accessory(&self, value: &str) -> bool {
        let is_in_value = |password: &String| {
            value == password || self.distinct.contains(password) && holds(value, password)
        };
        self.of_accessories.iter().any(is_in_value)
    }

    pub(super) fn add_of_accessory(&mut self, password: &str) {
        self.of_accessories.extend((!password.is_empty()).then(|| password.to_owned()));
    }

    /// The value with the passwords of the function `copy` in place of those of the accessories.
    ///
    /// They are derived, because the cluster shows no values, and a secret that is added later must fit the earlier ones.
    pub(super) fn for_copy(&self, copy: &str, value: &str) -> String {
        let derive = |password: &str| HEXLOWER.encode(&Sha256::digest(format!("{copy}\n{password}"))[..16]);
        if self.of_accessories.contains(value.trim()) {
            return value.replace(value.trim(), &derive(value.trim()));
        }
        let mut text = value.to_owned();
        let embedded = regex(EMBEDDED);
        let places = embedded.captures_iter(value).filter_map(|found| found.iter().skip(1).flatten().next());
        for place in places.collect::<Vec<_>>().into_iter().rev() {
            let decoded = percent_decode_str(place.as_str()).decode_utf8_lossy();
            if let Some(password) =
                self.of_accessories.get(place.as_str()).or(self.of_accessories.get(&*decoded))
            {
                text.replace_range(place.range(), &derive(password));
            }
        }
        for password in self.of_accessories.intersection(&self.distinct) {
            for at in places_of(&text, password).collect::<Vec<_>>().into_iter().rev() {
                text.replace_range(at..at + password.len(), &derive(password));
            }
        }
        text
    }
}

fn is_named_secret(name: &str, value: &str) -> bool {
    (matches(SECRET_NAME, name)
        || matches(SECRET_WORD, name) && !matches(SETTING, &format!("{name}={value}")))
        && !matches(HARMLESS, name)
        && !matches(SWITCH, value)
        && !value.starts_with("/run/secrets/")
}

fn of_service(service: &Service<'_>) -> Vec<String> {
    let words = service.line();
    let mut all: Vec<(&str, &str)> = service.variables();
    all.extend((0..words.len()).map(|at| named_word(&words, at)));
    let passwords = all.into_iter().filter_map(|(name, value)| {
        capture(EMBEDDED, value).or(is_named_secret(name, value).then_some(value))
    });
    passwords.filter(|password| !matches(SWITCH, password)).map(str::to_owned).collect()
}

/// The option or variable that a word of a command sets, and the value.
pub(super) fn named_word(words: &[String], at: usize) -> (&str, &str) {
    let word = words[at].as_str();
    let option = words[..at].last().filter(|last| matches(r"\A--[\w.-]+\z", last) && !word.starts_with("--"));
    match (option, word.split_once('=')) {
        (Some(option), _) => (option.as_str(), word),
        (None, Some((name, value))) if matches(r"\A[\w.-]+\z", name) => (name, value),
        _ => ("", word),
    }
}

fn holds(text: &str, password: &str) -> bool {
    places_of(text, password).next().is_some()
}

/// Where the password is a word of the text. `-p` precedes it for MySQL.
fn places_of<'a>(text: &'a str, password: &'a str) -> impl Iterator<Item = usize> + 'a {
    let joins = |letter: char| letter.is_alphanumeric() || letter == '_' || letter == '-';
    text.match_indices(password).map(|(at, _)| at).filter(move |at| {
        let before = &text[..*at];
        (!before.ends_with(joins) || before.ends_with("-p"))
            && !text[at + password.len()..].starts_with(joins)
    })
}
