//! The requests that a `lines` program has not answered, and which of them it has not started.
//!
//! A request that is sent behind others comes with a *ticket* in a pipe that both sides can read. A built-in handler takes one before
//! it starts such a request, and skips the request if there is none. So the adapter can take requests back at any time, by
//! reading the remaining tickets itself, even if the handler is blocked or dead.

use std::collections::BTreeMap;
use std::io::{self, PipeReader, PipeWriter, Read, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::process::Command;
use std::time::{Duration, Instant};

use muster_api::ahead::WAITING_MAX;
use tokio::sync::oneshot;

use crate::message::ProgramMessage;
use crate::process::set_nonblocking;

/// A ticket is the id of its request.
const TICKET_BYTES: usize = size_of::<u64>();
/// The default of `startup_timeout_ms`.
const LOADING_MAX: Duration = Duration::from_secs(60);

pub(crate) enum Reply {
    Answered(Result<ProgramMessage, String>),
    TimedOut,
    Exited,
    Returned,
}

/// A reply, and how long the program has worked on its request if it is serial.
pub(crate) type Timed = (Reply, Duration);

pub(crate) struct Pending {
    requests: BTreeMap<u64, (oneshot::Sender<Timed>, Instant)>,
    tickets: Option<(PipeReader, PipeWriter)>,
    /// Whether the program has said that it takes tickets.
    is_serial: bool,
    /// The last request that was taken back, until the program has passed it. It must find no ticket for that one.
    returned: Option<u64>,
    answered_at: Instant,
    started_at: Instant,
    /// `None` until a built-in handler says that it has loaded.
    pub(crate) loaded_at: Option<Instant>,
    pub(crate) has_exited: bool,
}

impl Pending {
    pub(crate) fn new(is_loading: bool) -> Self {
        let (requests, answered_at) = (BTreeMap::new(), Instant::now());
        Pending {
            requests,
            tickets: None,
            is_serial: false,
            returned: None,
            answered_at,
            started_at: answered_at,
            loaded_at: (!is_loading).then_some(answered_at),
            has_exited: false,
        }
    }

    /// Returns the descriptor that the program must inherit. The variable also has the pipe's inode, because a wrapper may close it.
    pub(crate) fn offer_tickets(&mut self, command: &mut Command) -> io::Result<OwnedFd> {
        let (reader, writer) = io::pipe()?;
        set_nonblocking(&reader)?;
        set_nonblocking(&writer)?;
        let theirs = OwnedFd::from(reader.try_clone()?);
        let inode = nix::sys::stat::fstat(&theirs)?.st_ino;
        command.env("MUSTER_TICKETS", format!("{} {inode}", theirs.as_raw_fd()));
        self.tickets = Some((reader, writer));
        Ok(theirs)
    }

    pub(crate) fn finish_loading(&mut self, takes_tickets: bool) {
        self.loaded_at = Some(Instant::now());
        self.is_serial |= takes_tickets && self.tickets.is_some();
    }

    /// Whether loading has taken most of a request's time, and does not seem to hang itself.
    pub(crate) fn was_held_up_by_loading(&self, timeout: Duration) -> bool {
        self.loaded_at.map_or(self.started_at.elapsed() < LOADING_MAX, |at| at.elapsed() < timeout / 2)
    }

    pub(crate) fn is_serial(&self) -> bool {
        self.is_serial
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Returns whether a request can wait behind the others.
    pub(crate) fn issue_ticket(&mut self, id: u64) -> bool {
        self.is_serial
            && self.returned.is_none()
            && self.requests.len() <= WAITING_MAX as usize
            && self.tickets.as_mut().is_some_and(|(_, writer)| writer.write_all(&id.to_ne_bytes()).is_ok())
    }

    pub(crate) fn add(&mut self, id: u64) -> oneshot::Receiver<Timed> {
        let (sender, receiver) = oneshot::channel();
        self.requests.insert(id, (sender, Instant::now()));
        receiver
    }

    /// A late answer has no waiter and is dropped.
    pub(crate) fn answer(&mut self, id: u64, answer: Result<ProgramMessage, String>) {
        self.returned = self.returned.filter(|returned| *returned > id);
        self.reply(id, Reply::Answered(answer));
        self.answered_at = Instant::now();
    }

    /// Returns all requests that the program has not started.
    pub(crate) fn take_back(&mut self) {
        // With a single read, so that the program cannot take a ticket in between.
        let mut tickets = [0; TICKET_BYTES * (WAITING_MAX as usize + 1)];
        let Some(Ok(length)) = self.tickets.as_mut().map(|(reader, _)| reader.read(&mut tickets)) else {
            return;
        };
        for ticket in tickets[..length].as_chunks().0 {
            let id = u64::from_ne_bytes(*ticket);
            self.returned = Some(id);
            self.reply(id, Reply::Returned);
        }
    }

    /// The program has not even read the lines before this request, so none may wait behind it.
    pub(crate) fn fall_behind(&mut self, id: u64) {
        self.take_back();
        self.returned = Some(id);
    }

    /// Nobody waits for the request any more, so it must not start later.
    pub(crate) fn abandon(&mut self, id: u64) {
        if self.requests.remove(&id).is_some() {
            self.take_back();
        }
    }

    pub(crate) fn exit(&mut self) {
        self.has_exited = true;
        self.take_back();
        while let Some(id) = self.requests.keys().next().copied() {
            self.reply(id, Reply::Exited);
        }
    }

    fn reply(&mut self, id: u64, reply: Reply) {
        if let Some((waiter, sent_at)) = self.requests.remove(&id) {
            let _gone = waiter.send((reply, sent_at.max(self.answered_at).elapsed()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loading_excuses_a_timeout_unless_it_hangs_or_ended_early() {
        let ago = |seconds: u64| Instant::now() - Duration::from_secs(seconds);
        for (started_s, loaded_s, is_excused) in
            [(30, None, true), (60, None, false), (30, Some(1), true), (30, Some(15), false)]
        {
            let mut pending = Pending::new(true);
            pending.started_at = ago(started_s);
            pending.loaded_at = loaded_s.map(ago);
            let was_held_up = pending.was_held_up_by_loading(Duration::from_secs(30));
            assert_eq!(was_held_up, is_excused, "started {started_s} s ago, loaded {loaded_s:?} s ago");
        }
    }
}
