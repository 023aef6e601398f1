//! Translates the configuration of a Lambda function into a spec, and back.

use std::collections::BTreeMap;

use data_encoding::{BASE64, HEXLOWER};
use muster_api::{Container, ErrorCode, Function, FunctionSpec, Protocol, Retry, TenantSource, Tenants};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::call::{Call, LATEST, check_length, one_of};
use super::code::{Code, Source, own_architecture};
use super::{annotations, recorded};
use crate::client::Refusal;

/// The variable in which runtimes find the handler.
const HANDLER: &str = "_HANDLER";
/// A spec cannot set this variable, so its value is kept in an annotation, from which the adapter restores it.
const PORT: &str = "PORT";
const PER_TENANT: &str = "PER_TENANT";
/// How long a tenant of a function from `CreateFunction` is kept without a request.
const IDLE_TENANT_MS: u64 = 24 * 3_600_000;

/// The fields of all requests that create or change a function. An absent field changes nothing.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct FunctionFields {
    pub(super) function_name: String,
    pub(super) code: Source,
    pub(super) publish: bool,
    pub(super) dry_run: bool,
    revision_id: Option<String>,
    pub(super) tags: BTreeMap<String, String>,
    runtime: Option<String>,
    handler: Option<String>,
    package_type: Option<String>,
    architectures: Option<[String; 1]>,
    timeout: Option<u32>,
    memory_size: Option<u32>,
    environment: Option<Environment>,
    image_config: Option<ImageConfig>,
    layers: Vec<IgnoredAny>,
    file_system_configs: Vec<IgnoredAny>,
    dead_letter_config: BTreeMap<String, String>,
    code_signing_config_arn: Option<String>,
    publish_to: Option<IgnoredAny>,
    tenancy_config: Option<TenancyConfig>,
    durable_config: Option<IgnoredAny>,
    capacity_provider_config: Option<IgnoredAny>,
    runtime_config: Option<IgnoredAny>,
    accelerator_config: Option<IgnoredAny>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Environment {
    variables: Option<BTreeMap<String, String>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct TenancyConfig {
    tenant_isolation_mode: String,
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

pub(super) fn set_code(spec: &mut FunctionSpec, code: &Code, fields: &FunctionFields) -> Result<(), Refusal> {
    if let Some([architecture]) = &fields.architectures {
        let other = Some(architecture.as_str()).filter(|named| *named != own_architecture());
        annotations::set(&mut spec.annotations, "architecture", other);
    }
    match code {
        Code::Image(image) if spec.command.is_none() => {
            (spec.image, spec.package) = (Some(image.clone()), None)
        }
        Code::Zip { package, sha256, bytes, kms_key_arn, foreign_file } if spec.image.is_none() => {
            if let Some((file, other)) =
                foreign_file.as_ref().zip(annotations::get(&spec.annotations, "architecture"))
            {
                return Err(Refusal::invalid(format!(
                    "`{file:.200}` is compiled for {other}, and this node is {own}: build the function for {own}",
                    own = own_architecture()
                )));
            }
            spec.package = Some(package.clone());
            annotations::set(&mut spec.annotations, "code-sha256", Some(sha256));
            annotations::set_json(&mut spec.annotations, "code-size", Some(bytes));
            annotations::set(&mut spec.annotations, "source-kms-key-arn", kms_key_arn.as_deref());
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

    /// Refuses invalid values, and settings whose promise Muster would break by ignoring them.
    pub(super) fn check(&self) -> Result<(), Refusal> {
        check_length("Handler", self.handler.as_deref().unwrap_or_default(), 128)?;
        one_of("Architectures", self.architectures.as_ref().map(|[one]| one.as_str()), &["x86_64", "arm64"])?;
        let package_type = one_of("PackageType", self.package_type.as_deref(), &["Zip", "Image"])?;
        let isolation = self.tenancy_config.as_ref().map(|config| config.tenant_isolation_mode.as_str());
        one_of("TenantIsolationMode", isolation, &[PER_TENANT])?;
        let variables = self.environment.as_ref().and_then(|environment| environment.variables.as_ref());
        for (is_wrong, problem) in [
            (!self.layers.is_empty(), "Muster has no `Layers`: put their files into the zip file or image"),
            (!self.file_system_configs.is_empty(), "Muster has no `FileSystemConfigs`"),
            (
                self.code_signing_config_arn.as_ref().is_some_and(|arn| !arn.is_empty()),
                "Muster has no `CodeSigningConfigArn`",
            ),
            (self.publish_to.is_some(), "Muster has no `PublishTo`"),
            (self.durable_config.is_some(), "Muster has no `DurableConfig`"),
            (self.capacity_provider_config.is_some(), "Muster has no `CapacityProviderConfig`"),
            (self.runtime_config.is_some(), "Muster has no `RuntimeConfig`"),
            (self.accelerator_config.is_some(), "Muster has no `AcceleratorConfig`"),
            (
                package_type.is_some_and(|named| (named == "Image") != self.code.image_uri.is_some()),
                "`PackageType` must be Image with an `ImageUri`, and Zip with a `ZipFile`",
            ),
            (variables.is_some_and(|all| all.contains_key(HANDLER)), "`_HANDLER` is reserved: set `Handler`"),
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
        Ok(())
    }

    /// As at AWS, only a new function can get them. Its tenants have no files, so idle ones expire and make room for others.
    pub(super) fn tenants(&self) -> Option<Tenants> {
        let tenants =
            Tenants { from: TenantSource::Header, max: None, delete_after_ms: Some(IDLE_TENANT_MS) };
        self.tenancy_config.is_some().then_some(tenants)
    }

    pub(super) fn apply(&self, spec: &mut FunctionSpec) -> Result<(), Refusal> {
        self.check()?;
        if let Some(runtime) = &self.runtime {
            annotations::set(&mut spec.annotations, "runtime", Some(runtime));
        }
        spec.timeout_ms = self.timeout.map_or(spec.timeout_ms, |seconds| u64::from(seconds) * 1000);
        spec.memory_mb = self.memory_size.unwrap_or(spec.memory_mb);
        let handler = self.handler.clone().or_else(|| spec.env.remove(HANDLER));
        if let Some(environment) = &self.environment {
            spec.env = environment.variables.clone().unwrap_or_default();
            annotations::set(&mut spec.annotations, "port", spec.env.remove(PORT).as_deref());
        }
        if let Some(ImageConfig { entry_point, command, working_directory }) = self.image_config.clone() {
            let [entrypoint, args] =
                [entry_point, command].map(|words| words.filter(|words| !words.is_empty()));
            spec.container = Container {
                entrypoint,
                args,
                working_dir: working_directory.filter(|dir| !dir.is_empty()),
                ..Container::default()
            };
        }
        if spec.image.is_none()
            && (spec.command.is_none() || self.runtime.is_some() || self.handler.is_some())
        {
            spec.command = Some(command(
                annotations::get(&spec.annotations, "runtime").unwrap_or_default(),
                handler.as_deref(),
            )?);
        }
        spec.env.extend(handler.map(|handler| (HANDLER.to_owned(), handler)));
        Ok(())
    }
}

pub(super) fn check_revision(expected: Option<&str>, current: &str) -> Result<(), Refusal> {
    match expected {
        Some(expected) if expected != current => Err(Refusal::new(
            ErrorCode::PreconditionFailed,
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
    let annotation = |name| annotations::get(&spec.annotations, name);
    let mut env = spec.env.clone();
    env.extend(annotation("port").map(|port| (PORT.to_owned(), port.to_owned())));
    let of_package =
        spec.package.as_ref().and_then(|digest| HEXLOWER.decode(digest.split_once(':')?.1.as_bytes()).ok());
    let Container { entrypoint, args, working_dir, .. } = &spec.container;
    let image_config = json!({ "EntryPoint": entrypoint, "Command": args, "WorkingDirectory": working_dir });
    let mut described = json!({
        "FunctionName": name,
        "FunctionArn": call.arn(&qualifier.map_or_else(|| name.clone(), |qualifier| format!("{name}:{qualifier}"))),
        "Version": qualifier.filter(|named| *named != LATEST).map_or_else(|| LATEST.to_owned(), |_| version.to_string()),
        "RevisionId": version.to_string(),
        "LastModified": time(&function.changed_at),
        "Runtime": annotation("runtime"),
        "Handler": env.remove(HANDLER),
        "Environment": (!env.is_empty()).then(|| json!({ "Variables": env })),
        "CodeSize": annotation("code-size").and_then(|size| size.parse::<u64>().ok()).unwrap_or(0),
        "CodeSha256": annotation("code-sha256")
            .map_or_else(|| BASE64.encode(&of_package.unwrap_or_default()), str::to_owned),
        "Timeout": spec.timeout_ms.div_ceil(1000),
        "MemorySize": spec.memory_mb,
        "PackageType": if spec.image.is_some() { "Image" } else { "Zip" },
        "ImageConfigResponse": (spec.container != Container::default()).then(|| json!({ "ImageConfig": image_config })),
        "Architectures": [annotation("architecture").unwrap_or(own_architecture())],
        "TenancyConfig": spec.tenants.is_some().then(|| json!({ "TenantIsolationMode": PER_TENANT })),
    });
    recorded::describe(name, &spec.annotations, &mut described);
    described
}
