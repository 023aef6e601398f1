//! What a change may do by omission. A request names them as `?allow=open,erase`.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Something that a change does only if its request allows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub enum Consequence {
    /// A restriction is dropped.
    Open,
    /// Data is dropped or left behind.
    Erase,
    /// It is another owner's.
    Replace,
    /// A price, budget or balance is lost.
    Money,
}

impl Consequence {
    /// The value of `allow` for these consequences.
    pub fn list<'a>(consequences: impl IntoIterator<Item = &'a Consequence>) -> String {
        consequences.into_iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
    }
}

impl fmt::Display for Consequence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

/// A consequence of a change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Harm {
    pub consequence: Consequence,
    /// What would happen. The wording may change.
    pub detail: String,
}
