//! Reaches a setting by its path in `function.toml`.

use serde::de::Error;
use serde_json::{Value, json};

use crate::FunctionSpec;

impl FunctionSpec {
    /// The setting at a path such as `scaling.max` or `schedules.0.cron`. `None` if it is not set.
    pub fn setting(&self, path: &str) -> Option<Value> {
        path.split('.').try_fold(&mut json!(self), child).map(Value::take).filter(|value| !value.is_null())
    }

    /// Changes the setting at a path. `Value::Null` restores its default.
    ///
    /// The first volume that is not `shared` lowers a `scaling.max` of 10 to its default for such a function. To have ten
    /// instances, set `scaling.max` afterwards.
    ///
    /// # Errors
    /// If there is no such setting, or the value has the wrong type. The spec is then unchanged.
    pub fn set_setting(&mut self, path: &str, value: impl Into<Value>) -> Result<(), serde_json::Error> {
        let mut document = json!(self);
        let mut steps = path.split('.');
        let missing = || serde_json::Error::custom(format!("there is no setting `{path}`"));
        let last = steps.next_back().ok_or_else(missing)?;
        match (steps.try_fold(&mut document, child).ok_or_else(missing)?, value.into()) {
            (Value::Object(table), Value::Null) => drop(table.remove(last)),
            (Value::Null, Value::Null) => return Ok(()),
            (parent, value) => *child(parent, last).ok_or_else(missing)? = value,
        }
        let mut edited: FunctionSpec = serde_json::from_value(document)?;
        edited.update_default_max(self);
        *self = edited;
        Ok(())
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

#[cfg(test)]
mod tests {
    use serde_json::{from_str, from_value};

    use super::*;

    #[test]
    fn settings_are_reached_by_path() {
        let mut spec: FunctionSpec = from_str(r#"{"schedules":[{"name":"a","cron":"b"}]}"#).unwrap();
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
        let parsed: FunctionSpec = from_value(json!({"volumes": volumes})).unwrap();
        let mut edited = FunctionSpec::default();
        edited.set_setting("volumes", volumes).unwrap();
        for mut spec in [parsed, edited] {
            assert_eq!(spec.scaling.max, 1);
            assert_eq!(json!(spec)["scaling"]["max"], 1);
            spec.set_setting("scaling.max", 10).unwrap();
            spec.set_setting("volumes.0.size_mb", 8).unwrap();
            assert_eq!(json!(spec)["scaling"]["max"], 10);
        }
    }
}
