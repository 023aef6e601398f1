//! The server of a host's images: one process that outlives its node, because a mount would not survive its end.
//!
//! It has no keys, and knows neither the cluster nor the form of a checkpoint. Each [`image`] has a FUSE connection of its own, in
//! [`fuse`], so one that waits holds up no other. The kernel ends that connection when the image's loop device is released. The
//! server exits when it has had no image for a while.

mod fuse;
mod image;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufReader, ErrorKind, Write};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

use muster_core::ids::CopyId;
use parking_lot::Mutex;
use tokio::io::AsyncWriteExt;

use self::image::Image;
use crate::segments::LogFiles;
use crate::wire::{self, FromNode, Greeting, SOCKET, Welcome};

const ARGUMENT: &str = "--volume-server";
const IDLE_MAX: Duration = Duration::from_secs(5);
const CHECK_EVERY: Duration = Duration::from_millis(500);
const START_LIMIT: Duration = Duration::from_secs(10);
const START_POLL: Duration = Duration::from_millis(5);

struct Images {
    by_epoch: BTreeMap<CopyId, Weak<Image>>,
    used_at: Instant,
}

/// Becomes the server and never returns, if this process was started as one. Call it early in `main`.
pub fn run_if_asked() {
    if std::env::args_os().nth(1).is_some_and(|first| first == ARGUMENT) {
        // Whoever kills the node by its name must not hit the server.
        let _keeps_its_name = rustix::thread::set_name(c"muster-volumes");
        std::process::exit(i32::from(run().is_err()));
    }
}

/// The name of an image's file, by which its loop device can be found.
pub fn file_name(epoch: CopyId) -> String {
    format!("muster-volume-{epoch}")
}

/// Lets the flushes of all present images return without a node, and ends their epochs. Call it before the instances of a host
/// without a node are stopped, so that they can save their data.
pub async fn dismiss(directory: &Path) {
    if let Ok(mut server) = connect(directory).await
        && server.write_all(&wire::encode(&Greeting::Dismiss)).await.is_ok()
    {
        let _ends_when_done = wire::receive::<()>(&mut server).await;
    }
}

pub(crate) async fn connect(directory: &Path) -> io::Result<tokio::net::UnixStream> {
    // The path of a socket can have only 107 bytes.
    let directory = File::open(directory)?;
    tokio::net::UnixStream::connect(format!("/proc/self/fd/{}/{SOCKET}", directory.as_raw_fd())).await
}

/// `program` must call [`run_if_asked`]. Only the node's user may be able to enter `directory`.
pub(crate) async fn connect_or_start(program: &Path, directory: &Path) -> io::Result<tokio::net::UnixStream> {
    let began = Instant::now();
    let mut started: Option<tokio::process::Child> = None;
    loop {
        match connect(directory).await {
            Err(error) if is_absent(&error) && began.elapsed() < START_LIMIT => {}
            connected => return connected,
        }
        // One that finds an earlier server exits, although that may be about to exit too.
        if started.as_mut().is_none_or(|child| !matches!(child.try_wait(), Ok(None))) {
            let mut command = std::process::Command::new(program);
            command.arg0("muster-volumes").arg(ARGUMENT).current_dir(directory).env_clear().process_group(0);
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
            started = Some(tokio::process::Command::from(command).spawn()?);
        }
        tokio::time::sleep(START_POLL).await;
    }
}

pub(crate) fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::NotFound)
}

fn run() -> io::Result<()> {
    let lock = File::create(format!("{SOCKET}.lock"))?;
    lock.try_lock()?;
    // The kernel frees memory by writing to images, so it must not make this process wait for that. Threads inherit the setting.
    let _not_in_every_container = rustix::process::configure_io_flusher_behavior(true);
    let _needs_the_same_right = fs::write("/proc/self/oom_score_adj", "-1000");
    let _is_the_first = fs::remove_file(SOCKET);
    let listener = UnixListener::bind(SOCKET)?;
    let images = Arc::new(Mutex::new(Images { by_epoch: BTreeMap::new(), used_at: Instant::now() }));
    let watched = Arc::clone(&images);
    thread::spawn(move || exit_when_idle(&watched));
    for node in listener.incoming() {
        let Ok(node) = node else {
            // Without free descriptors, the present images must still be served.
            thread::sleep(CHECK_EVERY);
            continue;
        };
        images.lock().used_at = Instant::now();
        let images = Arc::clone(&images);
        let _the_node_sees_it_close = thread::Builder::new().spawn(move || converse(&images, node));
    }
    Ok(())
}

fn exit_when_idle(images: &Mutex<Images>) {
    loop {
        thread::sleep(CHECK_EVERY);
        let mut images = images.lock();
        images.by_epoch.retain(|_, image| image.strong_count() > 0);
        if !images.by_epoch.is_empty() {
            images.used_at = Instant::now();
        } else if images.used_at.elapsed() > IDLE_MAX {
            std::process::exit(0);
        }
    }
}

fn converse(images: &Mutex<Images>, mut node: UnixStream) -> io::Result<()> {
    let mut messages = BufReader::new(node.try_clone()?);
    let found = match wire::receive_blocking(&mut messages)? {
        Greeting::Create { epoch, directory, blocks } => {
            create(images, LogFiles { directory, epoch }, blocks)
        }
        Greeting::Resume { epoch } => {
            let image = images.lock().by_epoch.get(&epoch).and_then(Weak::upgrade);
            image
                .map(|image| (image, None))
                .ok_or_else(|| io::Error::other("the server does not have the image"))
        }
        Greeting::Dismiss => {
            images.lock().by_epoch.values().filter_map(Weak::upgrade).for_each(|image| image.dismiss());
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
        }
    }
    image.disconnect(connection);
    Ok(())
}

fn create(images: &Mutex<Images>, log: LogFiles, blocks: u32) -> io::Result<(Arc<Image>, Option<OwnedFd>)> {
    let image = Arc::new(Image::new(&log, blocks)?);
    {
        let mut images = images.lock();
        if images.by_epoch.get(&log.epoch).is_some_and(|other| other.strong_count() > 0) {
            return Err(io::Error::other("the server has this image already"));
        }
        images.by_epoch.insert(log.epoch, Arc::downgrade(&image));
    }
    let mount = fuse::serve(Arc::clone(&image))?;
    Ok((image, Some(mount)))
}

fn path_in(mount: &OwnedFd, image: &Image) -> PathBuf {
    format!("/proc/{}/fd/{}/{}", std::process::id(), mount.as_raw_fd(), file_name(image.epoch)).into()
}
