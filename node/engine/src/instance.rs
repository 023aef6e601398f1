//! What engines run and report.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use muster_core::authority::ConnectionToken;
use muster_core::functions::{ImageDigest, Spec};
use muster_core::ids::{ClusterId, FunctionName, Generation, InstanceId, NodeId, TenantId};
use muster_core::units::Timestamp;
use muster_hostnet::Reach;

use crate::secrets::SecretValues;

/// An instance to launch. The engine makes no further decisions about it.
#[derive(Clone, Debug)]
pub struct Launch {
    pub cluster: ClusterId,
    pub node: NodeId,
    pub instance: InstanceId,
    pub generation: Generation,
    pub function: FunctionName,
    pub tenant: Option<TenantId>,
    /// The version of `spec`.
    pub version: u64,
    /// When the function was created. It tells apart functions that had the same name.
    pub born: Timestamp,
    pub spec: Arc<Spec>,
    /// The image to run, if the function has one. `None`: the image with the name from `spec` on this host.
    pub image: Option<ImageDigest>,
    /// The instance returns this token to allow the gateway to share its connections.
    pub connection_token: Option<ConnectionToken>,
    /// The secrets that the instance gets as files.
    pub secrets: SecretValues,
    pub secret_env: crate::SecretEnv,
    /// How the instance invokes other functions, if it may.
    pub calls: Option<CallCredentials>,
    /// Whether an admin has chosen the program. Then it may be any file of the host.
    pub by_admin: bool,
    /// The modification time of the files of its package, in seconds.
    pub file_time: u64,
    pub reach: Reach,
    pub volumes: Vec<crate::Mount>,
    /// A tar from [`InstanceFiles::pack`](crate::InstanceFiles::pack), which the adapter unpacks before the program starts.
    pub inherited: Option<std::path::PathBuf>,
}

/// What an instance needs to invoke other functions.
#[derive(Clone, PartialEq, Eq)]
pub struct CallCredentials {
    pub url: String,
    /// A key that is valid while the instance lives.
    pub key: String,
}

impl fmt::Debug for CallCredentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CallCredentials({})", self.url)
    }
}

/// The progress of a download in bytes. Parts of unknown size do not count yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    pub done: u64,
    pub all: u64,
}

impl fmt::Display for Progress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const MB: u64 = 1_000_000;
        match self.all {
            0 => write!(f, "{} MB", self.done / MB),
            all => write!(f, "{} of {} MB", self.done / MB, all.div_ceil(MB)),
        }
    }
}

/// An instance on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalInstance {
    pub instance: InstanceId,
    pub generation: Generation,
    pub function: FunctionName,
    pub state: RunState,
    /// Whether it is paused, by the node or by another program.
    pub paused: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RunState {
    /// Created, not started.
    Starting,
    /// Started. It may not listen yet.
    Running {
        addr: SocketAddr,
    },
    /// It has ended. A later list tells how.
    Ended,
    Exited(Exit),
}

/// How an instance ended, and its last output.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Exit {
    /// The exit code; `None` if a signal ended it.
    pub code: Option<i64>,
    pub signal: Option<i32>,
    /// Whether it was killed because it exceeded its memory limit. The process engine has no such limit.
    pub oom_killed: bool,
    /// The last lines of its output, at most [`LAST_OUTPUT_MAX`] bytes, without control characters.
    pub last_output: String,
}

/// The most bytes of output in an [`Exit`], which becomes part of a replicated failure reason.
pub const LAST_OUTPUT_MAX: usize = 512;

impl Exit {
    /// How it ended, without its output.
    pub fn summary(&self) -> String {
        match (self.oom_killed, self.code, self.signal) {
            (true, _, _) => "ran out of memory and was killed".to_owned(),
            (false, Some(code), _) => format!("exited with code {code}"),
            (false, None, Some(signal)) => format!("killed by signal {signal}"),
            (false, None, None) => "exited".to_owned(),
        }
    }
}

