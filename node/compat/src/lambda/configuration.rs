//! Translates the configuration of a Lambda function into a spec, and back.

use std::collections::BTreeMap;

use data_encoding::{BASE64, HEXLOWER};
use http::StatusCode;
use muster_api::{Container, Function, FunctionSpec, Protocol, Retry};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::call::{Call, LATEST};
use super::code::{Code, Source};
use crate::client::Refusal;

/// Settings for which Muster has no field are kept in annotations with this prefix.
const PREFIX: &str = "com.muster.lambda.";
/// The variable in which runtimes find the handler.
const HANDLER: &str = "_HANDLER";

/// The fields of all requests that create or change a function. An absent field changes nothing.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct FunctionFields {
    pub(super) function_name: String,
    pub(super) code: Source,
    pub(super) publish: bool,
    pub(super) dry_run: bool,
    pub(super) code_sha256: Option<String>,
    pub(super) revision_id: Option<String>,
    pub(super) tags: BTreeMap<String, String>,
    runtime: Option<String>,
    handler: Option<String>,
    role: Option<String>,
    description: Option<String>,
    timeout: Option<u32>,
    memory_size: Option<u32>,
    environment: Option<Environment>,
    image_config: Option<ImageConfig>,
    layers: Vec<IgnoredAny>,
    file_system_configs: Vec<IgnoredAny>,
    dead_letter_config: BTreeMap<String, String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Environment {
    variables: Option<BTreeMap<String, String>>,
}

#[derive(Clone, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ImageConfig {
    entry_point: Option<Vec<String>>,
    command: Option<Vec<String>>,
    working_directory: Option<String>,
}

/// The defaults of AWS.
pub(super) fn defaults() -> FunctionSpec {
    let retry = Retry { attempts: 3, min_wait_ms: 60_000, max_wait_ms: 300_000 };
    let mut spec =
        FunctionSpec { protocol: Protocol::Lambda, timeout_ms: 3_000, retry, ..FunctionSpec::default() };
    spec.background.max_age_ms = Some(6 * 3_600_000);
    spec
}

pub(super) fn annotation<'s>(spec: &'s FunctionSpec, name: &str) -> Option<&'s str> {
    spec.annotations.get(&format!("{PREFIX}{name}")).map(String::as_str)
}

pub(super) fn set_annotation(spec: &mut FunctionSpec, name: &str, value: Option<&str>) {
    let name = format!("{PREFIX}{name}");
    spec.annotations.remove(&name);
    spec.annotations.extend(value.map(|value| (name, value.to_owned())));
}

pub(super) fn set_code(spec: &mut FunctionSpec, code: &Code) -> Result<(), Refusal> {
    match code {
        Code::Image(image) if spec.command.is_none() => {
            (spec.image, spec.package) = (Some(image.clone()), None)
        }
        Code::Zip { package, sha256, bytes } if spec.image.is_none() => {
            spec.package = Some(package.clone());
            set_annotation(spec, "code-sha256", Some(sha256));
            set_annotation(spec, "code-size", Some(&bytes.to_string()));
        }
        _ => {
            return Err(Refusal::invalid(
                "a function cannot change between a zip file and an image: create another one",
            ));
        }
    }
    Ok(())
}

impl FunctionFields {
    pub(super) fn check_revision(&self, function: &Function) -> Result<(), Refusal> {
        check_revision(self.revision_id.as_deref(), &function.version.to_string())
    }

    pub(super) fn apply(&self, spec: &mut FunctionSpec) -> Result<(), Refusal> {
        for (is_wrong, problem) in [
            (!self.layers.is_empty(), "Muster has no `Layers`: put their files into the zip file or image"),
            (!self.file_system_configs.is_empty(), "Muster has no `FileSystemConfigs`"),
            (
                self.dead_letter_config.values().any(|arn| !arn.is_empty()),
                "leave out `DeadLetterConfig`: Muster keeps dead letters itself, see `muster calls --dead`",
            ),
            (self.timeout.is_some_and(|s| !(1..=5_400).contains(&s)), "`Timeout` must be between 1 and 5400"),
            (
                self.memory_size.is_some_and(|mb| !(128..=32_768).contains(&mb)),
                "`MemorySize` must be between 128 and 32768",
            ),
        ] {
            if is_wrong {
                return Err(Refusal::invalid(problem));
            }
        }
        for (name, value) in
            [("runtime", &self.runtime), ("role", &self.role), ("description", &self.description)]
        {
            if value.is_some() {
                set_annotation(spec, name, value.as_deref());
            }
        }
        spec.timeout_ms = self.timeout.map_or(spec.timeout_ms, |seconds| u64::from(seconds) * 1000);
        spec.memory_mb = self.memory_size.unwrap_or(spec.memory_mb);
        let handler = self.handler.clone().or_else(|| spec.env.remove(HANDLER));
        if let Some(environment) = &self.environment {
            spec.env = environment.variables.clone().unwrap_or_default();
        }
        if let Some(ImageConfig { entry_point, command, working_directory }) = self.image_config.clone() {
            let [entrypoint, args] =
                [entry_point, command].map(|words| words.filter(|words| !words.is_empty()));
            spec.container =
                Container { entrypoint, args, working_dir: working_directory.filter(|dir| !dir.is_empty()) };
        }
        if spec.image.is_none()
            && (spec.command.is_none() || self.runtime.is_some() || self.handler.is_some())
        {
            spec.command =
                Some(command(annotation(spec, "runtime").unwrap_or_default(), handler.as_deref())?);
        }
        spec.env.extend(handler.map(|handler| (HANDLER.to_owned(), handler)));
        Ok(())
    }
}

