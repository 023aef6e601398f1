//! Ids and names, each with its own type, so that a node id cannot be passed as an instance id.

use std::cell::Cell;
use std::cmp::Ordering;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::de::{self, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

/// A text that is not a valid id or name, and the rule that it violates.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` is not a valid {kind}: {rule}")]
pub struct InvalidId {
    pub kind: &'static str,
    pub text: String,
    pub rule: &'static str,
}

/// A node of the cluster. Ids are never reused: a node whose data was deleted gets a new one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeId(pub u64);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl From<u64> for NodeId {
    fn from(raw: u64) -> Self {
        NodeId(raw)
    }
}

/// The number of times that a node has started, from 1. It is stored before the node sends anything, so messages from
/// before a restart can be recognized.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Incarnation(pub u64);

impl fmt::Display for Incarnation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The order in which instances were placed in the cluster, from 1. It is assigned when a placement is applied.
/// Agents send it with each report about an instance, so that reports about an earlier launch are recognized.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Generation(pub u64);

impl fmt::Display for Generation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Defines a random 64-bit id with the text form `<prefix><16 hex digits>`.
macro_rules! random_id {
    ($(#[$doc:meta])* $name:ident, $prefix:literal, $shape:literal, $kind:literal) => {
        $(#[$doc])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($prefix, "{:016x}"), self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(self, f)
            }
        }

        impl FromStr for $name {
            type Err = InvalidId;

            fn from_str(text: &str) -> Result<Self, InvalidId> {
                let digits = text.strip_prefix($prefix).filter(|d| {
                    d.len() == 16 && d.bytes().all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b))
                });
                digits
                    .and_then(|d| u64::from_str_radix(d, 16).ok())
                    .map($name)
                    .ok_or_else(|| InvalidId {
                        kind: $kind,
                        text: text.to_owned(),
                        rule: concat!("expected ", $shape, "16 hexadecimal digits in lower case"),
                    })
            }
        }
    };
}

random_id!(
    /// An instance of a function. Chosen at random by the proposer of its placement.
    InstanceId,
    "i-",
    "`i-` and ",
    "instance id"
);
random_id!(
    /// A cluster. Chosen at random at bootstrap. It is a label of the cluster's containers.
    ClusterId,
    "c-",
    "`c-` and ",
    "cluster id"
);
random_id!(
    /// A node's data directory. Chosen at random when the directory is first used, so a directory that was emptied or
    /// replaced has another id.
    StoreId,
    "s-",
    "`s-` and ",
    "store id"
);
random_id!(
    /// The public half of an API key.
    KeyId,
    "",
    "",
    "key id"
);
random_id!(
    /// The public half of a token to join the cluster.
    TokenId,
    "",
    "",
    "token id"
);
random_id!(
    /// One deployment of a function. Chosen at random by the proposer, to recognize a repetition.
    ChangeId,
    "v-",
    "`v-` and ",
    "change id"
);
random_id!(
    /// A volume. Its name is unique only while its app exists.
    VolumeId,
    "vol-",
    "`vol-` and ",
    "volume id"
);
random_id!(
    /// One copy of a volume's files on a disk. Chosen at random by the host that makes it.
    CopyId,
    "",
    "",
    "copy id"
);
random_id!(
    /// A key that encrypts secrets: a fingerprint of it.
    SealingKeyId,
    "",
    "",
    "key id"
);

/// A package, identified by the SHA-256 of its file. Its text form is `sha256:` and 64 hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct PackageDigest(pub [u8; 32]);

impl PackageDigest {
    const PREFIX: &str = "sha256:";

    /// Only the digits, for use in a file name.
    pub fn hex(&self) -> String {
        self.0.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    /// Parses the digits without the prefix. They must be in lower case.
    pub fn from_hex(digits: &str) -> Option<Self> {
        let plain = |b: u8| b.is_ascii_digit() || (b'a'..=b'f').contains(&b);
        if digits.len() != 64 || !digits.bytes().all(plain) {
            return None;
        }
        let mut bytes = [0; 32];
        for (at, byte) in bytes.iter_mut().enumerate() {
            *byte = u8::from_str_radix(&digits[2 * at..2 * at + 2], 16).ok()?;
        }
        Some(PackageDigest(bytes))
    }
}

impl fmt::Display for PackageDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", Self::PREFIX, self.hex())
    }
}

impl fmt::Debug for PackageDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for PackageDigest {
    type Err = InvalidId;

    fn from_str(text: &str) -> Result<Self, InvalidId> {
        text.strip_prefix(Self::PREFIX).and_then(Self::from_hex).ok_or_else(|| InvalidId {
            kind: "package digest",
            text: text.chars().take(2 * NAME_MAX).collect(),
            rule: "expected `sha256:` and 64 hexadecimal digits in lower case",
        })
    }
}

/// Characters in the name of a function or an account. Names are used in labels, paths and container names.
pub const NAME_MAX: usize = 63;

