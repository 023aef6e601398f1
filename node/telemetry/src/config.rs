//! The table `[telemetry]`, and the variables of OpenTelemetry that can take its place.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, bail, ensure};
use muster_core::functions::Spec;
use muster_core::ids::FunctionName;
use percent_encoding::percent_decode_str;
use reqwest::Url;
use serde::Deserialize;

use super::export::Receiver;

const SERVICE_NAME: &str = "OTEL_SERVICE_NAME";

/// The export of traces and of the functions' logs. The node's `OTEL_…` environment variables fill in what the file
/// omits.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TelemetryConfig {
    /// Spans are sent as OTLP over HTTP. Without a receiver, invocations are not traced.
    pub traces: Option<Endpoint>,
    /// The fraction of traces that is sampled, from 0 to 1. If absent, all are.
    pub sample_ratio: Option<f64>,
    /// Whether to ignore the parent's sampling decision, and apply `sample_ratio` to requests with a `traceparent` too.
    pub ignore_parent: bool,
    /// The output of functions is sent to one receiver for each format.
    pub logs: BTreeMap<LogFormat, Endpoint>,
    /// Attributes for all spans and log lines, such as `deployment.environment.name`.
    pub attributes: BTreeMap<String, String>,
    /// Environment variables for all instances, unless a function sets them itself. Instances also get the node's
    /// `OTEL_…` variables, but credentials for the collector only if you put them here.
    pub function_env: BTreeMap<String, String>,
}

/// A receiver of telemetry. One that is down never delays an invocation.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Endpoint {
    /// The full URL, such as `http://collector:4318/v1/traces` or `http://loki:3100/loki/api/v1/push`. For syslog,
    /// `udp://HOST:PORT` or `tcp://HOST:PORT`.
    pub url: String,
    /// HTTP headers for each request, such as `authorization`.
    #[serde(default)]
    pub headers: BTreeMap<String, String>,
    /// A PEM file with the certificate authorities to trust for `url`. If absent, the system's.
    pub ca_file: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    Loki,
    Otlp,
    Syslog,
}

impl TelemetryConfig {
    /// Takes the settings that the file omits from the variables `OTEL_…`.
    pub fn complete(&mut self, mut variables: BTreeMap<String, String>) -> anyhow::Result<()> {
        variables.retain(|name, value| name.starts_with("OTEL_") && !value.is_empty());
        let get = |name: &str| variables.get(&format!("OTEL_{name}")).map(String::as_str);
        let of_exporter =
            |name| get(&format!("EXPORTER_OTLP_TRACES_{name}")).or(get(&format!("EXPORTER_OTLP_{name}")));
        let base =
            get("EXPORTER_OTLP_ENDPOINT").map(|base| format!("{}/v1/traces", base.trim_end_matches('/')));
        let url = get("EXPORTER_OTLP_TRACES_ENDPOINT").map(str::to_owned).or(base);
        let is_off = get("SDK_DISABLED") == Some("true") || get("TRACES_EXPORTER") == Some("none");
        if let Some(url) = url.filter(|_| self.traces.is_none() && !is_off) {
            let (headers, ca_file) =
                (pairs(of_exporter("HEADERS")).collect(), of_exporter("CERTIFICATE").map(PathBuf::from));
            self.traces = Some(Endpoint { url, headers, ca_file });
        }
        if let Some(sampler) =
            get("TRACES_SAMPLER").filter(|_| self.sample_ratio.is_none() && self.traces.is_some())
        {
            self.ignore_parent |= !sampler.starts_with("parentbased_");
            self.sample_ratio = Some(match sampler.trim_start_matches("parentbased_") {
                "always_on" => 1.0,
                "always_off" => 0.0,
                "traceidratio" => {
                    get("TRACES_SAMPLER_ARG").unwrap_or("1").parse().context("OTEL_TRACES_SAMPLER_ARG")?
                }
                _ => bail!(
                    "OTEL_TRACES_SAMPLER: Muster has no sampler `{sampler}`: set `telemetry.sample_ratio`"
                ),
            });
        }
        let service = get("SERVICE_NAME").map(|name| ("service.name".to_owned(), name.to_owned()));
        for (name, value) in service.into_iter().chain(pairs(get("RESOURCE_ATTRIBUTES"))) {
            self.attributes.entry(name).or_insert(value);
        }
        if let Some(traces) = &self.traces {
            // The same variable as most functions set, so that theirs takes precedence.
            let (name, url) = match traces.url.strip_suffix("/v1/traces") {
                Some(base) => ("OTEL_EXPORTER_OTLP_ENDPOINT", base),
                None => ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", traces.url.as_str()),
            };
            variables.insert(name.into(), url.into());
            variables.entry("OTEL_EXPORTER_OTLP_PROTOCOL".into()).or_insert("http/protobuf".into());
        }
        for (name, value) in variables {
            // Credentials and files of the node are not for tenants.
            let is_private =
                ["HEADERS", "CERTIFICATE", "KEY", SERVICE_NAME].iter().any(|end| name.ends_with(end));
            if !(is_private || name.ends_with("ENDPOINT") && value.contains(['@', '?'])) {
                self.function_env.entry(name).or_insert(value);
            }
        }
        Ok(())
    }

