//! How much an HTTP/2 client may send before the bodies of its requests are read.
//!
//! An upload moves at most one window per round trip, so a distant client needs wide windows. The node has to keep that much
//! while a request waits for its function. Windows cannot change once hyper has announced them. So a connection gets wide ones
//! while the listener has room, and its uploads then reserve what they could fill. An idle connection reserves nothing.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use parking_lot::Mutex;

/// For one stream. 2 MiB are 160 Mbit/s at a distance of 100 ms.
const WIDE_BYTES: u32 = 2 << 20;
const NARROW_BYTES: u32 = 128 << 10;
/// The window of a connection is this many times that of a stream, so a few uploads that wait do not stop the others.
const STREAMS_PER_WINDOW: u32 = 8;
/// Such bodies reserve nothing: all streams together fit into the window of a narrow connection.
const SMALL_BYTES: u64 = 8 << 10;

/// What the uploads of one listener's wide connections have reserved.
#[derive(Debug)]
pub(super) struct Budget {
    max_bytes: u64,
    reserved: AtomicU64,
}

/// Of one connection.
#[derive(Debug)]
pub(super) struct Windows {
    /// `None` if they are narrow.
    budget: Option<Arc<Budget>>,
    /// What its uploads could fill, if the connection's window did not limit them.
    wanted: Mutex<u64>,
}

/// Of one upload, until its body has ended.
#[derive(Debug)]
pub(super) struct Reservation(Arc<Windows>, u64);

/// The budget is used up.
#[derive(Debug)]
pub(super) struct NoRoom;

impl Budget {
    pub(super) fn new(max_bytes: u64) -> Arc<Self> {
        Arc::new(Budget { max_bytes, reserved: AtomicU64::new(0) })
    }

    /// The second half is left to the connections that are wide already.
    pub(super) fn windows(self: &Arc<Self>) -> Arc<Windows> {
        let is_wide = self.reserved.load(Relaxed) < self.max_bytes / 2;
        Arc::new(Windows { budget: is_wide.then(|| Arc::clone(self)), wanted: Mutex::new(0) })
    }
}

impl Windows {
    pub(super) fn of_stream(&self) -> u32 {
        if self.budget.is_some() { WIDE_BYTES } else { NARROW_BYTES }
    }

    pub(super) fn of_connection(&self) -> u32 {
        self.of_stream() * STREAMS_PER_WINDOW
    }

    /// `length`: of the request's body, if it is known.
    pub(super) fn reserve(self: &Arc<Self>, length: Option<u64>) -> Result<Option<Reservation>, NoRoom> {
        let bytes = length.unwrap_or(u64::MAX).min(WIDE_BYTES.into());
        let Some(budget) = self.budget.as_ref() else { return Ok(None) };
        if bytes <= SMALL_BYTES {
            return Ok(None);
        }
        let mut wanted = self.wanted.lock();
        let added = self.within_window(*wanted + bytes) - self.within_window(*wanted);
        let add = |reserved: u64| Some(reserved + added).filter(|sum| *sum <= budget.max_bytes);
        budget.reserved.try_update(Relaxed, Relaxed, add).map_err(|_| NoRoom)?;
        *wanted += bytes;
        Ok(Some(Reservation(Arc::clone(self), bytes)))
    }

    fn within_window(&self, bytes: u64) -> u64 {
        bytes.min(self.of_connection().into())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let Reservation(windows, bytes) = self;
        let mut wanted = windows.wanted.lock();
        let freed = windows.within_window(*wanted) - windows.within_window(*wanted - *bytes);
        *wanted -= *bytes;
        windows.budget.as_ref().expect("only wide connections reserve").reserved.fetch_sub(freed, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_reserves_at_most_its_window_and_gives_all_of_it_back() {
        let budget = Budget::new(24 << 20);
        let first = budget.windows();
        let second = budget.windows();
        let streams: Vec<_> = (0..100).map(|_| first.reserve(None).unwrap()).collect();
        assert_eq!(budget.reserved.load(Relaxed), 16 << 20);
        let narrow = budget.windows();
        assert_eq!((narrow.of_stream(), narrow.reserve(None).unwrap().is_none()), (NARROW_BYTES, true));
        let uploads: Vec<_> = (0..100).map_while(|_| second.reserve(Some(1 << 20)).ok()).collect();
        assert!(uploads.len() == 8 && second.reserve(Some(SMALL_BYTES)).is_ok());
        drop((streams, uploads));
        assert_eq!((budget.reserved.load(Relaxed), budget.windows().of_stream()), (0, WIDE_BYTES));
    }
}
