//! Counts the requests that a handler has started from the [node's own connection](muster_lines::direct), and can stop it.
//!
//! The counter is an eventfd. A write adds to it, and fails if the sum would not fit. So while it is full, there are no tickets.

use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::process::Command;

use nix::sys::eventfd::{EfdFlags, EventFd};

const FULL: u64 = u64::MAX - 1;

pub(crate) struct Tickets {
    counter: EventFd,
    /// Those that were read from the counter.
    taken: u64,
    is_open: bool,
}

impl Tickets {
    /// They are closed at first. Also returns the descriptor that the program must inherit. The variable has its inode too, because
    /// a wrapper may close it.
    pub(crate) fn offer(command: &mut Command) -> io::Result<(Tickets, OwnedFd)> {
        let counter = EventFd::from_flags(EfdFlags::EFD_NONBLOCK | EfdFlags::EFD_CLOEXEC)?;
        counter.write(FULL)?;
        let theirs = counter.as_fd().try_clone_to_owned()?;
        let inode = nix::sys::stat::fstat(&theirs)?.st_ino;
        command.env("MUSTER_TICKETS", format!("{} {inode}", theirs.as_raw_fd()));
        Ok((Tickets { counter, taken: 0, is_open: false }, theirs))
    }

    /// Returns the index of the next ticket.
    pub(crate) fn open(&mut self) -> u64 {
        self.close();
        let _full = self.counter.read();
        self.is_open = true;
        self.taken
    }

    pub(crate) fn close(&mut self) {
        // Filling it fails if the handler has taken another ticket in between.
        while self.is_open {
            self.collect();
            self.is_open = self.counter.write(FULL).is_err();
        }
    }

    /// Whether the ticket with this index is taken. If not, it never will be.
    pub(crate) fn settle(&mut self, index: u64) -> bool {
        if self.is_open {
            self.collect();
        }
        if index >= self.taken {
            self.close();
        }
        index < self.taken
    }

    fn collect(&mut self) {
        // Reading resets it, and fails if it is zero.
        self.taken = self.taken.saturating_add(self.counter.read().unwrap_or(0));
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::Write;

    use super::*;

    #[test]
    fn exactly_the_tickets_that_were_taken_count_however_closing_races() {
        let (mut tickets, theirs) = Tickets::offer(&mut Command::new("true")).unwrap();
        let theirs = File::from(theirs);
        let take = || (&theirs).write(&1_u64.to_ne_bytes()).is_ok();
        assert!(!take() && !tickets.settle(0));
        for round in 0..200 {
            let first = tickets.open();
            assert!(take() && tickets.settle(first) && take(), "one that was taken leaves them open");
            let taken = std::thread::scope(|scope| {
                let handler = scope.spawn(|| first + 2 + (0..10_000).take_while(|_| take()).count() as u64);
                (0..round).for_each(|_| std::thread::yield_now());
                tickets.close();
                handler.join().unwrap()
            });
            assert!(tickets.settle(taken - 1) && !tickets.settle(taken) && !take(), "{taken}");
        }
    }
}