    pub fn validate(&self) -> anyhow::Result<()> {
        ensure!(
            (0.0..=1.0).contains(&self.sample_ratio.unwrap_or(1.0)),
            "`telemetry.sample_ratio` must be between 0 and 1"
        );
        let traces = self.traces.iter().map(|endpoint| ("traces".to_owned(), endpoint));
        let logs =
            self.logs.iter().map(|(format, endpoint)| (format!("logs.{format:?}").to_lowercase(), endpoint));
        for (name, endpoint) in traces.chain(logs) {
            let [a, b] = if name == "logs.syslog" { ["udp", "tcp"] } else { ["http", "https"] };
            let is_valid =
                Url::parse(&endpoint.url).is_ok_and(|url| [a, b].contains(&url.scheme()) && url.has_host());
            ensure!(is_valid, "`telemetry.{name}.url` must be a URL that begins with `{a}://` or `{b}://`");
            Receiver::new(endpoint, "").with_context(|| format!("`telemetry.{name}`"))?;
        }
        Ok(())
    }

    /// The spec for an instance, with the variables that connect its own spans to those of the node.
    pub fn pass_on(&self, function: &FunctionName, mut spec: Arc<Spec>) -> Arc<Spec> {
        if !self.function_env.is_empty() {
            let env = &mut Arc::make_mut(&mut spec).env;
            for (name, value) in
                self.function_env.clone().into_iter().chain([(SERVICE_NAME.into(), function.to_string())])
            {
                env.entry(name).or_insert(value);
            }
        }
        spec
    }
}

/// Parses `a=1,b=2`, whose values are percent-encoded.
fn pairs(text: Option<&str>) -> impl Iterator<Item = (String, String)> {
    let pairs = text.unwrap_or_default().split(',').filter_map(|pair| pair.split_once('='));
    pairs.map(|(name, value)| {
        (name.trim().to_owned(), percent_decode_str(value.trim()).decode_utf8_lossy().into_owned())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_configure_the_node_and_functions_get_no_credentials() {
        let variables = [
            ("OTEL_EXPORTER_OTLP_ENDPOINT", "http://collector:4318/"),
            ("OTEL_EXPORTER_OTLP_LOGS_ENDPOINT", "http://user:secret@collector/"),
            ("OTEL_EXPORTER_OTLP_HEADERS", "authorization=Basic%20secret==, a=b"),
            ("OTEL_TRACES_SAMPLER", "parentbased_traceidratio"),
            ("OTEL_TRACES_SAMPLER_ARG", "0.25"),
            ("TOKEN", "secret"),
        ];
        let mut config = TelemetryConfig::default();
        config.complete(variables.map(|(name, value)| (name.into(), value.into())).into()).unwrap();
        let Endpoint { url, headers, .. } = config.traces.unwrap();
        assert_eq!(
            (&*url, &*headers["authorization"]),
            ("http://collector:4318/v1/traces", "Basic secret==")
        );
        assert_eq!((config.sample_ratio, config.ignore_parent), (Some(0.25), false));
        assert_eq!(config.function_env["OTEL_EXPORTER_OTLP_ENDPOINT"], "http://collector:4318");
        assert!(!format!("{:?}", config.function_env).contains("secret"));
    }
}
