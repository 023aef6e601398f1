//! Recognizes and refuses attempts to connect, in IPv4 packets without IP options (RFC 9293).

/// The first byte of such a packet: version 4, and a header of five words.
const PLAIN_IPV4: u8 = 0x45;
const TCP: u8 = 6;
const HEADERS_BYTES: usize = 40;

// Offsets in the packet.
const PROTOCOL: usize = 9;
const ADDRESSES: usize = 12;
const PORTS: usize = 20;
const SEQUENCE: usize = 24;
const ACKNOWLEDGED: usize = 28;
const FLAGS: usize = 33;
const CHECKSUM: usize = 36;

const SYN: u8 = 0x02;
const RST: u8 = 0x04;
const ACK: u8 = 0x10;

/// `None` for other protocols.
pub(super) fn destination_port(packet: &[u8]) -> Option<u16> {
    let is_tcp = packet.len() >= HEADERS_BYTES && (packet[0], packet[PROTOCOL]) == (PLAIN_IPV4, TCP);
    is_tcp.then(|| u16::from_be_bytes([packet[PORTS + 2], packet[PORTS + 3]]))
}

/// Whether this is the first packet of a connection.
pub(super) fn is_syn(packet: &[u8]) -> bool {
    destination_port(packet).is_some() && packet[FLAGS] & (SYN | ACK) == SYN
}

/// The response of a closed port to a packet for which [`is_syn`] is true.
pub(super) fn reset(syn: &[u8]) -> Vec<u8> {
    let mut packet = syn.to_vec();
    // Swapping the addresses does not change the checksum of the IP header.
    packet[ADDRESSES..PORTS].rotate_left(4);
    packet[PORTS..SEQUENCE].rotate_left(2);
    let sequence = u32::from_be_bytes(syn[SEQUENCE..ACKNOWLEDGED].try_into().expect("four bytes"));
    packet[ACKNOWLEDGED..][..4].copy_from_slice(&sequence.wrapping_add(1).to_be_bytes());
    packet[FLAGS] = RST | ACK;
    packet[CHECKSUM..][..2].fill(0);
    let checksum = checksum(&packet);
    packet[CHECKSUM..][..2].copy_from_slice(&checksum.to_be_bytes());
    packet
}

/// Covers the addresses, the protocol, the segment and its length.
fn checksum(packet: &[u8]) -> u16 {
    let word = |pair: &[u8]| usize::from(u16::from_be_bytes([pair[0], pair.get(1).copied().unwrap_or(0)]));
    let mut sum =
        packet[ADDRESSES..].chunks(2).map(word).sum::<usize>() + usize::from(TCP) + packet.len() - PORTS;
    loop {
        match u16::try_from(sum) {
            Ok(folded) => return !folded,
            Err(_has_carry) => sum = (sum & 0xffff) + (sum >> 16),
        }
    }
}
