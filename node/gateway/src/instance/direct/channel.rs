//! Sends frames to a handler without waiting for its answers, and hands each answer to its request.

use std::collections::VecDeque;
use std::io;
use std::net::{Shutdown, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::{Buf, Bytes, BytesMut};
use muster_lines::direct::{Opened, Step};
use muster_lines::frame::{ANSWER_PREFIX_BYTES, AnswerPrefix};
use parking_lot::Mutex;
use socket2::SockRef;
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;

use super::{STEP_TIMEOUT, ask};

/// While a serial handler has this many requests, further ones are collected and written together.
const ENOUGH: usize = 4;
/// More than waiting requests need, unless a handler answers without reading them.
const UNSENT_MAX_BYTES: usize = 4 << 20;
const READ_BYTES: usize = 16 * 1024;

pub(crate) struct Channel {
    stream: TcpStream,
    pub(super) adapter: SocketAddr,
    pub(super) opened: Opened,
    is_serial: bool,
    is_retired: AtomicBool,
    state: Mutex<State>,
    /// Notified when the socket did not take all that was written.
    is_full: Notify,
}

#[derive(Default)]
struct State {
    count: u64,
    /// The requests that were sent, and have not [left](Channel::leave).
    present: usize,
    waiting: VecDeque<(u64, oneshot::Sender<Answer>)>,
    unsent: Vec<u8>,
    /// The requests that were added to `unsent` since it was last written.
    collected: usize,
    is_blocked: bool,
    /// Whether the adapter waits for [`Step::Close`].
    owes_close: bool,
}

pub(super) struct Answer {
    pub(super) prefix: AnswerPrefix,
    /// The head and the body.
    pub(super) content: Bytes,
}

impl Channel {
    pub(super) fn start(
        stream: TcpStream,
        adapter: SocketAddr,
        opened: Opened,
        is_serial: bool,
    ) -> Arc<Self> {
        let (is_retired, state, is_full) = Default::default();
        let channel = Arc::new(Channel { stream, adapter, opened, is_serial, is_retired, state, is_full });
        let this = Arc::clone(&channel);
        tokio::spawn(async move {
            let _ended = this.read().await;
            this.close();
            this.state.lock().waiting.clear();
        });
        channel
    }

    pub(super) fn takes_requests(&self) -> bool {
        !self.is_retired.load(Relaxed)
    }

    pub(super) fn has_requests(&self) -> bool {
        self.state.lock().present > 0
    }

    /// Its requests may still be answered.
    pub(super) fn retire(&self) {
        self.is_retired.store(true, Relaxed);
    }

    pub(super) fn close(&self) {
        self.retire();
        let _already_closed = SockRef::from(&self.stream).shutdown(Shutdown::Both);
    }

    /// The adapter has replaced the handler.
    pub(super) fn release(&self) {
        self.retire();
        let mut state = self.state.lock();
        state.owes_close = !self.is_serial;
        self.close_if_done(&mut state);
    }

    /// A request needs nothing more, from the handler or from the adapter.
    pub(super) fn leave(&self) {
        let mut state = self.state.lock();
        state.present -= 1;
        self.close_if_done(&mut state);
    }

    fn close_if_done(&self, state: &mut State) {
        if state.present > 0 || self.takes_requests() {
            return;
        }
        self.close();
        if std::mem::take(&mut state.owes_close)
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let adapter = self.adapter;
            runtime.spawn(async move { drop(timeout(STEP_TIMEOUT, ask(adapter, Step::Close)).await) });
        }
    }

    /// `write` appends the frame for an id. Returns that id, or `None` if nothing was sent. The receiver fails when the connection
    /// ends.
    pub(super) fn send(
        &self,
        write: impl FnOnce(u64, &mut Vec<u8>),
    ) -> Option<(u64, oneshot::Receiver<Answer>)> {
        let mut state = self.state.lock();
        if state.unsent.len() > UNSENT_MAX_BYTES {
            self.retire();
        }
        if !self.takes_requests() {
            return None;
        }
        let id = self.opened.first_id.wrapping_add(state.count);
        let (sender, answer) = oneshot::channel();
        write(id, &mut state.unsent);
        state.waiting.push_back((id, sender));
        state.count += 1;
        state.present += 1;
        state.collected += 1;
        self.write_if_needed(&mut state);
        Some((id, answer))
    }

    fn write_if_needed(&self, state: &mut State) {
        let is_enough = self.is_serial && state.waiting.len() >= state.collected + ENOUGH;
        if state.unsent.is_empty() || is_enough && !state.is_blocked {
            return;
        }
        let written = match self.stream.try_write(&state.unsent) {
            Ok(written) => written,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
            // Answers may still be unread, and reading finds the end too.
            Err(_) => state.unsent.len(),
        };
        state.unsent.drain(..written);
        state.unsent.shrink_to(state.unsent.len().max(4 * READ_BYTES));
        let was_blocked = std::mem::replace(&mut state.is_blocked, !state.unsent.is_empty());
        state.collected = 0;
        if state.is_blocked && !was_blocked {
            self.is_full.notify_one();
        }
    }

    /// Until the connection ends, or the handler breaks the protocol.
    async fn read(&self) -> io::Result<()> {
        let mut input = BytesMut::new();
        let mut interest = Interest::READABLE;
        loop {
            tokio::select! {
                biased;
                ready = self.stream.ready(interest) => drop(ready?),
                () = self.is_full.notified() => {}
            }
            input.reserve(READ_BYTES);
            match self.stream.try_read_buf(&mut input) {
                Ok(0) => return Ok(()),
                Err(error) if error.kind() != io::ErrorKind::WouldBlock => return Err(error),
                _ => {}
            }
            {
                let mut state = self.state.lock();
                state.take_answers(&mut input).ok_or(io::ErrorKind::InvalidData)?;
                self.write_if_needed(&mut state);
                interest = Interest::READABLE;
                if state.is_blocked {
                    interest |= Interest::WRITABLE;
                }
            }
            // A handler that writes without end must not keep the thread.
            tokio::task::coop::consume_budget().await;
        }
    }
}

