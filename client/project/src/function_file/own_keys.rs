//! Separates the keys that only a file has from those of the API's type, which refuses unknown fields.

use serde::Deserialize;
use serde::de::value::{MapAccessDeserializer, StringDeserializer};
use serde::de::{DeserializeSeed, Deserializer, MapAccess};

pub(super) trait OwnKeys {
    const KEYS: &'static [&'static str];

    /// Takes the value of one of `KEYS` from the map.
    fn read<'de, A: MapAccess<'de>>(&mut self, key: &str, map: &mut A) -> Result<(), A::Error>;
}

/// Gives `own` its keys. Returns the rest, and the names of its keys.
pub(super) fn split<'de, A: MapAccess<'de>, T: Deserialize<'de>>(
    map: A,
    own: &mut impl OwnKeys,
) -> Result<(T, Vec<String>), A::Error> {
    let mut others = Vec::new();
    let rest = T::deserialize(MapAccessDeserializer::new(Rest { map, own, others: &mut others }))?;
    Ok((rest, others))
}

struct Rest<'a, A, O> {
    map: A,
    own: &'a mut O,
    others: &'a mut Vec<String>,
}

enum Key<F> {
    Own(String),
    Other(String, F),
}

/// Asks the API's type while the parser is at the key, so that the error for an unknown one has its place.
struct KeySeed<'a, K> {
    own: &'static [&'static str],
    other: &'a mut Option<K>,
}

impl<'de, K: DeserializeSeed<'de>> DeserializeSeed<'de> for KeySeed<'_, K> {
    type Value = Key<K::Value>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        let key = String::deserialize(deserializer)?;
        if self.own.contains(&key.as_str()) {
            return Ok(Key::Own(key));
        }
        let other = self.other.take().expect("one key is asked for");
        other.deserialize(StringDeserializer::new(key.clone())).map(|field| Key::Other(key, field))
    }
}

impl<'de, A: MapAccess<'de>, O: OwnKeys> MapAccess<'de> for Rest<'_, A, O> {
    type Error = A::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, A::Error> {
        let mut seed = Some(seed);
        while let Some(key) = self.map.next_key_seed(KeySeed { own: O::KEYS, other: &mut seed })? {
            match key {
                Key::Own(key) => self.own.read(&key, &mut self.map)?,
                Key::Other(key, field) => {
                    self.others.push(key);
                    return Ok(Some(field));
                }
            }
        }
        Ok(None)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, A::Error> {
        self.map.next_value_seed(seed)
    }
}
