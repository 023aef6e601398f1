//! Runs a health check with the variables and the directory of its instance.

use std::ffi::OsString;
use std::fmt;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tokio::io::AsyncReadExt;
use tokio::net::unix::pipe;
use tokio::time::timeout;

use crate::health::{CHECK_LIMIT, Health, OUTPUT_MAX_BYTES};

/// As in a shell.
const NOT_FOUND: i64 = 127;

pub(super) struct Surroundings {
    variables: Vec<(OsString, OsString)>,
    directory: PathBuf,
}

/// Kills the processes of a check when it is dropped.
struct Group(Pid);

impl Drop for Group {
    fn drop(&mut self) {
        let _has_ended = killpg(self.0, Signal::SIGKILL);
    }
}

impl Surroundings {
    pub(super) fn of(program: &Command) -> Self {
        let variables =
            program.get_envs().filter_map(|(name, value)| Some((name.to_owned(), value?.to_owned())));
        Surroundings {
            variables: variables.collect(),
            directory: program.get_current_dir().map(Into::into).unwrap_or_default(),
        }
    }

    pub(super) async fn check(&self, words: &[String]) -> Health {
        self.run(words)
            .await
            .unwrap_or_else(|error| Health::of(Some(NOT_FOUND), error.to_string().as_bytes()))
    }

    async fn run(&self, words: &[String]) -> std::io::Result<Health> {
        let (reader, writer) = std::io::pipe()?;
        let mut child = tokio::process::Command::new(&words[0])
            .args(&words[1..])
            .env_clear()
            .envs(self.variables.iter().cloned())
            .current_dir(&self.directory)
            .stdin(Stdio::null())
            .stdout(writer.try_clone()?)
            .stderr(writer)
            .process_group(0)
            .spawn()?;
        let group = child.id().map(|id| Group(Pid::from_raw(id.cast_signed())));
        let status = timeout(CHECK_LIMIT, child.wait()).await;
        drop(group);
        let mut output = Vec::new();
        let mut reader = pipe::Receiver::from_owned_fd(reader.into())?.take(OUTPUT_MAX_BYTES);
        let _has_left_its_group = timeout(CHECK_LIMIT / 10, reader.read_to_end(&mut output)).await;
        Ok(Health::of(status.ok().transpose()?.and_then(|status| status.code()).map(i64::from), &output))
    }
}

/// Without the variables, some of which are secret.
impl fmt::Debug for Surroundings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Surroundings").field("directory", &self.directory).finish_non_exhaustive()
    }
}
