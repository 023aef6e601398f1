//! Random ids and secrets from the operating system. A node cannot work without them, so a failure ends it.

/// A random 64-bit id, never zero.
pub fn id() -> u64 {
    u64::from_le_bytes(bytes()).max(1)
}

pub fn bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).expect("the operating system provides randomness");
    bytes
}
