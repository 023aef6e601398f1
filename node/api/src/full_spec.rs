//! The sealed successor of [`FunctionSpec`].

use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};
use serde_json::{Value, json};

use crate::{FunctionSpec, Protocol, view};

/// A [`FunctionSpec`], to which it dereferences, and the settings that this open type cannot hold. In JSON they are one object.
///
/// Settings without a field are kept. [`setting`](Self::setting) and [`set_setting`](Self::set_setting) reach every setting by its path.
#[derive(Clone, Debug, Default)]
pub struct FullSpec {
    base: FunctionSpec,
    is_worker: bool,
    /// Environment variables, each with the name of the owner's secret that is its value.
    pub secret_env: BTreeMap<String, String>,
    /// A shell command that must succeed before a new version gets requests.
    pub release: Option<String>,
    /// How long `release` may run. `None`: 10 minutes.
    pub release_timeout_ms: Option<u64>,
    /// `None` if the fields hold everything.
    read: Option<Box<Read>>,
}

/// A spec as it was read, and what the fields held of it then.
#[derive(Clone, Debug)]
struct Read {
    whole: Value,
    fields: Value,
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

    /// The setting at a path such as `scaling.max` or `schedules.0.cron`. `None` if it is not set.
    pub fn setting(&self, path: &str) -> Option<Value> {
        path.split('.')
            .try_fold(&mut self.document(), child)
            .map(Value::take)
            .filter(|value| !value.is_null())
    }

    /// Changes the setting at a path. `Value::Null` restores its default.
    ///
    /// The first volume that is not `shared` lowers a `scaling.max` of 10 to its default for such a function. To have ten
    /// instances, set `scaling.max` afterwards.
    ///
    /// # Errors
    /// If there is no such setting, or the value has the wrong type. The spec is then unchanged.
    pub fn set_setting(&mut self, path: &str, value: impl Into<Value>) -> Result<(), serde_json::Error> {
        let mut document = self.document();
        let mut steps = path.split('.');
        let missing = || <serde_json::Error as de::Error>::custom(format!("there is no setting `{path}`"));
        let last = steps.next_back().ok_or_else(missing)?;
        match (steps.try_fold(&mut document, child).ok_or_else(missing)?, value.into()) {
            (Value::Object(table), Value::Null) => drop(table.remove(last)),
            (Value::Null, Value::Null) => return Ok(()),
            (parent, value) => *child(parent, last).ok_or_else(missing)? = value,
        }
        let mut edited: muster_wire::FunctionSpec = serde_json::from_value(document)?;
        if let Ok(before) = serde_json::from_value::<muster_wire::FunctionSpec>(self.document()) {
            edited.update_default_max(&before);
        }
        *self = serde_json::from_value(json!(edited))?;
        Ok(())
    }

    fn fields(&self) -> Value {
        let mut fields = json!(self.base);
        let added = [
            ("close_old_versions", Some(json!(true))),
            ("protocol", self.is_worker.then(|| json!("none"))),
            ("secret_env", (!self.secret_env.is_empty()).then(|| json!(self.secret_env))),
            ("release", self.release.as_deref().map(Value::from)),
            ("release_timeout_ms", self.release_timeout_ms.map(Value::from)),
        ];
        for (name, value) in added {
            if let Some(value) = value {
                fields[name] = value;
            }
        }
        fields
    }

    fn document(&self) -> Value {
        let Some(read) = &self.read else { return self.fields() };
        let mut whole = read.whole.clone();
        view::merge(&mut whole, &read.fields, &self.fields());
        whole
    }
}

/// A missing key is added as null.
fn child<'a>(parent: &'a mut Value, step: &str) -> Option<&'a mut Value> {
    match parent {
        Value::Array(items) => items.get_mut(step.parse::<usize>().ok()?),
        Value::Object(_) | Value::Null => Some(&mut parent[step]),
        _ => None,
    }
}

impl PartialEq for FullSpec {
    fn eq(&self, other: &Self) -> bool {
        self.document() == other.document()
    }
}

/// Through the derived type, which keeps the order of the fields, and writes no null to formats that lack it.
impl Serialize for FullSpec {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        <muster_wire::FunctionSpec as Deserialize>::deserialize(self.document())
            .map_err(ser::Error::custom)?
            .serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for FullSpec {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let given = <muster_wire::FunctionSpec as Deserialize>::deserialize(deserializer)?;
        let whole = json!(given);
        let spec = FullSpec {
            base: view::read(&whole).map_err(de::Error::custom)?,
            is_worker: given.is_worker(),
            secret_env: given.secret_env,
            release: given.release,
            release_timeout_ms: given.release_timeout_ms,
            read: None,
        };
        let fields = spec.fields();
        Ok(FullSpec { read: (fields != whole).then(|| Box::new(Read { whole, fields })), ..spec })
    }
}

#[cfg(feature = "openapi")]
mod schema {
    use muster_wire::FunctionSpec;
    use utoipa::openapi::{RefOr, Schema};

    impl utoipa::PartialSchema for super::FullSpec {
        fn schema() -> RefOr<Schema> {
            FunctionSpec::schema()
        }
    }

    impl utoipa::ToSchema for super::FullSpec {
        fn name() -> std::borrow::Cow<'static, str> {
            FunctionSpec::name()
        }

        fn schemas(schemas: &mut Vec<(String, RefOr<Schema>)>) {
            FunctionSpec::schemas(schemas);
        }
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
            read: None,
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
        let full = from_str::<FullSpec>(text).unwrap();
        let base = from_str::<FunctionSpec>(text).unwrap();
        let mut with_default = json!(base);
        with_default["close_old_versions"] = json!(true);
        assert_eq!(json!(full), with_default);
        assert_eq!(full, FullSpec::from(base.clone()));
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
    fn settings_are_reached_by_path() {
        let mut spec: FullSpec = from_str(r#"{"schedules":[{"name":"a","cron":"b"}]}"#).unwrap();
        for (path, value) in
            [("scaling.step", json!(3)), ("schedules.0.cron", json!("c")), ("affinity.cookie", json!("io"))]
        {
            spec.set_setting(path, value.clone()).unwrap();
            assert_eq!(spec.setting(path), Some(value));
        }
        assert_eq!((spec.scaling.step, &*spec.schedules[0].cron), (Some(3), "c"));
        spec.port = 1;
        assert_eq!((spec.setting("port"), spec.setting("release")), (Some(json!(1)), None));
        let before = spec.clone();
        for path in ["", "prot", "port.a", "public", "scaling.mx", "schedules.1.cron"] {
            assert!(spec.set_setting(path, 1).is_err() && spec == before, "{path}");
        }
        spec.set_setting("port", Value::Null).unwrap();
        assert_eq!(spec.port, 8080);
    }

    #[test]
    fn a_volume_lowers_the_default_maximum() {
        let volumes = json!([{"name": "data", "path": "data"}]);
        let parsed: FullSpec = from_value(json!({"volumes": volumes})).unwrap();
        let mut edited = FullSpec::default();
        edited.set_setting("volumes", volumes).unwrap();
        for mut spec in [parsed, edited] {
            assert_eq!(spec.scaling.max, 1);
            assert_eq!(json!(spec)["scaling"]["max"], 1);
            spec.set_setting("scaling.max", 10).unwrap();
            spec.set_setting("volumes.0.size_mb", 8).unwrap();
            assert_eq!(json!(spec)["scaling"]["max"], 10);
        }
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