impl fmt::Display for Exit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.summary())?;
        if self.last_output.is_empty() {
            return Ok(());
        }
        write!(f, ": {}", self.last_output.replace('\n', " | "))
    }
}

impl Launch {
    pub(crate) fn is_guarded(&self) -> bool {
        !self.volumes.is_empty() || self.spec.is_guarded()
    }

    /// The variables that the image and [`environment`](Self::environment) override.
    pub(crate) fn default_variables(&self) -> BTreeMap<String, String> {
        muster_image::start::default_variables(self.spec.memory_mb, self.spec.cpu_millis)
    }

    /// The words of a command for an instance that listens at `address`.
    pub(crate) fn expand(&self, command: &[String], address: SocketAddr) -> Vec<String> {
        if self.spec.source.command().is_some() && self.spec.adapted().is_none() {
            muster_image::start::expand(command, address)
        } else {
            command.to_vec()
        }
    }

    /// The words of an image's command, with the value of each variable of `secret_env` in place of `$(NAME)`.
    pub(crate) fn with_secrets(&self, mut words: Vec<String>) -> Vec<String> {
        if self.spec.source.image().is_some() && self.spec.app.stack.is_some() {
            for (name, value) in self.secret_env.reveal() {
                words.iter_mut().for_each(|word| *word = word.replace(&format!("$({name})"), &value));
            }
        }
        words
    }

    /// The environment of the instance, with each engine. The variables that describe the instance replace those of the
    /// spec.
    pub(crate) fn environment(&self, port: u16) -> BTreeMap<String, String> {
        // Programs for Knative and Cloud Run expect these.
        let mut env = BTreeMap::from([
            ("K_SERVICE".to_owned(), self.function.to_string()),
            ("K_CONFIGURATION".to_owned(), self.function.to_string()),
            ("K_REVISION".to_owned(), format!("{}-{:05}", self.function, self.version)),
        ]);
        env.extend(self.spec.env.clone());
        env.extend(crate::adapter::settings(&self.spec));
        // A port that the host has chosen replaces even one that the spec names.
        if port != 0 && (port != self.spec.port || !env.contains_key("PORT")) {
            env.insert("PORT".into(), port.to_string());
        }
        env.insert("MUSTER_INSTANCE".into(), self.instance.to_string());
        env.insert("MUSTER_FUNCTION".into(), self.function.to_string());
        env.insert("MUSTER_VERSION".into(), self.version.to_string());
        if self.tenant.is_some() || self.spec.app.tenants.is_some() {
            let tenant = self.tenant.as_ref().map_or("", TenantId::as_str);
            env.insert("MUSTER_TENANT".into(), tenant.to_owned());
        }
        if let Some(token) = &self.connection_token {
            env.insert("MUSTER_CONNECTION_TOKEN".into(), token.reveal());
        }
        if let Some(CallCredentials { url, key }) = &self.calls {
            env.insert("MUSTER_URL".into(), url.clone());
            env.insert("MUSTER_KEY".into(), key.clone());
        }
        env
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_names_only_a_known_size() {
        for (done, all, text) in [(0, 0, "0 MB"), (0, 1, "0 of 1 MB"), (2_500_000, 7_000_000, "2 of 7 MB")] {
            assert_eq!(Progress { done, all }.to_string(), text);
        }
    }

    #[test]
    fn an_exit_reads_as_a_sentence() {
        let exit = |code, signal, oom_killed, last_output: &str| Exit {
            code,
            signal,
            oom_killed,
            last_output: last_output.into(),
        };
        for (exit, text) in [
            (exit(Some(3), None, false, "no such table"), "exited with code 3: no such table"),
            (exit(Some(0), None, false, ""), "exited with code 0"),
            (exit(None, Some(11), false, "a\nb"), "killed by signal 11: a | b"),
            (exit(None, Some(9), true, ""), "ran out of memory and was killed"),
            (exit(None, None, false, ""), "exited"),
        ] {
            assert_eq!(exit.to_string(), text);
        }
    }
}
