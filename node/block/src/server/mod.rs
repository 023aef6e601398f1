//! The server of a host's images: one process that outlives its node, because a mount would not survive its end.
//!
//! It has no keys, and knows neither the cluster nor the form of a checkpoint. Each [`image`] has a FUSE connection of its own, in
//! [`fuse`], so one that waits holds up no other. The kernel ends that connection when the image's loop device is released. The
//! server exits when it has had no image for a while.

mod fuse;
mod image;

use std::collections::BTreeMap;
use std::io::{self, BufReader, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use muster_core::ids::CopyId;
use nix::sys::signal::{SigSet, Signal};
use parking_lot::Mutex;
use tokio::io::AsyncWriteExt;

use self::image::Image;
use crate::helper::Helper;
use crate::segments::LogFiles;
use crate::wire::{self, FromNode, Greeting, Welcome};

pub(crate) const HELPER: Helper =
    Helper { name: c"muster-volumes", argument: "--volume-server", socket: "server-1.sock" };

type Images = Mutex<BTreeMap<CopyId, Weak<Image>>>;
static IMAGES: Images = Mutex::new(BTreeMap::new());

/// The name of an image's file, by which its loop device can be found.
pub fn file_name(epoch: CopyId) -> String {
    format!("muster-volume-{epoch}")
}

/// Lets the flushes of all present images return without a node, and ends their epochs. Call it before the instances of a host
/// without a node are stopped, so that they can save their data.
pub async fn dismiss(directory: &Path) {
    tell(directory, &Greeting::Dismiss).await;
}

/// Fails an image that no node will continue, if the server has it. Its processes could otherwise not be killed for a minute.
pub async fn abandon(directory: &Path, epoch: CopyId) {
    tell(directory, &Greeting::Abandon { epoch }).await;
}

async fn tell(directory: &Path, greeting: &Greeting) {
    if let Ok(mut server) = HELPER.connect(directory).await
        && server.write_all(&wire::encode(greeting)).await.is_ok()
    {
        let _ends_when_done = wire::receive::<()>(&mut server).await;
    }
}

pub(crate) fn run() -> io::Result<()> {
    // The kernel frees memory by writing to images, so it must not make this process wait for that. Threads inherit the setting.
    let _not_in_every_container = rustix::process::configure_io_flusher_behavior(true);
    // A host that shuts down sends it to the apps too, which then save their data.
    let terminate = SigSet::from(Signal::SIGTERM);
    terminate.thread_block()?;
    std::thread::spawn(move || {
        let _ends_only_at_the_signal = terminate.wait();
        while has_images(true) {
            std::thread::sleep(Duration::from_millis(50));
        }
        std::process::exit(0);
    });
    HELPER.serve(|node| converse(&IMAGES, node), has_images)
}

/// `is_alone`: no node will come for the images that have none.
fn has_images(is_alone: bool) -> bool {
    let mut images = IMAGES.lock();
    images.retain(|_, image| image.strong_count() > 0);
    let unattended = images.values().filter_map(Weak::upgrade).filter(|image| is_alone && !image.has_node());
    unattended.for_each(|image| image.dismiss());
    !images.is_empty()
}

fn converse(images: &Images, mut node: UnixStream) -> io::Result<()> {
    let mut messages = BufReader::new(node.try_clone()?);
    let found = match wire::receive_blocking(&mut messages)? {
        Greeting::Create { epoch, directory, blocks } => {
            create(images, LogFiles { directory, epoch }, blocks)
        }
        Greeting::Resume { epoch } => {
            let image = images.lock().get(&epoch).and_then(Weak::upgrade);
            image
                .map(|image| (image, None))
                .ok_or_else(|| io::Error::other("the server does not have the image"))
        }
        Greeting::Abandon { epoch } => {
            images.lock().get(&epoch).and_then(Weak::upgrade).inspect(|image| image.abandon());
            return Ok(());
        }
        Greeting::Dismiss => {
            images.lock().values().filter_map(Weak::upgrade).for_each(|image| image.dismiss());
            return Ok(());
        }
    };
    let connected = found.and_then(|(image, mount)| {
        let path = mount.as_ref().map(|mount| path_in(mount, &image));
        Ok((image.connect(node.try_clone()?, path)?, image, mount))
    });
    let (connection, image, mut mount) = match connected {
        Ok(connected) => connected,
        Err(error) => return node.write_all(&wire::encode(&Err::<Welcome, _>(error.to_string()))),
    };
    while let Ok(message) = wire::receive_blocking(&mut messages) {
        match message {
            FromNode::Opened => drop(mount.take()),
            FromNode::Progress { replicated, room } => image.note_progress(connection, replicated, room),
            FromNode::Fill { blocks, data } => image.fill(&blocks, &data),
            FromNode::Fail(why) => image.fail(why),
            FromNode::Dismiss => image.dismiss(),
            FromNode::Rewrite(blocks) => {
                // A flush may have the log, and wait for this thread.
                let image = Arc::clone(&image);
                let _the_node_asks_again = std::thread::Builder::new().spawn(move || image.rewrite(blocks));
            }
        }
    }
    image.disconnect(connection);
    Ok(())
}

fn create(images: &Images, log: LogFiles, blocks: u32) -> io::Result<(Arc<Image>, Option<OwnedFd>)> {
    let image = Arc::new(Image::new(&log, blocks)?);
    {
        let mut images = images.lock();
        if images.get(&log.epoch).is_some_and(|other| other.strong_count() > 0) {
            return Err(io::Error::other("the server has this image already"));
        }
        images.insert(log.epoch, Arc::downgrade(&image));
    }
    let mount = fuse::serve(Arc::clone(&image))?;
    Ok((image, Some(mount)))
}

fn path_in(mount: &OwnedFd, image: &Image) -> PathBuf {
    format!("/proc/{}/fd/{}/{}", std::process::id(), mount.as_raw_fd(), file_name(image.epoch)).into()
}
