//! `muster completion`: completion of commands, options, and the names of functions and accounts in shells.

use std::ffi::OsStr;
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use clap::{Args, FromArgMatches};
use clap_complete::Shell;
use clap_complete::engine::{ArgValueCompleter, CompletionCandidate};
use clap_complete::env::{CompleteEnv, Shells};
use muster_client::{Client, Error, Options};

use super::context::{GlobalOptions, context};
use super::failure::Failure;

/// The variable with which a shell asks this program for completions.
const VARIABLE: &str = "COMPLETE";
/// How long a shell waits for names. Without them, the other completions still work.
const NAMES_WITHIN: Duration = Duration::from_millis(1500);

/// Print a completion script: `source <(muster completion bash)`
#[derive(clap::Args)]
pub(super) struct Arguments {
    /// The shell
    #[arg(value_enum)]
    shell: Shell,
}

/// If a shell asks for completions, prints them and ends the process.
pub(super) fn complete_if_requested(command: fn() -> clap::Command) {
    CompleteEnv::with_factory(command).var(VARIABLE).complete();
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let called = std::env::args_os().next().unwrap_or_else(|| "muster".into());
    // A program that was not found in PATH is named by its whole path, so that it is found from other folders too.
    let program = match Path::new(&called).components().count() {
        1 => called.into(),
        _ => std::path::absolute(&called)?,
    };
    let shells = Shells::builtins();
    let shell = shells.completer(&arguments.shell.to_string());
    let shell = shell.ok_or_else(|| Failure::failed("there is no completion for this shell"))?;
    // Written to memory first, so that a closed standard output is no error.
    let mut script = Vec::new();
    shell.write_registration(VARIABLE, "muster", "muster", &program.to_string_lossy(), &mut script)?;
    let mut stdout = io::stdout().lock();
    stdout.write_all(&script)?;
    Ok(stdout.flush()?)
}

/// Completes the name of a function.
pub(super) fn functions() -> ArgValueCompleter {
    ArgValueCompleter::new(|current: &OsStr| {
        names(current, async |client| {
            Ok(client.functions().await?.into_iter().map(|function| function.name).collect())
        })
    })
}

/// Completes the name of an account.
pub(super) fn accounts() -> ArgValueCompleter {
    ArgValueCompleter::new(|current: &OsStr| {
        names(current, async |client| {
            Ok(client.accounts().await?.into_iter().map(|account| account.name).collect())
        })
    })
}

/// The names that begin with `current`, from the cluster of the environment or of `muster login`. None if it does not
/// answer.
fn names(
    current: &OsStr,
    list: impl AsyncFnOnce(Client) -> Result<Vec<String>, Error>,
) -> Vec<CompletionCandidate> {
    let current = current.to_string_lossy();
    let listed = || {
        let matches = GlobalOptions::augment_args(clap::Command::new("muster"))
            .try_get_matches_from(["muster"])
            .ok()?;
        let global =
            GlobalOptions { timeout: Some(NAMES_WITHIN), ..GlobalOptions::from_arg_matches(&matches).ok()? };
        let context = context(&global).ok()?;
        let options = Options { wait_and_retry: false, ..context.options };
        let client = Client::with_options(&context.urls, context.key, options).ok()?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
        runtime.block_on(list(client)).ok()
    };
    let names = listed().unwrap_or_default();
    names.into_iter().filter(|name| name.starts_with(&*current)).map(CompletionCandidate::new).collect()
}
