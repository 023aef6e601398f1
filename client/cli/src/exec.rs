//! `muster exec`.

use std::io::{self, ErrorKind, IsTerminal};
use std::time::Duration;

use muster_client::api::{ExecRequest, ExecTerminal};
use muster_client::{AttachError, Execution};
use muster_core::with_causes;
use tokio::io::{stderr, stdin, stdout};
use tokio::signal::ctrl_c;

use super::completion;
use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::output::note;
use super::terminal::RawModeGuard;

/// The numbers that Linux has for them, whatever this system is.
const SIGINT: u8 = 2;
const SIGPIPE: u8 = 13;
/// The exit code if the executable does not exist.
const NOT_FOUND: u8 = 127;
/// Windows has no signal for a new size.
const SIZE_CHECK_EVERY: Duration = Duration::from_millis(250);

/// Run a command in a new instance of a function, and exit with its exit code
#[derive(clap::Args)]
pub(super) struct Arguments {
    /// Give the command no terminal, even if standard input, output and error are one
    #[arg(long, short = 'T')]
    no_tty: bool,
    /// Use the volumes of this tenant, instead of the app's own
    #[arg(long, value_name = "ID", value_parser = super::tenants::parse)]
    tenant: Option<String>,
    /// The function: NAME, NAME:VERSION or NAME:ALIAS
    #[arg(value_name = "NAME", add = completion::functions())]
    name: String,
    /// The executable and its arguments. For a shell line, use sh -c LINE
    #[arg(value_name = "COMMAND", required = true, trailing_var_arg = true)]
    command: Vec<String>,
}

pub(super) async fn run(
    context: &Context,
    Arguments { no_tty, tenant, name, command }: Arguments,
) -> Result<(), Failure> {
    let doing = format!("run the command in `{name}`");
    let is_interactive =
        !no_tty && io::stdin().is_terminal() && io::stdout().is_terminal() && io::stderr().is_terminal();
    let terminal = is_interactive.then(own_terminal);
    let mut words = name.splitn(2, ':');
    let function = words.next().unwrap_or_default();
    if tenant.is_none() && has_volumes_of_tenants(context, function).await {
        note(&format!(
            "the command gets the own volumes of `{function}`: --tenant selects those of a tenant"
        ));
    }
    let mut request = ExecRequest::default();
    request.command.clone_from(&command);
    request.version = words.next().map(str::to_owned);
    request.terminal.clone_from(&terminal);
    request.tenant = tenant;
    let execution = context.client.exec_with(function, &request).await.changing(&doing)?;
    let raw = is_interactive.then(RawModeGuard::transparent);
    let ended = tokio::select! {
        biased;
        never = forward_sizes(&execution, terminal) => match never {},
        Ok(signal) = forward_signal(&execution) => Ok(128 + signal),
        ended = execution.attach(stdin(), stdout(), stderr()) => ended,
    };
    drop(raw);
    match ended {
        Ok(0) => Ok(()),
        Ok(NOT_FOUND) if command.first().is_some_and(|word| is_assignment(word)) => {
            note(&format!(
                "no shell reads the command; to set a variable, use `muster exec {name} env NAME=VALUE COMMAND`"
            ));
            Err(Failure::Exited(NOT_FOUND))
        }
        Ok(code) => Err(Failure::Exited(code)),
        Err(AttachError::Request(error)) => Err(error).changing(doing),
        // The command was cut short, so this is no success.
        Err(AttachError::Output(error)) if error.kind() == ErrorKind::BrokenPipe => {
            Err(Failure::Exited(128 + SIGPIPE))
        }
        Err(error) => Err(Failure::failed(with_causes(&error))),
    }
}

/// If the function cannot be read, starting the command says why.
async fn has_volumes_of_tenants(context: &Context, name: &str) -> bool {
    let function = context.client.function(name).await;
    // The command's output does not show the function.
    context.client.take_unknown();
    function.is_ok_and(|function| function.tenants.is_some() && !function.spec.volumes.is_empty())
}

fn own_terminal() -> ExecTerminal {
    let mut terminal = ExecTerminal::default();
    (terminal.columns, terminal.rows) =
        terminal_size::terminal_size().map_or((80, 24), |(width, height)| (width.0, height.0));
    terminal.term = std::env::var("TERM").unwrap_or_default();
    terminal
}

async fn forward_sizes(execution: &Execution, mut sent: Option<ExecTerminal>) -> std::convert::Infallible {
    while let Some(known) = &mut sent {
        tokio::time::sleep(SIZE_CHECK_EVERY).await;
        let present = own_terminal();
        if present != *known && execution.resize(present.clone()).await.is_ok() {
            *known = present;
        }
    }
    std::future::pending().await
}

fn is_assignment(word: &str) -> bool {
    word.split_once('=').is_some_and(|(name, _)| {
        !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    })
}

/// Passes the first signal on. The second one kills the command, and is returned.
async fn forward_signal(execution: &Execution) -> io::Result<u8> {
    let first = next_signal().await?;
    note("passing the signal to the command; a second one kills it");
    let passing = async {
        if let Err(error) = execution.signal(first).await {
            note(&format!("warning: the signal may not have arrived: {error}"));
        }
        std::future::pending().await
    };
    let second = tokio::select! {
        second = next_signal() => second?,
        never = passing => never,
    };
    execution.stop().await;
    Ok(second)
}

#[cfg(unix)]
async fn next_signal() -> io::Result<u8> {
    use tokio::signal::unix::{SignalKind, signal};
    const SIGTERM: u8 = 15;
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        _ = terminate.recv() => Ok(SIGTERM),
        interrupted = ctrl_c() => interrupted.map(|()| SIGINT),
    }
}

#[cfg(not(unix))]
async fn next_signal() -> io::Result<u8> {
    ctrl_c().await.map(|()| SIGINT)
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_assignment_begins_with_a_name() {
        for (word, expected) in
            [("A=b", true), ("A_1=", true), ("env", false), ("./a=b", false), ("=b", false)]
        {
            assert_eq!(super::is_assignment(word), expected, "{word}");
        }
    }
}
