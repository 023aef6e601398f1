//! The buffers between a command and its client. Output is kept until the client confirms it, and full buffers block the writer.

use std::io::Write;
use std::time::Duration;

use muster_api::{ExecChunk, ExecInput, ExecOutput};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Together half a mebibyte, which counts towards the instance's memory.
const CHUNKS_MAX: usize = 16;
const CHUNK_BYTES: usize = 32 * 1024;
/// How long an exchange waits for output, or for room for its input.
const POLL: Duration = Duration::from_secs(1);
/// A daemon that the command has left may hold a pipe open for ever.
const SILENCE_AFTER_END: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Streams(watch::Sender<State>);

#[derive(Default)]
struct State {
    /// Accepted, and not written yet.
    stdin: Vec<u8>,
    /// With the chunks that are not confirmed.
    output: ExecOutput,
    confirmed: u64,
    has_ended: bool,
    withholds_result: bool,
}

impl Streams {
    pub(super) async fn exchange(&self, input: ExecInput) -> ExecOutput {
        let writes = !input.stdin.is_empty();
        let reads = input.output_from.is_some();
        self.0.send_modify(|state| state.confirm(input.output_from.unwrap_or(0)));
        if writes {
            let _still_full = timeout(POLL, self.until(|state| state.stdin.is_empty())).await;
        }
        self.0.send_modify(|state| state.accept(input));
        if reads && !writes {
            let has_news =
                |state: &State| !state.output.chunks.is_empty() || state.output.exit_code.is_some();
            let _still_silent = timeout(POLL, self.until(has_news)).await;
        }
        let state = self.0.borrow();
        let mut output = state.output.clone();
        if !reads {
            output.chunks = Vec::new();
            output.exit_code = None;
        }
        output.next_output = state.confirmed + output.chunks.len() as u64;
        output
    }

    /// Writes the input to the command, until one of them ends.
    pub(super) async fn feed(&self, mut stdin: impl AsyncWrite + Unpin) {
        let feeding = async {
            loop {
                self.until(|state| !state.stdin.is_empty() || state.output.stdin_closed).await;
                let mut bytes = Vec::new();
                self.0.send_modify(|state| bytes = std::mem::take(&mut state.stdin));
                if bytes.is_empty() || stdin.write_all(&bytes).await.is_err() {
                    break;
                }
            }
        };
        tokio::select! {
            () = feeding => {}
            () = self.until(|state| state.has_ended) => {}
        }
        self.0.send_modify(|state| state.output.stdin_closed = true);
    }

    /// Reads one stream of the command to its end.
    pub(super) async fn collect(&self, mut pipe: impl AsyncRead + Unpin, is_stderr: bool, is_logged: bool) {
        let mut buffer = vec![0; CHUNK_BYTES];
        loop {
            // The log gets all, even while the node is away.
            if is_logged {
                self.0.send_modify(|state| state.forget_all_but(CHUNKS_MAX / 2));
            }
            self.until(|state| state.output.chunks.len() < CHUNKS_MAX).await;
            let abandoned = async {
                self.until(|state| state.has_ended).await;
                sleep(SILENCE_AFTER_END).await;
            };
            let count = tokio::select! {
                biased;
                read = pipe.read(&mut buffer) => read.unwrap_or(0),
                () = abandoned => 0,
            };
            if count == 0 {
                return;
            }
            let data = buffer[..count].to_vec();
            self.0.send_modify(|state| state.output.chunks.push(ExecChunk::new(is_stderr, data.clone())));
            if is_logged {
                // The log blocks while the node is frozen, which must not keep the lease from expiring.
                let _not_logged = tokio::task::spawn_blocking(move || {
                    if is_stderr {
                        std::io::stderr().write_all(&data)
                    } else {
                        std::io::stdout().write_all(&data).and_then(|()| std::io::stdout().flush())
                    }
                })
                .await;
            }
        }
    }

    pub(super) fn command_ended(&self) {
        self.0.send_modify(|state| state.has_ended = true);
    }

    pub(super) fn withhold_result(&self) {
        self.0.send_modify(|state| state.withholds_result = true);
    }

    /// After all output was collected.
    pub(super) fn finish(&self, code: u8) {
        self.0.send_modify(|state| state.output.exit_code = (!state.withholds_result).then_some(code));
    }

    async fn until(&self, holds: impl FnMut(&State) -> bool) {
        drop(self.0.subscribe().wait_for(holds).await);
    }
}

impl State {
    fn forget_all_but(&mut self, chunks: usize) {
        self.confirm(self.confirmed + self.output.chunks.len().saturating_sub(chunks) as u64);
    }

    fn confirm(&mut self, received: u64) {
        let new = usize::try_from(received.saturating_sub(self.confirmed)).unwrap_or(usize::MAX);
        let new = new.min(self.output.chunks.len());
        self.output.chunks.drain(..new);
        self.confirmed += new as u64;
    }

    fn accept(&mut self, input: ExecInput) {
        let has_room = self.stdin.is_empty() || input.stdin.is_empty();
        if has_room && !self.output.stdin_closed && input.stdin_offset == self.output.stdin_offset {
            self.output.stdin_offset += input.stdin.len() as u64;
            self.output.stdin_closed = input.close_stdin;
            self.stdin.extend(input.stdin);
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn input_is_accepted_once_in_order_and_only_into_an_empty_buffer() {
        let mut state = State::default();
        let mut written = Vec::new();
        for (offset, text, is_read) in
            [(0, "ab", false), (2, "no", true), (0, "ab", true), (9, "no", true), (2, "c", true)]
        {
            let input = ExecInput { stdin_offset: offset, stdin: text.into(), ..ExecInput::default() };
            state.accept(input);
            if is_read {
                written.append(&mut state.stdin);
            }
        }
        assert_eq!(written, b"abc");
    }

    #[tokio::test]
    async fn output_is_bounded_and_kept_until_it_is_confirmed() {
        let streams = Streams::default();
        assert_eq!(streams.collect(tokio::io::repeat(1), false, false).now_or_never(), None);
        for (from, left) in [(0, CHUNKS_MAX), (0, CHUNKS_MAX), (3, CHUNKS_MAX - 3), (3, CHUNKS_MAX - 3)] {
            let input = ExecInput { output_from: Some(from), ..ExecInput::default() };
            assert_eq!(streams.exchange(input).await.chunks.len(), left);
        }
    }
}