fn check_name(kind: &'static str, text: &str) -> Result<(), InvalidId> {
    let bytes = text.as_bytes();
    let edge = |b: &u8| b.is_ascii_lowercase() || b.is_ascii_digit();
    let inner = |b: &u8| edge(b) || *b == b'-' || *b == b'_';
    let valid = (1..=NAME_MAX).contains(&bytes.len())
        && bytes.first().is_some_and(edge)
        && bytes.last().is_some_and(edge)
        && bytes.iter().all(inner);
    if valid {
        return Ok(());
    }
    Err(InvalidId {
        kind,
        text: text.chars().take(2 * NAME_MAX).collect(),
        rule: "use 1 to 63 of a-z, 0-9, `-` and `_`, with a letter or digit at both ends",
    })
}

/// The longest name of a function.
pub const FUNCTION_NAME_MAX: usize = 64;

/// Names of functions are case-sensitive, and have the characters of other platforms' names.
fn check_function_name(kind: &'static str, text: &str) -> Result<(), InvalidId> {
    let allowed = |b: u8| b.is_ascii_alphanumeric() || b == b'-' || b == b'_';
    if (1..=FUNCTION_NAME_MAX).contains(&text.len()) && text.bytes().all(allowed) {
        return Ok(());
    }
    Err(InvalidId {
        kind,
        text: text.chars().take(2 * NAME_MAX).collect(),
        rule: "use 1 to 64 of A-Z, a-z, 0-9, `-` and `_`",
    })
}

/// Capital letters are allowed, because aliases at AWS often have names such as `PROD`.
fn check_alias_name(kind: &'static str, text: &str) -> Result<(), InvalidId> {
    check_name(kind, &text.to_ascii_lowercase())
}

/// The longest name of a unit. With it, a batch of usage fits a log record.
pub const UNIT_NAME_MAX: usize = 32;

fn check_unit_name(kind: &'static str, text: &str) -> Result<(), InvalidId> {
    let allowed = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_';
    if text.starts_with(|c: char| c.is_ascii_lowercase())
        && text.len() <= UNIT_NAME_MAX
        && text.bytes().all(allowed)
    {
        return Ok(());
    }
    Err(InvalidId {
        kind,
        text: text.chars().take(2 * NAME_MAX).collect(),
        rule: "use 1 to 32 of a-z, 0-9 and `_`, beginning with a letter",
    })
}

/// The longest id of a tenant.
pub const TENANT_ID_MAX: usize = 256;

/// As at AWS, except for spaces at the ends, which a header would lose.
fn check_tenant_id(kind: &'static str, text: &str) -> Result<(), InvalidId> {
    let allowed = |b: u8| b.is_ascii_alphanumeric() || b"._:/=+-@ ".contains(&b);
    if (1..=TENANT_ID_MAX).contains(&text.len()) && text.bytes().all(allowed) && text.trim() == text {
        return Ok(());
    }
    Err(InvalidId {
        kind,
        text: text.chars().take(2 * NAME_MAX).collect(),
        rule: "use 1 to 256 of A-Z, a-z, 0-9, `._:/=+-@` and inner spaces",
    })
}

