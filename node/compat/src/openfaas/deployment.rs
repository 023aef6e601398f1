//! Translates a deployment of OpenFaaS into a function's spec, and back.

use std::collections::BTreeMap;
use std::str::FromStr;

use muster_api::{Function, FunctionSpec, Retry, Scaling, Schedule};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::namespace::NAMESPACE;
use crate::client::Refusal;

/// The annotation that keeps [`VerbatimFields`].
const VERBATIM: &str = "com.muster.openfaas";
/// The label or annotation that lets anyone call a function.
const PUBLIC: &str = "com.muster.public";
/// The topic of the cron connector, and the name of the schedule that replaces it.
const CRON: &str = "cron-function";
/// The variable in which the watchdog finds the program.
const PROCESS: &str = "fprocess";
/// Where OpenFaaS connects to every function.
const PORT: u16 = 8080;
/// OpenFaaS has no limit by default, and Muster needs one.
const MEMORY_MB: u32 = 256;

type StringMap = BTreeMap<String, String>;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Deployment {
    pub(super) service: String,
    image: String,
    env_process: Option<String>,
    env_vars: Option<StringMap>,
    secrets: Option<Vec<String>>,
    labels: Option<StringMap>,
    annotations: Option<StringMap>,
    #[serde(flatten)]
    verbatim: VerbatimFields,
}

/// Fields that the status repeats as the client wrote them, because `faas-cli diff` compares strings.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct VerbatimFields {
    constraints: Option<Vec<String>>,
    limits: Option<StringMap>,
    requests: Option<StringMap>,
    #[serde(skip_serializing_if = "Option::is_none")]
    read_only_root_filesystem: Option<bool>,
    /// Which of `PORT` and `fprocess` were in `envVars`. The spec has their values.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    variables: Vec<String>,
}

impl Deployment {
    pub(super) fn check_secrets(&self, exists: impl Fn(&str) -> bool) -> Result<(), Refusal> {
        match self.secrets.iter().flatten().find(|name| !exists(name)) {
            Some(name) => Err(Refusal::invalid(format!(
                "there is no secret `{name}`: run `faas-cli secret create {name}`"
            ))),
            None => Ok(()),
        }
    }

    pub(super) fn new_spec(&self) -> Result<FunctionSpec, Refusal> {
        let mut spec = FunctionSpec::default();
        self.apply(&mut spec).map(|()| spec)
    }

    /// Sets the fields that OpenFaaS has, with its defaults. Other settings, such as routes, stay.
    pub(super) fn apply(&self, spec: &mut FunctionSpec) -> Result<(), Refusal> {
        let [mut env, labels, mut annotations] =
            [&self.env_vars, &self.labels, &self.annotations].map(|texts| texts.clone().unwrap_or_default());
        let variables = ["PORT", PROCESS].into_iter().filter(|name| env.contains_key(*name));
        let verbatim =
            VerbatimFields { variables: variables.map(String::from).collect(), ..self.verbatim.clone() };
        if spec.image.as_ref() != Some(&self.image) {
            spec.image = Some(self.image.clone());
            spec.command = None;
            spec.package = None;
        }
        env.extend(
            self.env_process
                .clone()
                .filter(|process| !process.is_empty())
                .map(|process| (PROCESS.into(), process)),
        );
        spec.port = setting(&env, "PORT", number)?.unwrap_or(PORT);
        env.remove("PORT");
        spec.secrets = self.secrets.clone().unwrap_or_default();
        // Its functions are stateless, and its clients cannot name a consequence.
        spec.disposable_files |= spec.volumes.is_empty();
        (spec.memory_mb, spec.cpu_millis) = verbatim.resources()?;
        let timeouts = [setting(&env, "exec_timeout", millis)?, setting(&env, "write_timeout", millis)?];
        spec.timeout_ms = timeouts.into_iter().flatten().find(|ms| *ms > 0).unwrap_or(60_000);

        let by_capacity = labels.get("com.openfaas.scale.type").is_some_and(|kind| kind == "capacity");
        let target = setting(&labels, "com.openfaas.scale.target", number)?;
        let target = if by_capacity { target } else { None };
        spec.concurrency =
            setting(&env, "max_inflight", number)?.filter(|max| *max > 0).or(target).unwrap_or(50);
        spec.scaling = scaling(&labels, spec)?;
        let is_probed = annotations.keys().any(|name| name.starts_with("com.openfaas.ready.http."));
        let path = |kind| annotations.get(&format!("com.openfaas.{kind}.http.path")).cloned();
        spec.readiness_path =
            path("ready").or_else(|| is_probed.then(|| "/_/ready".into())).or_else(|| path("health"));
        spec.retry = retry(&annotations)?;
        spec.schedules.retain(|schedule| schedule.name != CRON);
        spec.schedules.extend(schedule(&annotations)?);

        let was_labelled = spec.labels.contains_key(PUBLIC) || spec.annotations.contains_key(PUBLIC);
        let public = setting(&labels, PUBLIC, switch)?.or(setting(&annotations, PUBLIC, switch)?);
        spec.public = public.unwrap_or(spec.public && !was_labelled);
        annotations.insert(VERBATIM.into(), json!(verbatim).to_string());
        spec.env = env;
        spec.labels = labels;
        spec.annotations = annotations;
        Ok(())
    }
}

