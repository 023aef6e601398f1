//! Requests to the kernel's routing service, as rtnetlink(7) describes them. The libraries for it need an async runtime or
//! take long to compile, and sandboxes send only five fixed messages and read no data.

use std::fs::File;
use std::io::{self, Read, Write};

use nix::libc;
use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};

/// A connection in the network namespace in which it was opened.
pub(crate) struct Netlink(File);

/// Flags of a request that fails if its object exists.
pub(crate) const CREATE: libc::c_int = libc::NLM_F_CREATE | libc::NLM_F_EXCL;
/// `struct nlmsghdr`.
const HEADER_BYTES: usize = 16;

impl Netlink {
    pub(crate) fn open() -> io::Result<Netlink> {
        let socket = socket(
            AddressFamily::Netlink,
            SockType::Raw,
            SockFlag::SOCK_CLOEXEC,
            SockProtocol::NetlinkRoute,
        )?;
        Ok(Netlink(socket.into()))
    }

    /// Sends a request and waits for its acknowledgement.
    pub(crate) fn request(&mut self, kind: u16, flags: libc::c_int, parts: &[Vec<u8>]) -> io::Result<()> {
        let body = parts.concat();
        let length = u32::try_from(HEADER_BYTES + body.len()).map_err(io::Error::other)?;
        let flags = u16::try_from(flags | libc::NLM_F_REQUEST | libc::NLM_F_ACK).map_err(io::Error::other)?;
        self.0.write_all(
            &[&length.to_ne_bytes()[..], &kind.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8], &body].concat(),
        )?;
        // The kernel discards the rest of the answer, which repeats the request.
        let mut answer = [0; HEADER_BYTES + 4];
        self.0.read_exact(&mut answer)?;
        match i32::from_ne_bytes(*answer.last_chunk().expect("it is long enough")) {
            0 => Ok(()),
            error => Err(io::Error::from_raw_os_error(-error)),
        }
    }
}

pub(crate) fn attribute(kind: u16, value: impl AsRef<[u8]>) -> Vec<u8> {
    let length = u16::try_from(4 + value.as_ref().len()).expect("attributes are short");
    let mut attribute = [&length.to_ne_bytes(), &kind.to_ne_bytes(), value.as_ref()].concat();
    attribute.resize(attribute.len().next_multiple_of(4), 0);
    attribute
}