/// Defines a name that `$check` validates.
macro_rules! name {
    ($(#[$doc:meta])* $name:ident, $kind:literal) => {
        name!($(#[$doc])* $name, $kind, check_name);
    };
    ($(#[$doc:meta])* $name:ident, $kind:literal, $check:ident) => {
        $(#[$doc])*
        ///
        /// Equal names that are decoded one after the other share their text. This saves memory, because most of the
        /// ledger consists of names in order.
        #[derive(Clone, PartialEq, Eq, Hash, Serialize)]
        #[serde(transparent)]
        pub struct $name(Arc<str>);

        impl Ord for $name {
            fn cmp(&self, other: &Self) -> Ordering {
                // Names in a large map often share their text. Then comparing the pointers is enough.
                if Arc::ptr_eq(&self.0, &other.0) { Ordering::Equal } else { self.0.cmp(&other.0) }
            }
        }

        impl PartialOrd for $name {
            fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
                Some(self.cmp(other))
            }
        }

        impl $name {
            pub fn new(text: &str) -> Result<Self, InvalidId> {
                $check($kind, text)?;
                Ok($name(text.into()))
            }

            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                thread_local! {
                    static LAST: Cell<Option<$name>> = const { Cell::new(None) };
                }

                struct NameVisitor;

                impl Visitor<'_> for NameVisitor {
                    type Value = $name;

                    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                        f.write_str(concat!("a valid ", $kind))
                    }

                    fn visit_str<E: de::Error>(self, text: &str) -> Result<$name, E> {
                        let name = match LAST.take() {
                            Some(last) if last.as_str() == text => last,
                            _ => $name::new(text).map_err(E::custom)?,
                        };
                        LAST.set(Some(name.clone()));
                        Ok(name)
                    }
                }

                deserializer.deserialize_string(NameVisitor)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl FromStr for $name {
            type Err = InvalidId;

            fn from_str(text: &str) -> Result<Self, InvalidId> {
                $name::new(text)
            }
        }

        impl TryFrom<String> for $name {
            type Error = InvalidId;

            fn try_from(text: String) -> Result<Self, InvalidId> {
                $name::new(&text)
            }
        }

        impl From<$name> for String {
            fn from(name: $name) -> String {
                name.0.as_ref().to_owned()
            }
        }

        impl std::borrow::Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }
    };
}

name!(
    /// The name of a function, which is part of the URL that invokes it.
    FunctionName,
    "function name",
    check_function_name
);

impl FunctionName {
    pub(crate) fn shared_text(&self) -> Arc<str> {
        Arc::clone(&self.0)
    }
}

name!(
    /// A [tenant](crate::tenants) of a function. Callers choose it, so it is never part of a path.
    TenantId,
    "tenant id",
    check_tenant_id
);
name!(
    /// The name of an alias of a function, such as `live` in `/function/alpha:live`.
    AliasName,
    "alias name",
    check_alias_name
);
name!(
    /// The name of an account: a person, a team or a program that owns functions or calls them.
    AccountName,
    "account name"
);

name!(
    /// The name of a volume among those of its app.
    VolumeName,
    "volume name"
);
name!(
    /// The name of a plan: the prices for an account's usage.
    PlanName,
    "plan name"
);
name!(
    /// The name of something that a function counts, such as `completion_tokens`.
    UnitName,
    "unit name",
    check_unit_name
);

impl AccountName {
    /// A value before all valid names, for the start of a range.
    pub(crate) fn before_all() -> Self {
        AccountName("".into())
    }
}

impl FunctionName {
    /// A value before all valid names, for the start of a range.
    pub(crate) fn before_all() -> Self {
        FunctionName("".into())
    }

    /// A value after all valid names, for the end of a range.
    pub(crate) fn after_all() -> Self {
        FunctionName("~".into())
    }
}

#[cfg(test)]
mod tests {
    use serde::de::IntoDeserializer;
    use serde::de::value::{self, SeqDeserializer};

    use super::*;

    #[test]
    fn names_are_validated() {
        for (text, ok) in [
            ("alpha", true),
            ("a", true),
            ("a-b_c9", true),
            ("", false),
            ("-a", false),
            ("a-", false),
            ("Alpha", false),
            ("a/b", false),
            ("a b", false),
            ("é", false),
            (&"a".repeat(63), true),
            (&"a".repeat(64), false),
        ] {
            assert_eq!(AccountName::new(text).is_ok(), ok, "{text:?}");
        }
    }

    #[test]
    fn names_of_functions_have_the_characters_of_other_platforms() {
        for (text, ok) in [
            ("Greet_X", true),
            ("-a-", true),
            ("", false),
            ("a.b", false),
            ("a:b", false),
            ("é", false),
            (&"a".repeat(64), true),
            (&"a".repeat(65), false),
        ] {
            assert_eq!(FunctionName::new(text).is_ok(), ok, "{text:?}");
        }
    }

    #[test]
    fn equal_names_decoded_in_a_row_share_their_text() {
        type NameList = SeqDeserializer<std::array::IntoIter<&'static str, 4>, value::Error>;
        let names =
            Vec::<FunctionName>::deserialize(NameList::new(["a", "a", "b", "a"].into_iter())).unwrap();
        let shared: Vec<bool> = names.windows(2).map(|pair| Arc::ptr_eq(&pair[0].0, &pair[1].0)).collect();
        assert_eq!(names, ["a", "a", "b", "a"].map(|name| FunctionName::new(name).unwrap()));
        assert_eq!(shared, [true, false, false]);
        let word: value::StrDeserializer<'_, value::Error> = "A".into_deserializer();
        let refused = AccountName::deserialize(word).unwrap_err().to_string();
        assert!(refused.contains("`A` is not a valid account name"), "{refused}");
    }

    #[test]
    fn range_ends_enclose_all_names() {
        for name in ["0", "z", "a-_b", &"z".repeat(NAME_MAX)] {
            assert!(AccountName::before_all() < AccountName::new(name).unwrap(), "{name}");
            let name = FunctionName::new(name).unwrap();
            assert!(FunctionName::before_all() < name && name < FunctionName::after_all(), "{name}");
        }
    }

    #[test]
    fn ids_can_be_formatted_and_parsed() {
        let id = InstanceId(0x00ab_cdef_0123_4567);
        assert_eq!(id.to_string(), "i-00abcdef01234567");
        assert_eq!(id.to_string().parse(), Ok(id));
        for bad in ["", "i-", "i-xyz", "i-00ABCDEF01234567", "00abcdef01234567", "i-+0abcdef01234567"] {
            assert!(bad.parse::<InstanceId>().is_err(), "{bad:?}");
        }
    }
}