impl VerbatimFields {
    /// The spec's `memory_mb` and `cpu_millis`.
    fn resources(&self) -> Result<(u32, u32), Refusal> {
        let memory_mb = self.resource("memory", f64::from(1 << 20))?.unwrap_or(MEMORY_MB);
        Ok((memory_mb, self.resource("cpu", 0.001)?.unwrap_or(1000)))
    }

    /// The limit, or else the request, in multiples of `unit`.
    #[expect(clippy::cast_possible_truncation, reason = "the cast saturates, and the API checks the range")]
    fn resource(&self, name: &str, unit: f64) -> Result<Option<u32>, Refusal> {
        let given = [&self.limits, &self.requests].into_iter().flatten();
        let first =
            given.filter_map(|texts| setting(texts, name, quantity).transpose()).next().transpose()?;
        Ok(first.map(|amount| (amount / unit).round() as u32))
    }
}

fn scaling(labels: &StringMap, spec: &FunctionSpec) -> Result<Scaling, Refusal> {
    let min = setting(labels, "com.openfaas.scale.min", number)?.unwrap_or(1);
    let to_zero = setting(labels, "com.openfaas.scale.zero", switch)?.unwrap_or(false);
    let default_max = match spec.tenants {
        Some(_) => spec.scaling.max,
        None if spec.has_local_volumes() => 1,
        None => 20,
    };
    Ok(Scaling {
        min: if to_zero { 0 } else { min },
        max: setting(labels, "com.openfaas.scale.max", number)?.unwrap_or(min.max(default_max)),
        target_utilization: setting(labels, "com.openfaas.scale.target-proportion", number)?.unwrap_or(0.9),
        keep_alive_ms: setting(labels, "com.openfaas.scale.zero-duration", millis)?.unwrap_or(900_000).into(),
        ..spec.scaling
    })
}

fn retry(annotations: &StringMap) -> Result<Retry, Refusal> {
    let default = Retry::default();
    let min_wait_ms =
        setting(annotations, "com.openfaas.retry.min_wait", millis)?.unwrap_or(default.min_wait_ms);
    let max_wait_ms = setting(annotations, "com.openfaas.retry.max_wait", millis)?;
    Ok(Retry {
        attempts: setting(annotations, "com.openfaas.retry.attempts", number)?
            .unwrap_or(default.attempts)
            .max(1),
        min_wait_ms,
        max_wait_ms: max_wait_ms.unwrap_or(default.max_wait_ms.max(min_wait_ms)),
    })
}

fn schedule(annotations: &StringMap) -> Result<Option<Schedule>, Refusal> {
    let is_cron =
        annotations.get("topic").is_some_and(|topics| topics.split(',').any(|topic| topic.trim() == CRON));
    let Some(text) = annotations.get("schedule") else { return Ok(None) };
    if !is_cron {
        return Ok(None);
    }
    let zoned = text.trim_start_matches("CRON_").strip_prefix("TZ=").and_then(|rest| rest.split_once(' '));
    let (time_zone, pattern) = zoned.unwrap_or(("UTC", text));
    // Go has no days. With them it is an interval of Muster, which ignores the time zone.
    let has_days =
        |period: &str| period.split(|c: char| !c.is_alphabetic()).any(|unit| unit.starts_with(['d', 'D']));
    let aligned =
        pattern.strip_prefix("@every ").filter(|period| !has_days(period)).and_then(millis).and_then(every);
    let cron = aligned.unwrap_or_else(|| pattern.replace("@midnight", "@daily"));
    let schedule = json!({ "name": CRON, "cron": cron, "time_zone": time_zone, "overlap": "allow" });
    serde_json::from_value(schedule).map_err(Refusal::internal)
}

