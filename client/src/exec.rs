//! Commands that run in an instance of their own.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use http::Method;
use muster_api::{EXEC_STDIN_MAX, ExecInput, ExecOutput, ExecRequest, ExecStarted, ExecTerminal};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use crate::client::{admin, json, route};
use crate::transport::{Call, RetryRule};
use crate::{Client, Error};

/// Keeps a command alive while the reader of its output is slow.
const HEARTBEAT_EVERY: Duration = Duration::from_secs(2);
/// The node gives up earlier, after the function's start-up timeout.
const START_LIMIT: Duration = Duration::from_secs(3700);
/// An instance that is not told to stop ends by itself soon.
const STOP_LIMIT: Duration = Duration::from_secs(3);

/// A running command. It is killed after 15 seconds in which nobody is [attached](Self::attach).
#[derive(Debug)]
pub struct Execution {
    client: Client,
    path: String,
    pub started: ExecStarted,
}

/// Why the exit code of a command is unknown.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AttachError {
    #[error(transparent)]
    Request(#[from] Error),
    #[error("cannot read the input")]
    Input(#[source] io::Error),
    #[error("cannot write the output")]
    Output(#[source] io::Error),
}

impl Client {
    /// Starts a command in a new instance of `function`, which is `NAME`, `NAME:VERSION` or `NAME:ALIAS`.
    pub async fn exec(&self, function: &str, command: &[impl AsRef<str>]) -> Result<Execution, Error> {
        self.exec_in(function, command, None).await
    }

    /// As [`exec`](Self::exec), perhaps in a terminal.
    pub async fn exec_in(
        &self,
        function: &str,
        command: &[impl AsRef<str>],
        terminal: Option<ExecTerminal>,
    ) -> Result<Execution, Error> {
        let (name, version) =
            function.split_once(':').map_or((function, None), |(name, of)| (name, Some(of)));
        let mut request = ExecRequest::default();
        request.command = command.iter().map(|word| word.as_ref().to_owned()).collect();
        request.version = version.map(str::to_owned);
        request.terminal = terminal;
        self.exec_with(name, &request).await
    }

    /// As [`exec`](Self::exec), with all options, such as a tenant.
    pub async fn exec_with(&self, name: &str, request: &ExecRequest) -> Result<Execution, Error> {
        let path = route(&["v1", "functions", name, "exec"], &[])?;
        let call = admin(&self.transport, Method::POST, path, json(request)?, RetryRule::IfNotStarted);
        let call = Call { limit: None, ..call };
        let response = tokio::time::timeout(START_LIMIT, self.transport.send(&call)).await;
        let late = |_| Error::Timeout { node: self.transport.current().to_owned(), source: None };
        let started: ExecStarted = response.map_err(late)??.json()?;
        let path = route(&["v1", "functions", name, "exec", &started.instance], &[])?;
        Ok(Execution { client: self.clone(), path, started })
    }
}

impl Execution {
    /// Copies input and output until the command ends, stops its instance, and returns the exit code. If a node fails, it
    /// continues through another one. Call it once.
    pub async fn attach(
        &self,
        stdin: impl AsyncRead + Unpin,
        mut stdout: impl AsyncWrite + Unpin,
        mut stderr: impl AsyncWrite + Unpin,
    ) -> Result<u8, AttachError> {
        let result = tokio::select! {
            result = self.read(&mut stdout, &mut stderr) => result,
            Err(error) = self.write(stdin) => Err(error),
            never = self.keep_alive() => match never {},
        };
        self.stop().await;
        result
    }

    /// Sends the Linux signal with this number to the command and its children.
    pub async fn signal(&self, number: u8) -> Result<(), Error> {
        self.exchange(|input| input.signal = Some(number)).await.map(drop)
    }

    /// Gives the command's terminal another size.
    pub async fn resize(&self, terminal: ExecTerminal) -> Result<(), Error> {
        self.exchange(|input| input.terminal = Some(terminal)).await.map(drop)
    }

    /// Kills the command and ends its instance without the delay that dropping this would have.
    pub async fn stop(&self) {
        let _ends_by_itself =
            tokio::time::timeout(STOP_LIMIT, self.exchange(|input| input.stop = true)).await;
    }

    async fn read(
        &self,
        stdout: &mut (impl AsyncWrite + Unpin),
        stderr: &mut (impl AsyncWrite + Unpin),
    ) -> Result<u8, AttachError> {
        let mut received = 0;
        loop {
            let output = self.exchange(|input| input.output_from = Some(received)).await?;
            received = output.next_output;
            for chunk in output.chunks {
                let shown = if chunk.stderr {
                    show(stderr, &chunk.data).await
                } else {
                    show(stdout, &chunk.data).await
                };
                shown.map_err(AttachError::Output)?;
            }
            if let Some(code) = output.exit_code {
                return Ok(code);
            }
        }
    }

    async fn write(&self, mut stdin: impl AsyncRead + Unpin) -> Result<(), AttachError> {
        let mut buffer = vec![0; EXEC_STDIN_MAX];
        let mut sent = 0;
        loop {
            let count = stdin.read(&mut buffer).await.map_err(AttachError::Input)?;
            let offset = sent;
            while sent == offset {
                let fill = |input: &mut ExecInput| {
                    input.stdin = buffer[..count].to_vec();
                    input.stdin_offset = offset;
                    input.close_stdin = count == 0;
                };
                let output = self.exchange(fill).await?;
                if output.stdin_closed {
                    return Ok(());
                }
                sent = output.stdin_offset;
            }
        }
    }

    async fn keep_alive(&self) -> Infallible {
        loop {
            tokio::time::sleep(HEARTBEAT_EVERY).await;
            let _reported_by_the_next_read = self.exchange(|_| ()).await;
        }
    }

    async fn exchange(&self, fill: impl FnOnce(&mut ExecInput)) -> Result<ExecOutput, Error> {
        let mut input = ExecInput::default();
        fill(&mut input);
        self.client.call(Method::POST, self.path.clone(), json(&input)?, RetryRule::Harmless).await?.json()
    }
}

async fn show(to: &mut (impl AsyncWrite + Unpin), data: &[u8]) -> io::Result<()> {
    to.write_all(data).await?;
    to.flush().await
}
