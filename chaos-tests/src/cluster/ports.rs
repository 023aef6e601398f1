//! Keeps the ports of nodes from other programs, also while a node is down.

use std::collections::VecDeque;
use std::io;
use std::net::Ipv4Addr;

use parking_lot::Mutex;
use tokio::net::TcpSocket;

/// More than the clusters of one process use at a time. A soak would otherwise run out of descriptors.
const RESERVED_MAX: usize = 256;

static RESERVED: Mutex<VecDeque<TcpSocket>> = Mutex::new(VecDeque::new());

/// Ports on 127.0.0.1 that the system gives to no other listener or connection. Their sockets do not listen, so a node can
/// bind the same ports, and connections are refused while it is down.
///
/// # Errors
/// If the system has none left.
pub fn reserve_ports(count: usize) -> io::Result<Vec<u16>> {
    (0..count).map(|_| reserve_port(0)).collect()
}

/// Like [`reserve_ports`], for a certain port, or any if it is 0.
///
/// # Errors
/// If the port is used or reserved.
pub fn reserve_port(port: u16) -> io::Result<u16> {
    let socket = TcpSocket::new_v4()?;
    socket.bind((Ipv4Addr::LOCALHOST, port).into())?;
    // Only now, or the socket could share the port with another reservation.
    socket.set_reuseaddr(true)?;
    let port = socket.local_addr()?.port();
    let mut reserved = RESERVED.lock();
    reserved.truncate(RESERVED_MAX - 1);
    reserved.push_front(socket);
    Ok(port)
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[test]
    fn a_port_stays_reserved_after_its_listener_has_ended() {
        let address = (Ipv4Addr::LOCALHOST, reserve_ports(1).unwrap()[0]);
        drop(TcpListener::bind(address).unwrap());
        assert_eq!(TcpStream::connect(address).unwrap_err().kind(), io::ErrorKind::ConnectionRefused);
        assert_eq!(reserve_port(address.1).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }
}
