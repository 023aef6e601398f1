//! The requests that a `lines` program has not answered to their end.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use muster_lines::direct::FIRST_ID;
use muster_lines::message::ProgramMessage;
use tokio::sync::mpsc;

use crate::tickets::Tickets;

/// The default of `startup_timeout_ms`.
const LOADING_MAX: Duration = Duration::from_secs(60);
/// More lines than can wait for one request if the program waits for `next`.
const UNREAD_MAX: usize = 4;

/// A line of the program about one request.
pub(crate) struct Answer {
    pub(crate) has_more: bool,
    /// Or why the line is invalid.
    pub(crate) message: Result<Box<ProgramMessage>, String>,
}

/// Closed after the last line, or when the program has exited.
pub(crate) type Answers = mpsc::Receiver<Answer>;

pub(crate) struct Pending {
    /// Weak, because the program's stdin is closed when the last sender is gone.
    input: mpsc::WeakUnboundedSender<Vec<u8>>,
    requests: BTreeMap<u64, mpsc::Sender<Answer>>,
    /// Answers to the [node's own requests](muster_lines::direct), until it asks for them.
    unclaimed: BTreeMap<u64, Answers>,
    /// `None` if the program does not take them.
    pub(crate) tickets: Option<Tickets>,
    /// Set until a built-in handler says that it has loaded.
    pub(crate) loading_since: Option<Instant>,
    pub(crate) has_exited: bool,
    pub(crate) is_retired: bool,
    /// Whether a request has timed out.
    pub(crate) hangs: bool,
}

impl Pending {
    pub(crate) fn new(input: mpsc::WeakUnboundedSender<Vec<u8>>, is_loading: bool) -> Self {
        Pending {
            input,
            requests: BTreeMap::new(),
            unclaimed: BTreeMap::new(),
            tickets: None,
            loading_since: is_loading.then(Instant::now),
            has_exited: false,
            is_retired: false,
            hangs: false,
        }
    }

    pub(crate) fn finish_loading(&mut self, takes_tickets: bool) {
        self.loading_since = None;
        self.tickets.take_if(|_| !takes_tickets);
    }

    pub(crate) fn hangs_while_loading(&self) -> bool {
        self.loading_since.is_some_and(|since| since.elapsed() >= LOADING_MAX)
    }

    /// Queues a line for the program. If that has ended, its requests learn so from their [`Answers`].
    pub(crate) fn write(&self, line: Vec<u8>) {
        if let Some(input) = self.input.upgrade() {
            let _ended = input.send(line);
        }
    }

    /// Asks for the next piece of an answer, or for its end.
    pub(crate) fn ask(&self, id: u64, next: bool) {
        self.write(format!("{{\"id\":{id},\"next\":{next}}}\n").into_bytes());
    }

    pub(crate) fn add(&mut self, id: u64) -> Answers {
        if let Some(answers) = self.unclaimed.remove(&id) {
            return answers;
        }
        let (sender, answers) = mpsc::channel(UNREAD_MAX);
        if !self.has_exited {
            self.requests.insert(id, sender);
        }
        answers
    }

    /// Whether the program has started one of the node's own requests. If not, it never will.
    pub(crate) fn has_started(&mut self, id: u64) -> bool {
        let index = id.checked_sub(FIRST_ID);
        self.tickets.as_mut().zip(index).is_none_or(|(tickets, index)| tickets.settle(index))
    }

    /// Returns the id of the node's next request.
    pub(crate) fn open_tickets(&mut self) -> u64 {
        self.unclaimed.retain(|id, _| self.requests.contains_key(id));
        FIRST_ID.saturating_add(self.tickets.as_mut().map_or(0, Tickets::open))
    }

    pub(crate) fn close_tickets(&mut self) {
        self.tickets.iter_mut().for_each(Tickets::close);
    }

    /// Returns whether it begins a stream that the node has yet to ask for. A line about an ended request is dropped.
    pub(crate) fn answer(&mut self, id: u64, mut answer: Answer) -> bool {
        let is_unclaimed = id >= FIRST_ID && self.tickets.is_some() && !self.requests.contains_key(&id);
        if is_unclaimed {
            let answers = self.add(id);
            self.unclaimed.insert(id, answers);
        }
        let Some(waiter) = self.requests.get(&id) else { return false };
        // The error takes the last place, so no line is lost unnoticed.
        if waiter.capacity() <= 1 {
            answer.message = Err("the program has not waited for `next`".to_owned());
        }
        let has_more = answer.has_more;
        drop(waiter.try_send(answer));
        if !has_more {
            self.requests.remove(&id);
        }
        is_unclaimed && has_more
    }

    /// Stops a stream unless the node has asked for it. If it asks later, it gets a failure.
    pub(crate) fn stop_unclaimed(&mut self, id: u64) {
        if let Some(answers) = self.unclaimed.get_mut(&id) {
            *answers = mpsc::channel(1).1;
            self.ask(id, false);
        }
    }

    pub(crate) fn takes_requests(&self) -> bool {
        !self.has_exited && !self.is_retired
    }

    /// Promises the program that it gets no further request.
    pub(crate) fn retire(&mut self) {
        self.is_retired = true;
        self.close_tickets();
        self.write(b"{\"retired\":true}\n".to_vec());
    }

    pub(crate) fn exit(&mut self) {
        self.has_exited = true;
        self.close_tickets();
        self.requests.clear();
    }
}
