//! `muster mcp`: serves a coding agent over the Model Context Protocol.
//!
//! Each tool runs one command of this program, so an agent meets the same rules and reads the same messages as a person.
//!
//! **Invariant.** An agent's text is only ever the value of an option or an argument, so it cannot add `--allow` or name a file to send.

use std::ffi::OsString;
use std::process::Stdio;

use rmcp::handler::server::wrapper::Parameters;
use rmcp::schemars::{self, JsonSchema};
use rmcp::{ServerHandler, ServiceExt, tool, tool_handler, tool_router};
use serde::Deserialize;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::Command;

use super::context::GlobalOptions;
use super::failure::Failure;

/// Of each of a command's two outputs. More would crowd out the rest of an agent's context.
const OUTPUT_MAX: usize = 32 * 1024;
const LOG_LINES: u32 = 100;

/// Serve a coding agent over standard input and output, with the Model Context Protocol
///
/// The agent can plan, deploy, roll back and invoke, and read status, logs and requests. It cannot allow a consequence. Give it a key
/// from `muster keys create --only`.
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  muster mcp\n  muster mcp --key-file agent.key")]
pub(super) struct Arguments {}

pub(super) async fn run(global: GlobalOptions) -> Result<(), Failure> {
    let failed = |why: &dyn std::fmt::Display| {
        Failure::failed(format!("the connection to the agent has failed: {why}"))
    };
    let serving = Tools::new(global).serve(rmcp::transport::stdio()).await.map_err(|why| failed(&why))?;
    serving.waiting().await.map(drop).map_err(|why| failed(&why))
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Project {
    /// The directory of the project.
    directory: String,
    /// An environment of its function.toml, such as `staging`. Without one, production is meant.
    environment: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Rollback {
    function: String,
    /// The version to restore. Without it, the last one that worked.
    version: Option<u64>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Status {
    /// Without it, all functions are listed.
    function: Option<String>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Logs {
    function: String,
    /// Only lines from this long ago on, such as `10m`.
    since: Option<String>,
    /// Only lines that contain this text.
    search: Option<String>,
    /// Only lines of this invocation.
    invocation: Option<String>,
    /// How many of the last lines. Without it, 100.
    lines: Option<u32>,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Requests {
    function: String,
    /// Only those that have failed.
    #[serde(default)]
    failed: bool,
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
struct Invocation {
    function: String,
    /// Without it, POST with a body and otherwise GET.
    method: Option<String>,
    /// With its query, such as `/items?page=2`.
    path: Option<String>,
    body: Option<String>,
    /// Such as `application/json`.
    content_type: Option<String>,
    /// For a function that has tenants.
    tenant: Option<String>,
}

struct Tools {
    /// The options that choose the cluster and the account.
    options: Vec<OsString>,
    /// The value of `--key`, which other users could read in a command line.
    key: Option<String>,
}

/// The text of a command that has failed is the error.
type Outcome = Result<String, String>;

#[tool_router]
impl Tools {
    /// Builds a project, and shows what deploying it would change. The cluster stays as it is.
    #[tool]
    async fn plan(&self, Parameters(project): Parameters<Project>) -> Outcome {
        let options = [Some("--plan".to_owned()), option("environment", project.environment)];
        self.run("up", options, Some(project.directory), None).await
    }

    /// Builds and deploys a project, and waits until it is ready. If it fails to start, the previous version keeps serving.
    #[tool]
    async fn deploy(&self, Parameters(project): Parameters<Project>) -> Outcome {
        self.run("up", [option("environment", project.environment)], Some(project.directory), None).await
    }

    /// Goes back to an earlier version of a function, and waits until it serves.
    #[tool]
    async fn rollback(&self, Parameters(asked): Parameters<Rollback>) -> Outcome {
        self.run("rollback", [option("to", asked.version)], Some(asked.function), None).await
    }

    /// Lists the functions with their versions and health, or shows one with its last failure.
    #[tool(annotations(read_only_hint = true))]
    async fn status(&self, Parameters(asked): Parameters<Status>) -> Outcome {
        self.run("functions", [], asked.function, None).await
    }

    /// Reads the last lines that the instances of a function have printed.
    #[tool(annotations(read_only_hint = true))]
    async fn logs(&self, Parameters(asked): Parameters<Logs>) -> Outcome {
        let options = [
            option("tail", asked.lines.or(Some(LOG_LINES))),
            option("since", asked.since),
            option("search", asked.search),
            option("invocation", asked.invocation),
        ];
        self.run("logs", options, Some(asked.function), None).await
    }

    /// Lists the recent failed and slow requests of a function, and a sample of the others.
    #[tool(annotations(read_only_hint = true))]
    async fn requests(&self, Parameters(asked): Parameters<Requests>) -> Outcome {
        self.run("requests", [asked.failed.then(|| "--failed".to_owned())], Some(asked.function), None).await
    }

    /// Sends a request to a function, and returns the status and the body of its response.
    #[tool]
    async fn invoke(&self, Parameters(asked): Parameters<Invocation>) -> Outcome {
        let options = [
            Some("--verbose".to_owned()),
            option("request", asked.method),
            option("path", asked.path),
            option("tenant", asked.tenant),
            option("header", asked.content_type.map(|kind| format!("Content-Type: {kind}"))),
            option("data", asked.body.as_ref().map(|_| "-")),
        ];
        self.run("invoke", options, Some(asked.function), asked.body).await
    }
}

#[tool_handler(
    name = "muster",
    instructions = "Deploys and observes functions on a Muster cluster. If a change is refused and needs `--allow`, tell the \
                    user what would happen: only a person can allow it."
)]
impl ServerHandler for Tools {}

impl Tools {
    fn new(global: GlobalOptions) -> Tools {
        let GlobalOptions { url, cluster, key, key_file, acting, ca_file, timeout, .. } = global;
        let given = [
            ("--url", (!url.is_empty()).then(|| url.join(",").into())),
            ("--cluster", cluster.map(OsString::from)),
            ("--key-file", key_file.map(OsString::from)),
            ("--as", acting.map(OsString::from)),
            ("--ca-file", ca_file.map(OsString::from)),
            ("--timeout", timeout.map(|timeout| format!("{}ms", timeout.as_millis()).into())),
        ];
        let options = given.into_iter().filter_map(|(name, value)| Some([name.into(), value?]));
        Tools { options: options.flatten().collect(), key }
    }

    async fn run<const N: usize>(
        &self,
        command: &str,
        options: [Option<String>; N],
        argument: Option<String>,
        input: Option<String>,
    ) -> Outcome {
        let cannot = |why: std::io::Error| format!("cannot run `muster {command}`: {why}");
        let mut child = Command::new(std::env::current_exe().map_err(cannot)?)
            .arg(command)
            .args(&self.options)
            .args(options.into_iter().flatten())
            .arg("--")
            .args(argument)
            .envs(self.key.iter().map(|key| ("MUSTER_KEY", key)))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(cannot)?;
        let mut stdin = child.stdin.take().expect("it is piped");
        // A command that has refused its arguments reads nothing, and says why.
        let sending = async move { drop(stdin.write_all(input.unwrap_or_default().as_bytes()).await) };
        let messages = end_of(child.stderr.take().expect("it is piped"));
        let result = end_of(child.stdout.take().expect("it is piped"));
        let ((), messages, result) = tokio::join!(sending, messages, result);
        let text = messages.map_err(cannot)? + &result.map_err(cannot)?;
        if child.wait().await.map_err(cannot)?.success() { Ok(text) } else { Err(text) }
    }
}

fn option(name: &str, value: Option<impl std::fmt::Display>) -> Option<String> {
    value.map(|value| format!("--{name}={value}"))
}

/// The last [`OUTPUT_MAX`] bytes, because a build prints its error last.
async fn end_of(mut output: impl AsyncRead + Unpin) -> std::io::Result<String> {
    let mut kept = Vec::new();
    let mut dropped = 0;
    while output.read_buf(&mut kept).await? > 0 {
        dropped += kept.drain(..kept.len().saturating_sub(OUTPUT_MAX)).len();
        kept.reserve(OUTPUT_MAX);
    }
    let remark =
        if dropped > 0 { format!("[the first {dropped} bytes are left out]\n") } else { String::new() };
    Ok(remark + &String::from_utf8_lossy(&kept))
}
