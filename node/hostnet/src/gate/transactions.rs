//! Notices whether a database has a transaction open, so that its client is not frozen while it holds locks.
//!
//! PostgreSQL ends each response with `ReadyForQuery`, and MySQL with an OK or EOF packet. Both say whether a transaction is
//! open. So the last bytes from the server suffice. In other protocols, and with TLS, nothing is noticed.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// The longest of these endings: an OK packet with its header.
const TAIL_BYTES: usize = 11;
/// `SERVER_STATUS_IN_TRANS`.
const IN_TRANSACTION: u8 = 1;

/// Counts the connections of one relay that are in a transaction.
#[derive(Clone, Debug, Default)]
pub(super) struct Transactions(Arc<AtomicUsize>);

/// One of these connections.
pub(super) struct Session {
    all: Transactions,
    /// Known from the server's first bytes.
    is_mysql: Option<bool>,
    tail: [u8; TAIL_BYTES],
    is_open: bool,
}

impl Transactions {
    pub(super) fn any(&self) -> bool {
        self.0.load(Relaxed) > 0
    }

    pub(super) fn session(&self) -> Session {
        Session { all: self.clone(), is_mysql: None, tail: [0; TAIL_BYTES], is_open: false }
    }
}

impl Session {
    /// Takes the next bytes from the server.
    pub(super) fn observe(&mut self, bytes: &[u8]) {
        // Packet 0, with version 10 of the protocol.
        let is_mysql = *self.is_mysql.get_or_insert(matches!(bytes, [_, 0, 0, 0, 10, ..]));
        let new = bytes.len().min(TAIL_BYTES);
        self.tail.rotate_left(new);
        self.tail[TAIL_BYTES - new..].copy_from_slice(&bytes[bytes.len() - new..]);
        match (is_mysql, bytes, self.tail) {
            (false, _, [.., b'Z', 0, 0, 0, 5, status]) => self.set(matches!(status, b'T' | b'E')),
            (true, _, [7, 0, 0, _, 0 | 0xfe, _, _, status, _, _, _] | [.., 5, 0, 0, _, 0xfe, _, _, status, _])
            // The OK of an UPDATE ends with a text. A packet of 12 bytes describes a prepared statement.
            | (true, &[13..=255, 0, 0, 1, 0, 0..=250, 0..=250, status, ..], _) => self.set(status & IN_TRANSACTION != 0),
            _ => {}
        }
    }

    fn set(&mut self, is_open: bool) {
        match (std::mem::replace(&mut self.is_open, is_open), is_open) {
            (false, true) => _ = self.all.0.fetch_add(1, Relaxed),
            (true, false) => _ = self.all.0.fetch_sub(1, Relaxed),
            _ => {}
        }
    }
}

impl Drop for Session {
    fn drop(&mut self) {
        self.set(false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_lasts_until_the_server_or_the_connection_ends_it() {
        let postgres: &[(&[u8], bool)] = &[
            (b"R\0\0\0\x08\0\0\0\0Z\0\0\0\x05I", false),
            (b"C\0\0\0\x0aBEGIN\0Z\0\0", false),
            (b"\0\x05T", true),
            (b"a part of a row", true),
            (b"C\0\0\0\x0bCOMMIT\0Z\0\0\0\x05I", false),
            (b"Z\0\0\0\x05E", true),
        ];
        let mysql: &[(&[u8], bool)] = &[
            (b"\x4a\0\0\0\x0a8.4.0\0", false),
            (b"\x07\0\0\x01\0\0\0\x03\0\0\0", true),
            (b"rows\x05\0\0\x05\xfe\0\0\x02\0", false),
            (b"\x17\0\0\x01\0\x01\0\x01\0\0\0\x0fRows matched: 1", true),
            (b"\x07\0\0\x01\0\0\0\x02\0\0\0", false),
        ];
        let other: &[(&[u8], bool)] = &[(b"+OK\r\n", false), (b"\x07\0\0\x01\0\0\0\x03\0\0\0", false)];
        for responses in [postgres, mysql, other] {
            let all = Transactions::default();
            let mut session = all.session();
            for (bytes, is_open) in responses {
                session.observe(bytes);
                assert_eq!(all.any(), *is_open, "{}", bytes.escape_ascii());
            }
            drop(session);
            assert!(!all.any());
        }
    }
}
