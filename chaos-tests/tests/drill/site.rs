//! Hosts for the drill. Each has its own network, mount and PID namespaces, so it has its own `/etc`, `/var/lib` and
//! ports. They are connected to a bridge on the operator's machine, which is such a host too. There is no route out.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::{Result, ensure};
use muster_chaos::cluster::programs;
use muster_testing::wait::until;
use nix::sched::{CloneFlags, setns};
use tempfile::TempDir;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// The last byte of the address of the operator's machine.
pub(super) const OPERATOR: u8 = 100;

/// The first process of a host. `$0` is its disk, and `$1` has the binaries. It ends with its stdin, even if the test is
/// killed, and the kernel then kills all other processes of the host.
const BOOT: &str = r#"
mount -t tmpfs none /run
mkdir /run/upper /run/work "$0/lib"
mount -t overlay none -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/work /etc
rm -rf /etc/muster
mount --bind "$1" /usr/local/bin
mount --bind "$0/lib" /var/lib
ip link set lo up
echo booted
cat >/dev/null
exit
"#;

/// Precedes each script. `systemctl` stands in for systemd, and runs the command of the installed unit. The
/// cluster is one with `--plain-http`, which the guide says to give to each `install`.
const PROFILE: &str = r#"
cd "$SHARED"
export PATH=/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin HOME=/run
export MUSTER_URL=http://10.0.0.1:8081,http://10.0.0.2:8081,http://10.0.0.3:8081
[ ! -e root.key ] || export MUSTER_KEY="$(cat root.key)"
stop_with() {
    pid=$(cat /run/muster.pid) && rm /run/muster.pid && kill "-$1" "$pid" || return
    while [ -e "/proc/$pid" ]; do sleep 0.02; done
}
with_options() {
    if [ "$1" = install ]; then command muster-node "$@" --plain-http; else command muster-node "$@"; fi
}
alias muster-node=with_options
systemctl() {
    case $* in
    "enable --now muster" | "start muster")
        (cd / && exec env -i PATH="$PATH" $(sed -n 's/^ExecStart=//p' /etc/systemd/system/muster.service)) >>"$LOG" 2>&1 &
        echo $! >/run/muster.pid ;;
    "stop muster") stop_with TERM ;;
    *) return 1 ;;
    esac
}
"#;

/// Also removes the cgroups of the sandboxes, which would outlast the namespaces.
const CRASH: &str = "stop_with KILL || true; muster-node remove-sandboxes --config /etc/muster/node.toml";

/// The hosts, by the last byte of their address. All scripts run in one shared directory, which stands in for `scp`.
pub(super) struct Site {
    hosts: BTreeMap<u8, Child>,
    forwards: JoinSet<()>,
    dir: TempDir,
}

impl Site {
    pub(super) async fn open() -> Self {
        tokio::task::spawn_blocking(programs::built).await.unwrap();
        let dir = tempfile::Builder::new().prefix("muster-drill-").tempdir().unwrap();
        fs::create_dir(dir.path().join("shared")).unwrap();
        let mut site = Site { hosts: BTreeMap::new(), forwards: JoinSet::new(), dir };
        site.boot(OPERATOR);
        let bridge = format!(
            "ip link add lan address 02:00:00:00:01:00 type bridge
             ip address add 10.0.0.{OPERATOR}/24 dev lan
             ip link set lan up"
        );
        site.must(OPERATOR, &bridge).await;
        site
    }

    /// Adds an empty host.
    pub(super) async fn add_host(&mut self, host: u8) {
        let pid = self.boot(host);
        // With the MAC address of its predecessor, which the others may have cached.
        let cable = format!(
            "ip link add host{pid} type veth peer name eth0 address 02:00:00:00:00:{host:02x} netns {pid}
             ip link set host{pid} master lan up"
        );
        // Outside of the operator's PID namespace, in which `pid` has no meaning.
        let operator = format!("--net=/proc/{}/ns/net", self.hosts[&OPERATOR].id());
        assert!(Command::new("nsenter").args([&operator, "sh", "-ec", &cable]).status().unwrap().success());
        self.must(host, &format!("ip address add 10.0.0.{host}/24 dev eth0; ip link set eth0 up")).await;
    }

