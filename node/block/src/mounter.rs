//! The process that mounts and syncs a host's images for its node.
//!
//! **Invariant.** Neither the node nor the server uses the file system of an image. Such a call waits for both of them, and cannot be
//! interrupted. So if one was killed meanwhile, it could never exit, and its successor could never start.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_core::ids::CopyId;
pub use muster_volume::served::Usage;
use muster_volume::served::{Fit, ServedImage};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::AsyncWriteExt;
use tokio::sync::Mutex;

use crate::helper::Helper;
use crate::{server, wire};

/// It may outlive an upgrade of its node for a moment, so other messages need another socket.
pub(crate) const HELPER: Helper =
    Helper { name: c"muster-mounts", argument: "--volume-mounter", socket: "mounter-1.sock" };

/// The first message of a connection.
#[derive(Debug, Serialize, Deserialize)]
enum Greeting {
    Mount { file: PathBuf, fit: Fit },
    Find(CopyId),
}

#[derive(Debug, Serialize, Deserialize)]
enum Request {
    Flush,
    ShedCopies,
    Settle { allowed_mb: u32, closes: bool },
    Limit { allowed_mb: u32 },
}

/// The file system of an image. It stays mounted while this lives, or an instance has it.
#[derive(Debug)]
pub struct Mount {
    /// What instances mount.
    pub device: PathBuf,
    /// See [`Fit::keeps_order`].
    pub keeps_order: bool,
    mounter: Arc<Mutex<tokio::net::UnixStream>>,
}

impl Mount {
    /// Mounts the file of a [new image](crate::HostedImage::create), with the same `program` and `directory`.
    ///
    /// # Errors
    /// If the mounter cannot be started, or the image cannot be mounted.
    pub async fn new(program: &Path, directory: &Path, file: File, fit: Fit) -> io::Result<Mount> {
        let path = format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd());
        let mounted = Mount::ask(program, directory, &Greeting::Mount { file: path.into(), fit }).await?;
        let mount = mounted.ok_or_else(|| io::Error::other("the mounter has named no device"))?;
        Ok(Mount { keeps_order: fit.keeps_order, ..mount })
    }

    /// For an image that an earlier node has mounted. `None` if its last mount has ended.
    ///
    /// # Errors
    /// As for [`new`](Self::new).
    pub async fn find(program: &Path, directory: &Path, epoch: CopyId) -> io::Result<Option<Mount>> {
        Mount::ask(program, directory, &Greeting::Find(epoch)).await
    }

    /// See [`ServedImage::flush`].
    ///
    /// # Errors
    /// If the image has ever failed, or the mounter has ended.
    pub async fn flush(&self) -> io::Result<()> {
        self.request(Request::Flush).await
    }

    /// See [`ServedImage::shed_copies`].
    ///
    /// # Errors
    /// As for [`flush`](Self::flush).
    pub async fn shed_copies(&self) -> io::Result<()> {
        self.request(Request::ShedCopies).await
    }

    /// See [`ServedImage::settle`].
    ///
    /// # Errors
    /// As for [`flush`](Self::flush).
    pub async fn settle(&self, allowed_mb: u32, closes: bool) -> io::Result<Usage> {
        self.request(Request::Settle { allowed_mb, closes }).await
    }

    /// See [`ServedImage::limit`].
    ///
    /// # Errors
    /// If the mounter has ended.
    pub async fn limit(&self, allowed_mb: u32) -> io::Result<Usage> {
        self.request(Request::Limit { allowed_mb }).await
    }

    async fn request<T: DeserializeOwned + Send + 'static>(&self, request: Request) -> io::Result<T> {
        let mounter = Arc::clone(&self.mounter);
        // A caller that leaves must not leave its response to the next one.
        tokio::spawn(async move { exchange(&mut *mounter.lock().await, &request).await }).await?
    }

    async fn ask(program: &Path, directory: &Path, greeting: &Greeting) -> io::Result<Option<Mount>> {
        let mut mounter = HELPER.connect_or_start(program, directory).await?;
        let found: Option<(PathBuf, bool)> = exchange(&mut mounter, greeting).await?;
        Ok(found.map(|(device, keeps_order)| Mount {
            device,
            keeps_order,
            mounter: Arc::new(Mutex::new(mounter)),
        }))
    }
}

async fn exchange<T: DeserializeOwned>(
    mounter: &mut tokio::net::UnixStream,
    message: &(impl Serialize + Sync),
) -> io::Result<T> {
    mounter.write_all(&wire::encode(message)).await?;
    wire::receive::<Result<T, String>>(mounter).await?.map_err(io::Error::other)
}

fn encode(result: io::Result<impl Serialize>) -> Vec<u8> {
    wire::encode(&result.map_err(|error| error.to_string()))
}

pub(crate) fn run() -> io::Result<()> {
    HELPER.serve(converse, |_is_orphan| false)
}

fn converse(mut node: UnixStream) -> io::Result<()> {
    let mounted = match wire::receive_blocking(&mut node)? {
        Greeting::Mount { file, fit } => ServedImage::mount(&file, fit).map(Some),
        Greeting::Find(epoch) => ServedImage::find(&server::file_name(epoch)),
    };
    let found = mounted.as_ref().map(|image| image.as_ref().map(|it| (it.device(), it.keeps_order())));
    node.write_all(&wire::encode(&found.map_err(ToString::to_string)))?;
    let Some(image) = mounted? else { return Ok(()) };
    let mut requests = io::BufReader::new(node.try_clone()?);
    loop {
        let response = match wire::receive_blocking(&mut requests)? {
            Request::Flush => encode(image.flush()),
            Request::ShedCopies => encode(image.shed_copies()),
            Request::Settle { allowed_mb, closes } => encode(image.settle(allowed_mb, closes)),
            Request::Limit { allowed_mb } => encode(image.limit(allowed_mb)),
        };
        node.write_all(&response)?;
    }
}
