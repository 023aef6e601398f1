//! The messages between a node and its server. A connection is for one volume, and each message follows its length.
//!
//! A server outlives an upgrade of its node. So these must stay compatible, and a new form needs another socket.

use std::io::{self, Read};
use std::path::PathBuf;

use bincode::config::legacy;
use muster_core::ids::CopyId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::{Blocks, Position, invalid};

const MESSAGE_BYTES_MAX: usize = 8 << 20;

/// The first message of a node.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Greeting {
    /// Provides a new image, whose log is in this empty directory.
    Create { epoch: CopyId, directory: PathBuf, blocks: u32 },
    /// Replaces the connection of an earlier node.
    Resume { epoch: CopyId },
    /// See [`dismiss`](crate::server::dismiss).
    Dismiss,
    /// See [`abandon`](crate::server::abandon).
    Abandon { epoch: CopyId },
}

/// The first message of a server, unless it says why it cannot provide the image.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Welcome {
    /// Only for a new image. It is valid until [`FromNode::Opened`].
    pub(crate) path: Option<PathBuf>,
    pub(crate) end: Position,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum FromNode {
    /// The image lasts from now on until its file is closed.
    Opened,
    /// Flushes up to `replicated` may return, and writes wait once the log reaches `room`.
    Progress { replicated: Position, room: Position },
    /// The content of blocks in the checkpoint, which is empty for zeros. Those that were written since stay as they are.
    Fill {
        blocks: Blocks,
        #[serde(with = "serde_bytes")]
        data: Vec<u8>,
    },
    /// All requests for the image fail from now on.
    Fail(String),
    /// Nothing that is written from now on matters, so flushes return without the node.
    Dismiss,
    /// Appends these blocks to the log as they are, as far as the cache has them.
    Rewrite(Vec<Blocks>),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum FromServer {
    /// The log has reached this position. Sent at each flush, and now and then without one.
    Written(Position),
    /// A read waits for this block.
    Missing(u32),
    Failed(String),
}

pub(crate) fn encode(message: &impl Serialize) -> Vec<u8> {
    let mut bytes = vec![0; 4];
    let length =
        bincode::serde::encode_into_std_write(message, &mut bytes, legacy()).expect("it is plain data");
    bytes[..4].copy_from_slice(&u32::try_from(length).expect("a message has at most a pack").to_le_bytes());
    bytes
}

pub(crate) fn receive_blocking<T: DeserializeOwned>(from: &mut impl Read) -> io::Result<T> {
    let mut length = [0; 4];
    from.read_exact(&mut length)?;
    let mut bytes = buffer(u32::from_le_bytes(length))?;
    from.read_exact(&mut bytes)?;
    decode(&bytes)
}

pub(crate) async fn receive<T: DeserializeOwned>(from: &mut (impl AsyncRead + Unpin)) -> io::Result<T> {
    let mut bytes = buffer(from.read_u32_le().await?)?;
    from.read_exact(&mut bytes).await?;
    decode(&bytes)
}

fn buffer(length: u32) -> io::Result<Vec<u8>> {
    let length = length as usize;
    if length > MESSAGE_BYTES_MAX { Err(invalid("a message is too large")) } else { Ok(vec![0; length]) }
}

fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    let decoded = bincode::serde::decode_from_slice(bytes, legacy().with_limit::<MESSAGE_BYTES_MAX>());
    decoded.map(|(message, _)| message).map_err(io::Error::other)
}
