//! The accessories in a spec.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize};

use crate::spec::printed::{Printed, printed};
use crate::{Container, FunctionSpec, KeepAlive, Printing, Publish, Scaling, Stack, VolumeSpec};

/// A private TCP server of an app, such as its database. It gets none of the app's settings, variables or secrets.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Accessory {
    /// A container image. Its tag is resolved once, and again for another `revision`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<String>,
    /// An executable and its arguments. For an image, they replace `CMD`. Without an `image` or a `package`, the command runs in
    /// the package or image that the app had when the accessory last changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub command: Option<Vec<String>>,
    /// The digest of an uploaded package that contains the image or the executable. The CLI sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub package: Option<String>,
    /// Another value restarts the accessory. For a `command` of the app, the CLI sets it to a digest of the files that the
    /// command names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<String>,
    #[serde(default)]
    pub container: Container,
    /// The port on which it listens, 1 to 65535. The CLI takes it from the image if it is absent. With a `stack`, 0 means that
    /// it need not listen.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// Further host names under which the app reaches it, at most 8.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aliases: Vec<String>,
    /// For an HTTP server: it is ready once a GET of this path returns 2xx. If absent, it is ready once it accepts a connection.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub readiness_path: Option<String>,
    /// A check that runs within the accessory, as for a function.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub health_command: Option<Vec<String>>,
    /// Environment variables.
    #[serde(default)]
    pub env: BTreeMap<String, String>,
    /// Environment variables whose values are the owner's secrets.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub secret_env: BTreeMap<String, String>,
    /// The owner's secrets that it gets as files.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub secrets: Vec<String>,
    /// The memory of each instance, in MiB.
    #[serde(default = "memory_mb")]
    #[cfg_attr(feature = "openapi", schema(default = memory_mb))]
    pub memory_mb: u32,
    /// The CPU of each instance, in thousandths of a core.
    #[serde(default = "cpu_millis")]
    #[cfg_attr(feature = "openapi", schema(default = cpu_millis))]
    pub cpu_millis: u32,
    /// An accessory has exactly one instance unless `min` or `max` is set.
    #[serde(default = "one_instance", deserialize_with = "given_scaling")]
    pub scaling: Scaling,
    /// Its own volumes, which are kept when it is removed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<VolumeSpec>,
    /// Whether what it writes outside of volumes may end with its instance. In a function file, `volumes = []` sets it too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub disposable_files: bool,
    /// How long an instance may take from launch to ready, in milliseconds.
    #[serde(default = "startup_timeout_ms")]
    #[cfg_attr(feature = "openapi", schema(default = startup_timeout_ms))]
    pub startup_timeout_ms: u64,
    /// The time that an instance gets to stop before it is killed, in milliseconds. If absent, 30 seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stop_grace_ms: Option<u64>,
    /// The only destinations that it may reach, as for a function.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub egress: Option<Vec<String>>,
    /// Makes it an HTTP server with a host name of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(nullable = false))]
    pub publish: Option<Publish>,
    /// How it relates to the app and the other accessories.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stack: Option<Stack>,
}

printed! {
    Accessory;
    shown: disposable_files, image, package, revision, container, port, aliases, readiness_path, secret_env, secrets, memory_mb, cpu_millis,
        scaling, volumes, startup_timeout_ms, stop_grace_ms, egress, publish, stack;
    hidden: command, health_command, env
}

impl Printed for BTreeMap<String, Accessory> {
    fn at(path: &[&str]) -> Printing {
        match path {
            // A whole accessory includes its variables.
            [] | [_] => Printing::Hidden,
            [_, rest @ ..] => Accessory::at(rest),
        }
    }
}

/// The defaults of all fields. It still needs a `port`, and an `image` or a `command`.
impl Default for Accessory {
    fn default() -> Self {
        serde_json::from_str("{}").expect("every field has a default")
    }
}

impl Accessory {
    /// A `command` that passes connections on to its argument, `HOST:PORT`.
    pub const FORWARDER: &str = "muster_forward";

    /// Whether its `command` runs in the package or image of its app.
    pub fn runs_code_of_app(&self) -> bool {
        let is_forwarder =
            self.command.iter().flatten().next().is_some_and(|program| program == Self::FORWARDER);
        self.image.is_none() && self.package.is_none() && !is_forwarder
    }
}

fn memory_mb() -> u32 {
    512
}

fn cpu_millis() -> u32 {
    FunctionSpec::default().cpu_millis
}

fn startup_timeout_ms() -> u64 {
    FunctionSpec::default().startup_timeout_ms
}

/// Two copies of a database or a cache would each have a part of the data.
fn one_instance() -> Scaling {
    Scaling { min: 1, max: 1, ..Scaling::default() }
}

fn given_scaling<'de, D: Deserializer<'de>>(from: D) -> Result<Scaling, D::Error> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Given {
        min: Option<u32>,
        max: Option<u32>,
        step: Option<u32>,
        target_utilization: Option<f64>,
        window_ms: Option<u64>,
        keep_alive_ms: Option<KeepAlive>,
        sleep_after_ms: Option<KeepAlive>,
    }

    let given = Given::deserialize(from)?;
    let usual = one_instance();
    let min = given.min.unwrap_or(usual.min);
    Ok(Scaling {
        min,
        max: given.max.unwrap_or(min.max(usual.max)),
        step: given.step,
        target_utilization: given.target_utilization.unwrap_or(usual.target_utilization),
        window_ms: given.window_ms.unwrap_or(usual.window_ms),
        keep_alive_ms: given.keep_alive_ms.unwrap_or(usual.keep_alive_ms),
        sleep_after_ms: given.sleep_after_ms,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn an_accessory_has_one_instance_unless_it_asks_for_another_number() {
        for (given, min, max) in [
            (json!({}), 1, 1),
            (json!({"scaling": {"sleep_after_ms": 5}}), 1, 1),
            (json!({"scaling": {"min": 0}}), 0, 1),
            (json!({"scaling": {"min": 3}}), 3, 3),
            (json!({"scaling": {"max": 4}}), 1, 4),
        ] {
            let accessory: Accessory = from_value(given.clone()).unwrap();
            assert_eq!((accessory.scaling.min, accessory.scaling.max), (min, max), "{given}");
            assert_eq!(from_value::<Accessory>(json!(accessory)).unwrap(), accessory);
        }
        from_value::<Accessory>(json!({"scaling": {"least": 1}})).unwrap_err();
    }

    #[test]
    fn the_variables_and_arguments_of_an_accessory_are_not_printed() {
        for path in ["", ".db", ".db.env.A", ".db.command[1]", ".db.container.args[0]"] {
            assert_eq!(FunctionSpec::printing(&format!("accessories{path}")), Printing::Hidden, "{path}");
        }
        assert_eq!(FunctionSpec::printing("accessories.db.image"), Printing::Shown);
    }
}
