//! Network namespaces without names. The kernel removes one when no process runs in it and its file is closed, so a
//! process that is killed leaves nothing.

use std::fs::File;
use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd;
use std::process::{Command, Stdio};
use std::thread;

use anyhow::{Context, Result, anyhow, ensure};
use nix::sched::{CloneFlags, setns, unshare};

use super::tun;

/// The name of the device in every namespace.
const DEVICE: &str = "chaos";
/// The length of a device's queue, large enough that only the rules lose packets.
const DEVICE_QUEUE: u32 = 5_000;
/// The networks that are tried until one is free, by the third byte of their addresses.
const NETWORKS_MAX: u8 = 255;

/// The reason if no namespace can be made here: root in a container may lack the right.
pub(super) fn unsupported() -> Option<String> {
    for program in ["ip", "nsenter"] {
        let ran = Command::new(program).arg("-V").stdin(Stdio::null()).output();
        if let Err(error) = ran {
            return Some(format!("cannot run {program}: {error}"));
        }
    }
    let made = thread::spawn(|| unshare(CloneFlags::CLONE_NEWNET)).join();
    let refusal = made.expect("a system call does not panic").err()?;
    Some(format!("cannot make a network namespace: {refusal}"))
}

/// A namespace whose only way out is a TUN device.
#[derive(Debug)]
pub(super) struct Namespace {
    file: File,
}

impl Namespace {
    /// Makes one that has `address`, with the device's file.
    pub(super) fn create(address: Ipv4Addr) -> Result<(Self, File)> {
        // A namespace belongs to a thread: this one enters it and ends.
        let make = move || {
            unshare(CloneFlags::CLONE_NEWNET).context("cannot make a network namespace")?;
            let tun = tun::open(DEVICE).with_context(|| format!("cannot make the device {DEVICE}"))?;
            ip(&["link", "set", "lo", "up"])?;
            configure(DEVICE, address)?;
            let file = File::open("/proc/thread-self/ns/net").context("cannot keep the namespace")?;
            Ok((Namespace { file }, tun))
        };
        thread::spawn(make).join().map_err(|_| anyhow!("the thread that makes a namespace panicked"))?
    }

    /// A command that runs a program inside, while this process lives. It execs the program, so the
    /// program has the pid that was started.
    pub(super) fn wrapper(&self) -> Vec<String> {
        let file = format!("/proc/{}/fd/{}", std::process::id(), self.file.as_raw_fd());
        vec!["nsenter".into(), format!("--net={file}"), "--".into()]
    }

    /// Runs `work` in the namespace. Sockets that it creates stay in the namespace.
    pub(super) fn inside<T: Send>(&self, work: impl FnOnce() -> T + Send) -> Result<T> {
        let enter = || {
            setns(&self.file, CloneFlags::CLONE_NEWNET).context("cannot enter the namespace")?;
            Ok(work())
        };
        thread::scope(|scope| scope.spawn(enter).join())
            .map_err(|_| anyhow!("a thread inside a namespace panicked"))?
    }
}

/// Reserves a network that is free on this machine, and makes its device in this process's own namespace. Returns the
/// device's file and the first three bytes of the network's addresses.
pub(super) fn claim(clients: u8) -> Result<(File, [u8; 3])> {
    for number in 0..NETWORKS_MAX {
        let device = format!("{DEVICE}{number}");
        let tun = match tun::open(&device) {
            // Only one process can make a device of this name, so the network is reserved with it.
            Err(error) if error.kind() == ErrorKind::ResourceBusy => continue,
            made => made.with_context(|| format!("cannot make the device {device}"))?,
        };
        // RFC 2544 reserves this block for tests of network devices, so no host uses it.
        let network = [198, 19, number];
        let [a, b, c] = network;
        configure(&device, Ipv4Addr::new(a, b, c, clients))?;
        return Ok((tun, network));
    }
    Err(anyhow!("all {NETWORKS_MAX} networks are in use"))
}

fn configure(device: &str, address: Ipv4Addr) -> Result<()> {
    ip(&["address", "add", &format!("{address}/24"), "dev", device])?;
    ip(&["link", "set", device, "txqueuelen", &DEVICE_QUEUE.to_string(), "up"])
}

/// Runs `ip` in the calling thread's namespace.
fn ip(words: &[&str]) -> Result<()> {
    let ran =
        Command::new("ip").args(words).stdin(Stdio::null()).output().context("cannot run ip (iproute2)")?;
    let reported = String::from_utf8_lossy(&ran.stderr);
    ensure!(ran.status.success(), "ip {} ended with {}: {}", words.join(" "), ran.status, reported.trim());
    Ok(())
}
