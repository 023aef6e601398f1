//! What a change may do by omission, and a request must therefore name. [`ClusterState::harms`](crate::ClusterState::harms) finds them.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::rejection::Rejection;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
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
    pub const ALL: [Consequence; 4] =
        [Consequence::Open, Consequence::Erase, Consequence::Replace, Consequence::Money];

    pub fn name(self) -> &'static str {
        match self {
            Consequence::Open => "open",
            Consequence::Erase => "erase",
            Consequence::Replace => "replace",
            Consequence::Money => "money",
        }
    }

    /// `what` is a sentence that says what would happen.
    pub fn because(self, what: String) -> Harm {
        Harm { consequence: self, what }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Harm {
    pub consequence: Consequence,
    pub what: String,
}

/// The consequences that a request has named.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Allowed(pub BTreeSet<Consequence>);

impl Allowed {
    /// # Errors
    /// [`Rejection::NotAllowed`] with all of the `harms`, if one of them is not allowed.
    pub fn check(&self, harms: Vec<Harm>) -> Result<(), Rejection> {
        if harms.iter().all(|harm| self.0.contains(&harm.consequence)) {
            Ok(())
        } else {
            Err(Rejection::NotAllowed(Harms(harms)))
        }
    }
}

/// All that one change would do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Harms(pub Vec<Harm>);

impl Harms {
    pub fn consequences(&self) -> BTreeSet<Consequence> {
        self.0.iter().map(|harm| harm.consequence).collect()
    }
}

impl fmt::Display for Harms {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "nothing was changed, because:")?;
        self.0.iter().try_for_each(|harm| writeln!(f, "  - {}", harm.what))?;
        let names: Vec<_> = self.consequences().into_iter().map(Consequence::name).collect();
        write!(f, "  if you want that, add `--allow {0}`, or `?allow={0}` in the API", names.join(","))
    }
}
