//! The messages between a node and a sandbox, as lines of JSON.
//!
//! On the sandbox's socket, the node sends a [`Setup`] and gets an empty line. Later it sends a [`Plan`], and the socket is
//! closed when the function's program runs. In place of either answer it can get a [`Failure`].
//!
//! Sandboxes outlive their node, also an upgrade of it. So [`Request`], [`ExitRecord`] and the files must stay
//! compatible.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::net::Ipv4Addr;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The first word of the command line.
pub const PROGRAM: &str = "muster-sandbox";

/// Named pipes in the sandbox's folder, which the node creates. They end when all processes of the sandbox have ended.
pub const OUTPUTS: [&str; 2] = ["stdout", "stderr"];
/// The socket in the folder that takes one [`Request`] per connection.
pub const CONTROL: &str = "control";
/// The socket that runs [`Plan::health_command`], and how long that may take.
pub const HEALTH: &str = "health";
pub const CHECK_LIMIT: std::time::Duration = std::time::Duration::from_secs(10);
/// The file in the folder with [`ExitRecord`]. If it is deleted, the sandbox ends.
pub const ENDED: &str = "ended";

/// An image has the user and group ids below this one, if it has [many](Plan::has_many_users).
pub const IMAGE_USERS: u32 = 65_535;

/// The host's id of root in all sandboxes with a shared volume. Network file systems cannot map owners, so every host must
/// use the same. It follows the ranges of other images.
pub const SHARED_ROOT: u32 = 0x7ff0_0000;

/// A volume of the function's app.
#[derive(Debug, Serialize, Deserialize)]
pub struct Mount {
    /// A directory, or a block device with ext4.
    pub source: PathBuf,
    pub is_device: bool,
    /// Whether its owners are those inside of the sandbox, and not the host's.
    pub is_mapped: bool,
    pub target: PathBuf,
    /// For a volume that is one file: the path that becomes a link to the file of the same name in `target`.
    pub link: Option<PathBuf>,
    #[serde(default)]
    pub is_read_only: bool,
}

/// A file or directory that lies over the image and its volumes. What is written to it ends with the sandbox.
#[derive(Debug, Serialize, Deserialize)]
pub struct Overlay {
    pub origin: Origin,
    pub target: PathBuf,
    pub is_read_only: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Origin {
    /// The entry of [`Plan::overlaid`] that has this number as its name.
    File(usize),
    Directory(usize),
    /// What the root has at this path before anything lies over it.
    Own(PathBuf),
}

/// The settings of a sandbox that do not depend on the function.
#[derive(Debug, Serialize, Deserialize)]
pub struct Setup {
    pub folder: PathBuf,
    /// The files through which the function joins its cgroups.
    pub cgroups: Vec<PathBuf>,
    /// The function's user and group, as the host sees them. `None`: the node's own, because it is not root.
    pub host_user: Option<u32>,
    /// `None`: the function uses the host's network.
    pub link: Option<Link>,
    /// It runs no program, and must leave nothing on the host.
    #[serde(default)]
    pub is_trial: bool,
}

/// A pair of virtual Ethernet devices between the host and a sandbox.
#[derive(Debug, Serialize, Deserialize)]
pub struct Link {
    /// The name of the host's end.
    pub device: String,
    pub address: Ipv4Addr,
    pub host_address: Ipv4Addr,
    /// `None`: the kernel's default.
    pub mtu: Option<u32>,
}

/// What runs in the sandbox. Paths in the sandbox are absolute and have no `..`.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
#[expect(missing_debug_implementations, reason = "it contains secrets")]
pub struct Plan {
    /// The host's folders with the layers of an image, lowest first. All are in the same folder. They get a writable layer on top.
    pub layers: Vec<PathBuf>,
    /// Whether the image has a range of user ids. Otherwise it has only `user`.
    pub has_many_users: bool,
    /// Folders in the writable layer to which the function may write.
    pub folders: Vec<PathBuf>,
    /// A block device with an empty ext4 file system, for the writable layer and the volumes. `None`: they are in memory.
    pub disk: Option<PathBuf>,
    /// Files and their content.
    pub files: BTreeMap<PathBuf, Vec<u8>>,
    /// Those of `files` that only the function's user may read, unless it has `layers`. An image may change its user.
    pub private_files: Vec<PathBuf>,
    /// Symbolic links and their targets.
    pub links: BTreeMap<PathBuf, PathBuf>,
    /// Empty writable folders, besides `/dev/shm`.
    pub volumes: Vec<PathBuf>,
    /// The size of each of them, and of the writable layer, in memory, in MiB. Absent from a node that was started before its program was upgraded.
    pub volume_mb: Option<u32>,
    /// Paths at which files and folders of the host can be read, each with its path on the host.
    pub shared: BTreeMap<PathBuf, PathBuf>,
    /// Paths at which the layers of a package are stacked, lowest first, below a writable one. All layers are in the same folder.
    pub stacked: BTreeMap<PathBuf, Vec<PathBuf>>,
    /// Whether the function owns the files of these layers. Otherwise their modes must let it write.
    pub owns_stacked: bool,
    pub mounts: Vec<Mount>,
    pub overlays: Vec<Overlay>,
    /// The host's folder with their entries. It is beside the `layers`.
    pub overlaid: Option<PathBuf>,
    /// Whether it may take more memory than it has reserved.
    pub may_grow: bool,
    /// Whether the function's users are those from [`SHARED_ROOT`] on, and not ones of its own.
    pub has_shared_users: bool,
    pub host_name: String,
    /// `USER[:GROUP]`, as numbers or names.
    pub user: String,
    pub working_dir: PathBuf,
    /// Empty for a trial, which writes a file to the working directory instead of starting a program.
    pub command: Vec<String>,
    /// Whether the program must be process 1.
    pub is_init: bool,
    /// Without `HOME`, that of the user is added.
    pub env: BTreeMap<String, String>,
    pub open_files_max: u64,
    #[serde(default)]
    pub health_command: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Failure {
    /// Whether the sandbox is complete, and its program is missing or cannot be run.
    pub is_program: bool,
    pub reason: String,
}

/// What the addresses stand for that exist only in the sandbox's `/etc/hosts`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Names {
    pub services: BTreeMap<Ipv4Addr, String>,
    pub hosts: BTreeMap<Ipv4Addr, String>,
}

/// The connection is closed when it is done.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Request {
    /// Sends the stop signal to the function's first process, and resumes all.
    Terminate,
    Kill,
    Pause,
    Resume,
    /// Answered with the kernel's tables of TCP sockets.
    Sockets,
    /// For the lines that explain refused connections.
    Names(Names),
    /// If the function's first process exits without `Terminate`, the others get SIGTERM and this many milliseconds.
    TimeToSave(u64),
    /// Replaces SIGTERM as the stop signal.
    StopSignal(i32),
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ExitRecord {
    pub code: Option<i32>,
    pub signal: Option<i32>,
    /// Whether other processes were killed after their [`Request::TimeToSave`].
    #[serde(default)]
    pub is_late: bool,
}

/// The node sends a line only after the answer to the last one, so nothing is left in the buffer.
pub(crate) fn receive<T: DeserializeOwned>(from: &UnixStream) -> anyhow::Result<T> {
    let mut line = String::new();
    BufReader::new(from).read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}
