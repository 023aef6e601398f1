//! The requests that a `lines` program has not answered.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use muster_lines::direct::FIRST_ID;
use muster_lines::message::ProgramMessage;
use tokio::sync::oneshot;

use crate::tickets::Tickets;

/// The default of `startup_timeout_ms`.
const LOADING_MAX: Duration = Duration::from_secs(60);

pub(crate) enum Reply {
    Answered(Result<ProgramMessage, String>),
    TimedOut,
    Exited,
}

pub(crate) struct Pending {
    requests: BTreeMap<u64, oneshot::Sender<Reply>>,
    /// Long answers to the [node's own requests](muster_lines::direct), until it asks for them.
    unclaimed: BTreeMap<u64, Reply>,
    /// `None` if the program does not take them.
    pub(crate) tickets: Option<Tickets>,
    started_at: Instant,
    /// `None` until a built-in handler says that it has loaded.
    pub(crate) loaded_at: Option<Instant>,
    pub(crate) has_exited: bool,
    /// Whether a request has timed out.
    pub(crate) hangs: bool,
}

impl Pending {
    pub(crate) fn new(is_loading: bool) -> Self {
        let started_at = Instant::now();
        Pending {
            requests: BTreeMap::new(),
            unclaimed: BTreeMap::new(),
            tickets: None,
            started_at,
            loaded_at: (!is_loading).then_some(started_at),
            has_exited: false,
            hangs: false,
        }
    }

    pub(crate) fn finish_loading(&mut self, takes_tickets: bool) {
        self.loaded_at = Some(Instant::now());
        self.tickets.take_if(|_| !takes_tickets);
    }

    /// Whether loading has taken most of a request's time, and does not seem to hang itself.
    pub(crate) fn was_held_up_by_loading(&self, timeout: Duration) -> bool {
        self.loaded_at.map_or(self.started_at.elapsed() < LOADING_MAX, |at| at.elapsed() < timeout / 2)
    }

    pub(crate) fn add(&mut self, id: u64) -> oneshot::Receiver<Reply> {
        let (sender, receiver) = oneshot::channel();
        let reply = self.unclaimed.remove(&id).or(self.has_exited.then_some(Reply::Exited));
        match reply {
            Some(reply) => drop(sender.send(reply)),
            None => drop(self.requests.insert(id, sender)),
        }
        receiver
    }

    /// Whether the program has started one of the node's own requests. If not, it never will.
    pub(crate) fn has_started(&mut self, id: u64) -> bool {
        let index = id.checked_sub(FIRST_ID);
        self.tickets.as_mut().zip(index).is_none_or(|(tickets, index)| tickets.settle(index))
    }

    pub(crate) fn open_tickets(&mut self) {
        self.unclaimed.clear();
        self.tickets.iter_mut().for_each(Tickets::open);
    }

    pub(crate) fn close_tickets(&mut self) {
        self.tickets.iter_mut().for_each(Tickets::close);
    }

    /// A late answer to a request of the adapter has no waiter and is dropped.
    pub(crate) fn answer(&mut self, id: u64, answer: Result<ProgramMessage, String>) {
        match self.requests.remove(&id) {
            Some(waiter) => drop(waiter.send(Reply::Answered(answer))),
            None if id >= FIRST_ID && self.tickets.is_some() => {
                self.unclaimed.insert(id, Reply::Answered(answer));
            }
            None => {}
        }
    }

    pub(crate) fn abandon(&mut self, id: u64) {
        self.requests.remove(&id);
    }

    pub(crate) fn exit(&mut self) {
        self.has_exited = true;
        self.close_tickets();
        std::mem::take(&mut self.requests).into_values().for_each(|waiter| drop(waiter.send(Reply::Exited)));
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