impl State {
    /// Takes the whole frames from `input`. `None` if one is no answer to a waiting request.
    fn take_answers(&mut self, input: &mut BytesMut) -> Option<()> {
        while let Some(prefix) = input.first_chunk() {
            let prefix = AnswerPrefix::parse(prefix)?;
            let length = prefix.head_bytes + prefix.body_bytes;
            if input.len() < ANSWER_PREFIX_BYTES + length {
                break;
            }
            input.advance(ANSWER_PREFIX_BYTES);
            let content = input.split_to(length).freeze();
            let index = self.waiting.iter().position(|(id, _)| *id == prefix.id)?;
            let _gone = self.waiting.remove(index)?.1.send(Answer { prefix, content });
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;
    use crate::instance::direct::BODY_MAX_BYTES;

    #[tokio::test]
    async fn a_handler_that_does_not_read_gets_a_bounded_number_of_bytes() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let opened = Opened { port: address.port(), first_id: 0, timeout_ms: 1 };
        let channel = Channel::start(TcpStream::connect(address).await.unwrap(), address, opened, true);
        let _handler = listener.accept().await.unwrap();
        let body = vec![b'x'; BODY_MAX_BYTES];
        let send = |_| channel.send(|_, output| output.extend_from_slice(&body));
        let sent = (0..1_000).map_while(send).count();
        assert!((UNSENT_MAX_BYTES / (2 * BODY_MAX_BYTES)..1_000).contains(&sent), "{sent}");
        assert!(!channel.takes_requests());
        assert!(channel.state.lock().unsent.len() < UNSENT_MAX_BYTES + 2 * BODY_MAX_BYTES);
    }
}
