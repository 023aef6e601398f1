//! Notices that a reply has only paused. PostgreSQL sends notices and rows while a statement still runs, and ends each reply with
//! `ReadyForQuery`. In other protocols, and with TLS, nothing is noticed.

/// `ReadyForQuery`, with its status.
const END_BYTES: usize = 6;

#[derive(Default)]
pub(super) struct Reply {
    tail: [u8; END_BYTES],
    /// Whether the server has ever ended a reply in this way.
    marks_ends: bool,
    pub(super) is_unfinished: bool,
}

impl Reply {
    pub(super) fn request(&mut self) {
        self.is_unfinished = self.marks_ends;
    }

    /// Takes the next bytes from the server.
    pub(super) fn observe(&mut self, bytes: &[u8]) {
        let new = bytes.len().min(END_BYTES);
        self.tail.rotate_left(new);
        self.tail[END_BYTES - new..].copy_from_slice(&bytes[bytes.len() - new..]);
        if matches!(self.tail, [b'Z', 0, 0, 0, 5, _]) {
            self.marks_ends = true;
            self.is_unfinished = false;
        }
    }
}