/// The cron pattern that is due once in each period, if that divides a minute, an hour or a day.
fn every(period_ms: u64) -> Option<String> {
    [
        (86_400_000, 1, "0 0 * * *"),
        (3_600_000, 24, "0 */N * * *"),
        (60_000, 60, "*/N * * * *"),
        (1000, 60, "*/N * * * * *"),
    ]
    .into_iter()
    .find(|(unit, whole, _)| period_ms.is_multiple_of(*unit) && u64::is_multiple_of(*whole, period_ms / unit))
    .map(|(unit, _, pattern)| pattern.replace('N', &(period_ms / unit).to_string()))
}

fn setting<T>(texts: &StringMap, name: &str, parse: fn(&str) -> Option<T>) -> Result<Option<T>, Refusal> {
    let text = texts.get(name).map(|text| text.trim()).filter(|text| !text.is_empty());
    let invalid = |text| Refusal::invalid(format!("`{text}` is not a valid value for `{name}`"));
    text.map(|text| parse(text).ok_or_else(|| invalid(text))).transpose()
}

fn number<T: FromStr>(text: &str) -> Option<T> {
    text.parse().ok()
}

fn switch(text: &str) -> Option<bool> {
    text.to_ascii_lowercase().replace('1', "true").replace('0', "false").parse().ok()
}

/// A duration as Go writes it, such as `1m30s`, or a number of seconds.
fn millis(text: &str) -> Option<u64> {
    muster_quantity::duration::parse_ms(text).ok()
}

/// A quantity as Kubernetes writes it, such as `64Mi` or `100m`.
fn quantity(text: &str) -> Option<f64> {
    let digits = text.trim_end_matches(char::is_alphabetic);
    let factor = match &text[digits.len()..] {
        "m" => 1e-3,
        "" => 1.0,
        "k" => 1e3,
        "M" => 1e6,
        "G" => 1e9,
        "Ki" => f64::from(1 << 10),
        "Mi" => f64::from(1 << 20),
        "Gi" => f64::from(1 << 30),
        _ => return None,
    };
    number::<f64>(digits).map(|amount| amount * factor)
}