pub(super) fn check_revision(expected: Option<&str>, current: &str) -> Result<(), Refusal> {
    match expected {
        Some(expected) if expected != current => Err(Refusal::new(
            StatusCode::PRECONDITION_FAILED,
            format!("`RevisionId` is `{current}` now: read it again"),
        )),
        _ => Ok(()),
    }
}

fn command(runtime: &str, handler: Option<&str>) -> Result<Vec<String>, Refusal> {
    let handler = handler.filter(|name| !name.starts_with('-'));
    let handler = || handler.ok_or_else(|| Refusal::invalid("`Handler` is missing or invalid"));
    let words = match runtime {
        _ if runtime.starts_with("provided") => vec!["./bootstrap"],
        _ if runtime.starts_with("python3") => vec!["python3", "-m", "muster_lambda", handler()?],
        _ if runtime.starts_with("nodejs") => vec!["node", "-r", "muster_lambda", handler()?],
        _ => {
            return Err(Refusal::invalid(
                "`Runtime` must be python3.*, nodejs* or provided.*. Deploy other runtimes as images",
            ));
        }
    };
    Ok(words.into_iter().map(str::to_owned).collect())
}

/// A time of Muster's API as Lambda writes it.
pub(super) fn time(rfc_3339: &str) -> String {
    rfc_3339.parse::<jiff::Timestamp>().unwrap_or_default().strftime("%Y-%m-%dT%H:%M:%S%.3f+0000").to_string()
}

/// The configuration of `function.spec`. `qualifier`: how the client has named this version.
pub(super) fn describe(call: &Call, function: &Function, qualifier: Option<&str>) -> Value {
    let Function { name, spec, version, .. } = function;
    let mut env = spec.env.clone();
    let of_package =
        spec.package.as_ref().and_then(|digest| HEXLOWER.decode(digest.split_once(':')?.1.as_bytes()).ok());
    let Container { entrypoint, args, working_dir } = &spec.container;
    let image_config = json!({ "EntryPoint": entrypoint, "Command": args, "WorkingDirectory": working_dir });
    json!({
        "FunctionName": name,
        "FunctionArn": call.arn(&qualifier.map_or_else(|| name.clone(), |qualifier| format!("{name}:{qualifier}"))),
        "Version": qualifier.map_or_else(|| LATEST.to_owned(), |_| version.to_string()),
        "RevisionId": version.to_string(),
        "LastModified": time(&function.changed_at),
        "Runtime": annotation(spec, "runtime"),
        "Role": annotation(spec, "role").unwrap_or_default(),
        "Description": annotation(spec, "description").unwrap_or_default(),
        "Handler": env.remove(HANDLER),
        "Environment": (!env.is_empty()).then(|| json!({ "Variables": env })),
        "CodeSize": annotation(spec, "code-size").and_then(|size| size.parse::<u64>().ok()).unwrap_or(0),
        "CodeSha256": annotation(spec, "code-sha256")
            .map_or_else(|| BASE64.encode(&of_package.unwrap_or_default()), str::to_owned),
        "Timeout": spec.timeout_ms.div_ceil(1000),
        "MemorySize": spec.memory_mb,
        "PackageType": if spec.image.is_some() { "Image" } else { "Zip" },
        "ImageConfigResponse": (spec.container != Container::default()).then(|| json!({ "ImageConfig": image_config })),
        "Architectures": [std::env::consts::ARCH.replace("aarch64", "arm64")],
        "TracingConfig": { "Mode": "PassThrough" },
    })
}