    /// Kills a host. Its disk is never used again.
    pub(super) fn lose_host(&mut self, host: u8) {
        let _may_have_no_node = self.command(host, CRASH).output();
        // This closes its stdin.
        self.hosts.remove(&host).unwrap().wait().unwrap();
    }

    /// Lets a host reach a server of the test, at the same address on the host's own loopback.
    pub(super) fn forward(&mut self, host: u8, server: SocketAddr) {
        assert!(server.ip().is_loopback(), "{server}");
        let namespace = fs::File::open(format!("/proc/{}/ns/net", self.hosts[&host].id())).unwrap();
        // A socket stays in the namespace of the thread that has created it.
        let listen = move || {
            setns(&namespace, CloneFlags::CLONE_NEWNET).unwrap();
            std::net::TcpListener::bind(server).unwrap()
        };
        let listener = std::thread::spawn(listen).join().unwrap();
        listener.set_nonblocking(true).unwrap();
        let listener = TcpListener::from_std(listener).unwrap();
        self.forwards.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((mut client, _)) = listener.accept().await {
                connections.spawn(async move {
                    let mut upstream = TcpStream::connect(server).await?;
                    copy_bidirectional(&mut client, &mut upstream).await
                });
            }
        });
    }

    /// Runs a shell script on a host, and returns its output.
    pub(super) async fn run(&self, host: u8, script: &str) -> Result<String> {
        let output =
            tokio::process::Command::from(self.command(host, script)).kill_on_drop(true).output().await?;
        let [stdout, stderr] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        ensure!(output.status.success(), "on host {host}, `{script}` failed: {stdout}{stderr}");
        Ok(stdout.trim().to_owned())
    }

    pub(super) async fn must(&self, host: u8, script: &str) -> String {
        self.run(host, script).await.unwrap()
    }

    /// Repeats a script until it succeeds.
    pub(super) async fn eventually(&self, host: u8, script: &str) -> String {
        until("a command succeeds", || self.run(host, script)).await.unwrap()
    }

    pub(super) fn shared(&self) -> PathBuf {
        self.dir.path().join("shared")
    }

    fn boot(&mut self, host: u8) -> u32 {
        let disk = tempfile::tempdir_in(&self.dir).unwrap().keep();
        let mut unshare = Command::new("unshare");
        unshare.args(["--net", "--mount", "--pid", "--fork", "--mount-proc", "sh", "-ec", BOOT]);
        unshare.arg(disk).arg(programs::built()).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut child = unshare.spawn().unwrap();
        let mut line = String::new();
        BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
        // No script may run on such a host: it could change this machine's own files.
        if line != "booted\n" {
            panic!("host {host} did not boot: {:?}", child.wait());
        }
        self.hosts.entry(host).or_insert(child).id()
    }

    fn command(&self, host: u8, script: &str) -> Command {
        let namespaces = format!("/proc/{}/ns", self.hosts[&host].id());
        let mut command = Command::new("nsenter");
        for (option, name) in [("net", "net"), ("mount", "mnt"), ("pid", "pid_for_children")] {
            command.arg(format!("--{option}={namespaces}/{name}"));
        }
        command.args(["/bin/sh", "-ec", &format!("{PROFILE}{script}")]).stdin(Stdio::null());
        command
            .env_clear()
            .env("PATH", "/usr/bin:/bin")
            .env("SHARED", self.shared())
            .env("LOG", self.log(host));
        command
    }

    fn log(&self, host: u8) -> PathBuf {
        self.dir.path().join(format!("host{host}.log"))
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        let logs: Vec<String> =
            (1..=3).map(|host| fs::read_to_string(self.log(host)).unwrap_or_default()).collect();
        while let Some(host) = self.hosts.keys().next().copied() {
            self.lose_host(host);
        }
        for (host, log) in (1..).zip(logs) {
            if std::thread::panicking() {
                let lines: Vec<&str> = log.lines().collect();
                eprintln!(
                    "--- the end of host {host}'s log\n{}",
                    lines[lines.len().saturating_sub(60)..].join("\n")
                );
            } else {
                assert!(!log.contains("panicked at"), "{log}");
            }
        }
    }
}