/// A function as OpenFaaS lists it.
pub(super) fn status(function: &Function, counts: &BTreeMap<String, u64>) -> Value {
    let Function { name, spec, instances, .. } = function;
    let mut env = spec.env.clone();
    let mut annotations = spec.annotations.clone();
    let verbatim: Option<VerbatimFields> =
        annotations.remove(VERBATIM).and_then(|text| serde_json::from_str(&text).ok());
    let enforced = StringMap::from([
        ("memory".into(), format!("{}Mi", spec.memory_mb)),
        ("cpu".into(), format!("{}m", spec.cpu_millis)),
    ]);
    // Limits that were set through another API are a real difference from the stack.
    let limits = match &verbatim {
        Some(given) if given.resources().ok() == Some((spec.memory_mb, spec.cpu_millis)) => {
            given.limits.clone()
        }
        _ => Some(enforced),
    };
    let is_read_only = verbatim.as_ref().is_none_or(|given| given.read_only_root_filesystem == Some(true));
    let VerbatimFields { constraints, requests, variables, .. } = verbatim.unwrap_or_default();
    let was_variable = |name: &str| variables.iter().any(|variable| variable == name);
    if spec.port != PORT || was_variable("PORT") {
        env.insert("PORT".into(), spec.port.to_string());
    }
    let process = if was_variable(PROCESS) { env.get(PROCESS).cloned() } else { env.remove(PROCESS) };
    json!({
        "name": name,
        "namespace": NAMESPACE,
        "image": spec.image.as_deref().unwrap_or_default(),
        "envProcess": process.unwrap_or_default(),
        "envVars": env,
        "secrets": spec.secrets,
        "labels": spec.labels,
        "annotations": annotations,
        "constraints": constraints,
        "limits": limits,
        "requests": requests,
        "readOnlyRootFilesystem": is_read_only,
        "invocationCount": counts.get(name).unwrap_or(&0),
        "replicas": spec.scaling.min.max(instances.ready + instances.launching),
        "availableReplicas": instances.ready,
        "createdAt": function.created_at,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deployment(mut fields: Value) -> Deployment {
        fields["service"] = json!("f");
        fields["image"] = json!("r/f:1");
        serde_json::from_value(fields).unwrap()
    }

    #[test]
    fn settings_of_openfaas_become_fields_of_the_spec() {
        let cron = |text| json!({ "annotations": { "topic": "a, cron-function", "schedule": text } });
        for (fields, pointer, expected) in [
            (json!({ "labels": null }), "/scaling/min", json!(1)),
            (json!({ "labels": { "com.openfaas.scale.zero": "True" } }), "/scaling/min", json!(0)),
            (
                json!({ "limits": { "memory": "1Gi" }, "requests": { "memory": "1Mi" } }),
                "/memory_mb",
                json!(1024),
            ),
            (json!({ "limits": { "cpu": "" }, "requests": { "cpu": "0.5" } }), "/cpu_millis", json!(500)),
            (json!({ "limits": { "cpu": "100m" } }), "/cpu_millis", json!(100)),
            (json!({ "envVars": { "exec_timeout": "1m30s" } }), "/timeout_ms", json!(90_000)),
            (
                json!({ "envVars": { "exec_timeout": "0s", "write_timeout": "5" } }),
                "/timeout_ms",
                json!(5_000),
            ),
            (json!({ "envVars": { "max_inflight": "2" } }), "/concurrency", json!(2)),
            (cron("@every 5m"), "/schedules/0/cron", json!("*/5 * * * *")),
            (cron("@every 7m"), "/schedules/0/cron", json!("@every 7m")),
            (cron("@every 1d"), "/schedules/0/cron", json!("@every 1d")),
            (cron("CRON_TZ=Asia/Tokyo 0 6 * * *"), "/schedules/0/time_zone", json!("Asia/Tokyo")),
        ] {
            let spec = json!(deployment(fields.clone()).new_spec().unwrap());
            assert_eq!(spec.pointer(pointer), Some(&expected), "{fields}");
        }
        assert!(deployment(json!({ "limits": { "memory": "lots" } })).new_spec().is_err());
    }

    #[test]
    fn an_update_gives_a_function_with_a_volume_one_instance_unless_it_asks_for_more() {
        let volumes = json!([{ "name": "data", "path": "data" }]);
        for (volumes, labels, max) in [
            (&json!([]), json!({}), 20),
            (&volumes, json!({}), 1),
            (&volumes, json!({ "com.openfaas.scale.max": "5" }), 5),
        ] {
            let mut spec: FunctionSpec = serde_json::from_value(json!({ "volumes": volumes })).unwrap();
            deployment(json!({ "labels": labels })).apply(&mut spec).unwrap();
            assert_eq!(spec.scaling.max, max, "{volumes}, {labels}");
        }
    }

    fn status_of(spec: &FunctionSpec) -> Value {
        let function = json!({
            "name": "f", "owner": "root", "version": 1, "created_at": "", "changed_at": "", "health": "ok",
            "spec": spec, "instances": muster_api::InstanceCounts::default(),
        });
        status(&serde_json::from_value(function).unwrap(), &BTreeMap::new())
    }

    #[test]
    fn the_status_repeats_each_field_that_diff_compares() {
        let defaults = json!({
            "image": "r/f:1", "envVars": {}, "secrets": [], "labels": {}, "annotations": {}, "constraints": null,
            "limits": null, "requests": null, "readOnlyRootFilesystem": false,
        });
        for fields in [
            json!({}),
            json!({ "readOnlyRootFilesystem": true, "constraints": ["a=b"], "secrets": ["s"] }),
            json!({ "limits": { "memory": "1G" }, "labels": { "a": "b" }, "annotations": { "c": "d" } }),
            json!({ "requests": { "cpu": "0.5" } }),
            json!({ "envProcess": "cat", "envVars": { "PORT": "3000" } }),
            json!({ "envVars": { "PORT": "8080", "fprocess": "cat" } }),
        ] {
            let shown = status_of(&deployment(fields.clone()).new_spec().unwrap());
            let mut expected = defaults.as_object().unwrap().clone();
            expected.extend(fields.as_object().unwrap().clone());
            for (name, value) in &expected {
                assert_eq!(&shown[name], value, "{name} of {fields}");
            }
        }
    }

    #[test]
    fn the_status_shows_limits_that_no_stack_has_set() {
        let mut spec = deployment(json!({ "limits": { "memory": "1Gi" } })).new_spec().unwrap();
        spec.memory_mb = MEMORY_MB;
        let enforced = json!({ "memory": "256Mi", "cpu": "1000m" });
        assert_eq!(status_of(&spec)["limits"], enforced);
        spec.annotations.clear();
        assert_eq!(status_of(&spec)["limits"], enforced);
    }

    #[test]
    fn a_plain_stack_keeps_the_annotation_of_earlier_releases() {
        let spec = deployment(json!({})).new_spec().unwrap();
        assert_eq!(spec.annotations[VERBATIM], r#"{"constraints":null,"limits":null,"requests":null}"#);
    }

    #[test]
    fn a_function_is_private_again_without_its_label() {
        let mut spec = deployment(json!({ "labels": { PUBLIC: "true" } })).new_spec().unwrap();
        assert!(spec.public);
        deployment(json!({})).apply(&mut spec).unwrap();
        assert!(!spec.public);
    }
}
