//! Fields that were added to a stored or transmitted type after cluster version 1.
//!
//! bincode writes the fields of a struct in order, without names, so a reader must know which of them are present. As in
//! Kafka's protocol, each later field names the version that introduced it:
//!
//! ```text
//! #[serde(with = "Since::<2>")]
//! pub serve_without_quorum: bool,
//! ```
//!
//! The *layout* of a record is a cluster version. The record has the fields up to that version, and later ones are read as
//! their default. A record is written in the oldest layout that holds its value ([`write_oldest`]). So until a new field is
//! set, the bytes are those of the previous release, and a command that sets one needs that field's cluster version
//! ([`Command::required_version`](crate::Command::required_version)).
//!
//! serde cannot pass an argument to a field, so the layout is in a thread-local for the duration of one call of [`read`] or
//! [`write`]. Outside of them, all fields are present.

use std::cell::Cell;
use std::io::Write;

use bincode::error::EncodeError;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::version::{SUPPORTED, Version};

/// The newest layout that this release knows.
pub const NEWEST: Version = SUPPORTED.newest;

/// For `#[serde(with = …)]` on a field that cluster version `V` introduced. The field's default must mean "as before".
#[derive(Debug)]
pub struct Since<const V: u16>;

impl<const V: u16> Since<V> {
    /// For the serializer of an older field, if its value is a variant that version `V` introduced.
    pub(crate) fn require() {
        let Scope { layout, needed } = SCOPE.get();
        if layout < Version(V) {
            SCOPE.set(Scope { layout, needed: needed.max(Version(V)) });
        }
    }

    /// # Errors
    /// Those of the serializer.
    pub fn serialize<T, S>(value: &T, serializer: S) -> Result<S::Ok, S::Error>
    where
        T: Serialize + Default + PartialEq,
        S: Serializer,
    {
        const { assert!(Version::FIRST.0 < V && V <= NEWEST.0, "raise `version::SUPPORTED` first") };
        let Scope { layout, needed } = SCOPE.get();
        if Version(V) <= layout {
            return value.serialize(serializer);
        }
        if *value != T::default() {
            SCOPE.set(Scope { layout, needed: needed.max(Version(V)) });
        }
        // bincode writes nothing for it.
        serializer.serialize_unit()
    }

    /// # Errors
    /// Those of the deserializer.
    pub fn deserialize<'de, T, D>(deserializer: D) -> Result<T, D::Error>
    where
        T: Deserialize<'de> + Default,
        D: Deserializer<'de>,
    {
        if Version(V) <= SCOPE.get().layout { T::deserialize(deserializer) } else { Ok(T::default()) }
    }
}

/// A value has a field that is set, and that the layout in which it was written lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("it has a field of cluster version {needed}")]
pub struct DoesNotFit {
    pub needed: Version,
}

/// Runs a decoder on a record of this layout.
pub fn read<R>(layout: Version, decode: impl FnOnce() -> R) -> R {
    let _entered = Entered::new(layout);
    decode()
}

/// Runs an encoder that writes this layout.
///
/// # Errors
/// If a field that is set was left out. The output must not be used then.
pub fn write<R>(layout: Version, encode: impl FnOnce() -> R) -> Result<R, DoesNotFit> {
    let _entered = Entered::new(layout);
    let output = encode();
    let needed = SCOPE.get().needed;
    if needed <= layout { Ok(output) } else { Err(DoesNotFit { needed }) }
}

/// Runs an encoder with the oldest layout that holds its value, and returns that layout. The encoder may run several times.
pub fn write_oldest<R>(mut encode: impl FnMut(Version) -> R) -> (Version, R) {
    let mut layout = Version::FIRST;
    loop {
        match write(layout, || encode(layout)) {
            Ok(output) => return (layout, output),
            Err(DoesNotFit { needed }) => layout = needed,
        }
    }
}

/// The oldest layout that holds a value.
pub fn needed_for(value: &impl Serialize) -> Version {
    write_oldest(|_| serialize(value, &mut std::io::sink())).0
}

/// Writes a value in bincode's standard configuration, and returns its length. The writer is a trait object, so that the
/// code for each stored type is compiled once.
///
/// # Errors
/// Those of the writer.
pub fn serialize<T: Serialize>(value: &T, mut writer: &mut dyn Write) -> Result<usize, EncodeError> {
    bincode::serde::encode_into_std_write(value, &mut writer, bincode::config::standard())
}

/// For `with` on bytes, which serde would write and read one by one. bincode's output is the same.
pub(crate) mod at_once {
    use std::sync::Arc;

    use serde::{Deserialize, Deserializer, Serializer};
    use serde_bytes::ByteBuf;

    pub(crate) fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(bytes)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Arc<[u8]>, D::Error> {
        Ok(ByteBuf::deserialize(deserializer)?.into_vec().into())
    }
}

#[derive(Clone, Copy)]
struct Scope {
    layout: Version,
    /// The newest version of a set field that was left out.
    needed: Version,
}

thread_local! {
    static SCOPE: Cell<Scope> = const { Cell::new(Scope { layout: NEWEST, needed: Version::FIRST }) };
}

/// Restores the enclosing scope, even after a panic.
struct Entered(Scope);

impl Entered {
    fn new(layout: Version) -> Self {
        Entered(SCOPE.replace(Scope { layout, needed: Version::FIRST }))
    }
}

impl Drop for Entered {
    fn drop(&mut self) {
        SCOPE.set(self.0);
    }
}

#[cfg(test)]
mod tests {
    use bincode::config::standard;
    use proptest::prelude::*;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Before {
        name: String,
        last: u64,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct After {
        name: String,
        #[serde(with = "Since::<2>")]
        added: Option<u32>,
        last: u64,
    }

    fn encoded(value: &impl Serialize) -> (Version, Vec<u8>) {
        write_oldest(|_| bincode::serde::encode_to_vec(value, standard()).unwrap())
    }

    proptest! {
        #[test]
        fn records_keep_their_old_bytes_until_a_new_field_is_set(rows: Vec<(String, Option<u32>, u64)>) {
            let after: Vec<After> =
                rows.iter().cloned().map(|(name, added, last)| After { name, added, last }).collect();
            let before: Vec<Before> = rows.into_iter().map(|(name, _, last)| Before { name, last }).collect();
            let (layout, bytes) = encoded(&after);
            prop_assert_eq!(needed_for(&after), layout);
            if after.iter().any(|row| row.added.is_some()) {
                prop_assert_eq!(layout, Version(2));
            } else {
                prop_assert_eq!((layout, bytes.clone()), encoded(&before));
            }
            let decoded = read(layout, || bincode::serde::decode_from_slice(&bytes, standard())).unwrap();
            prop_assert_eq!(decoded, (after, bytes.len()));
        }
    }

    #[test]
    fn a_set_field_is_never_dropped_silently() {
        let value = After { name: String::new(), added: Some(1), last: 0 };
        let encode = || {
            let bytes = bincode::serde::encode_to_vec(&value, standard()).unwrap();
            assert_eq!(needed_for(&0), Version::FIRST, "an inner scope is independent");
            bytes
        };
        assert_eq!(write(Version::FIRST, encode), Err(DoesNotFit { needed: Version(2) }));
        assert_eq!(write(Version(2), encode), Ok(vec![0, 1, 1, 0]));
    }
}
