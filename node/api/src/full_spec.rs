//! The sealed successor of [`FunctionSpec`].

#[cfg(feature = "openapi")]
mod schema;
mod wire;

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};

use crate::{FunctionSpec, Protocol};

/// A [`FunctionSpec`], to which it dereferences, and the settings that this open type cannot hold. In JSON they are one object.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct FullSpec {
    base: FunctionSpec,
    is_worker: bool,
    /// Environment variables, each with the name of the owner's secret that is its value.
    pub secret_env: BTreeMap<String, String>,
    /// A shell command that must succeed before a new version gets requests.
    pub release: Option<String>,
    /// How long `release` may run. `None`: 10 minutes.
    pub release_timeout_ms: Option<u64>,
}

impl FullSpec {
    /// Whether the protocol is `none`. The field `protocol` is then ignored.
    pub fn is_worker(&self) -> bool {
        self.is_worker
    }

    pub fn set_worker(&mut self, is_worker: bool) {
        self.is_worker = is_worker;
        if is_worker {
            self.base.protocol = Protocol::default();
        }
    }

    /// Drops what a [`FunctionSpec`] cannot hold.
    pub fn into_base(self) -> FunctionSpec {
        self.base
    }
}

impl From<FunctionSpec> for FullSpec {
    fn from(base: FunctionSpec) -> Self {
        FullSpec {
            base,
            is_worker: false,
            secret_env: BTreeMap::new(),
            release: None,
            release_timeout_ms: None,
        }
    }
}

impl Deref for FullSpec {
    type Target = FunctionSpec;

    fn deref(&self) -> &FunctionSpec {
        &self.base
    }
}

impl DerefMut for FullSpec {
    fn deref_mut(&mut self) -> &mut FunctionSpec {
        &mut self.base
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{from_str, from_value, json, to_string};

    use super::*;
    use crate::Change;

    #[test]
    fn a_spec_without_additions_has_the_released_form() {
        let text = r#"{"image":"a","protocol":"h2c","route":[{"host":"b"}]}"#;
        let (full, base) = (from_str::<FullSpec>(text).unwrap(), from_str::<FunctionSpec>(text).unwrap());
        assert_eq!(to_string(&full).unwrap(), to_string(&base).unwrap());
        let change = Change::PutFunction { name: "a".into(), spec: Box::new(base) };
        assert_eq!(from_value::<Change>(json!(Change::put_function("a", full))).unwrap(), change);
    }

    #[test]
    fn additions_are_written_and_read() {
        let text =
            r#"{"protocol":"none","secret_env":{"A":"a"},"release":"b","release_timeout_ms":1,"port":2}"#;
        let spec: FullSpec = from_str(text).unwrap();
        assert_eq!((spec.is_worker(), spec.release.as_deref(), spec.port), (true, Some("b"), 2));
        let change = Change::put_function("a", spec);
        assert_eq!(from_str::<Change>(&to_string(&change).unwrap()).unwrap(), change);
    }

    #[test]
    fn errors_know_the_additions() {
        for (text, named) in [
            (r#"{"secret_envs":{}}"#, "`secret_env`"),
            (r#"{"protocol":"worker"}"#, "`none`"),
            (r#"{"release":"a","release":"b"}"#, "duplicate field `release`"),
        ] {
            let error = from_str::<FullSpec>(text).unwrap_err().to_string();
            assert!(error.contains(named), "{error}");
        }
    }
}
