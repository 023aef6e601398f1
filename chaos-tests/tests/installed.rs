//! `muster dev` from installed binaries, with nothing of the checkout in its environment or its working directory.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};

use muster_chaos::cluster::{ClusterPermit, programs, reserve_port, reserve_ports};
use muster_testing::{Need, ROOT};

use crate::needs::SANDBOX;

const NOBODY: u32 = 65_534;

#[test]
async fn cargo_install_as_an_ordinary_user_through_a_symlink() {
    let mut user = User::new().await;
    let muster = user.cargo_install("755").join("muster");
    user.bin = user.home.path().join("bin");
    fs::create_dir(&user.bin).unwrap();
    symlink(muster, user.bin.join("muster")).unwrap();
    if nix::unistd::geteuid().is_root() {
        succeed(Command::new("chown").args(["-R", &format!("{NOBODY}:{NOBODY}")]).arg(user.home.path()));
        user.id = Some(NOBODY);
    }
    user.run_functions("--engine process");
}

#[test(needs(SANDBOX))]
async fn cargo_install_with_sandboxes() {
    let mut user = User::new().await;
    user.bin = user.cargo_install("755");
    user.run_functions("--engine sandbox");
}

#[test(needs(SANDBOX))]
async fn binaries_that_sandboxes_cannot_run_are_named() {
    let mut user = User::new().await;
    user.bin = user.cargo_install("700");
    let notes = String::from_utf8(user.up("--engine sandbox").stderr).unwrap();
    for name in ["muster", "muster-adapter"] {
        assert!(notes.contains(&format!("`chmod a+rx {}`", user.bin.join(name).display())), "{notes}");
    }
}

#[test(needs(SANDBOX, ROOT, Need::program("setpriv")))]
async fn instances_do_not_inherit_the_ambient_capabilities_of_their_node() {
    const NET_BIND_SERVICE: u64 = 1 << 10;
    const OF_UNITS: &str = "+net_bind_service,+setuid,+net_admin,+sys_admin";
    for (engine, inherited) in [("sandbox", 0), ("process", NET_BIND_SERVICE)] {
        let mut user = User::new().await;
        user.bin = user.cargo_install("755");
        user.launcher = vec!["setpriv", "--inh-caps", OF_UNITS, "--ambient-caps", OF_UNITS];
        user.up(&format!("--engine {engine}"));
        succeed(&mut user.muster("new script --lang shell"));
        let handler = "grep -E '^Cap(Inh|Amb)' /proc/self/status";
        fs::write(user.home.path().join("script/handler.sh"), handler).unwrap();
        succeed(&mut user.muster("up script"));
        let status = String::from_utf8(succeed(&mut user.muster("invoke script")).stdout).unwrap();
        assert_eq!(
            status.trim(),
            format!("CapInh:\t{inherited:016x}\nCapAmb:\t{inherited:016x}"),
            "{engine}"
        );
    }
}

#[test(slow, needs(Need::program("dpkg-deb")))]
#[ignore = "left to .ci/full: runs slow external tools"]
async fn the_debian_package() {
    let mut user = User::new().await;
    let script = programs::repository().join("deploy/debian/build.sh");
    let built = succeed(Command::new(script).arg(programs::built()).arg(user.home.path()));
    let package = String::from_utf8(built.stdout).unwrap();
    let depends = succeed(Command::new("dpkg-deb").args(["--field", package.trim(), "Depends"]));
    let depends = String::from_utf8(depends.stdout).unwrap();
    assert_eq!(depends.contains(", libc6 (>= 2."), cfg!(target_env = "gnu"), "{depends}");
    let root = user.home.path().join("root");
    succeed(Command::new("dpkg-deb").args(["--extract", package.trim()]).arg(&root));
    assert!(root.join("usr/share/doc/muster/docs/operations/install.md").is_file());
    user.bin = root.join("usr/bin");
    user.run_functions("");
}

/// Someone with a private home directory. Their cluster is wiped at the end.
struct User {
    home: tempfile::TempDir,
    /// The first directory in `PATH`.
    bin: PathBuf,
    /// The user and group, if not those of the test.
    id: Option<u32>,
    /// The words before `muster` in each command.
    launcher: Vec<&'static str>,
    port: u16,
    _turn: ClusterPermit,
}

impl User {
    async fn new() -> Self {
        let turn = ClusterPermit::take().await.unwrap();
        let home = tempfile::Builder::new().permissions(Permissions::from_mode(0o700)).tempdir().unwrap();
        User {
            bin: home.path().to_owned(),
            home,
            id: None,
            launcher: Vec::new(),
            port: free_port(),
            _turn: turn,
        }
    }

    /// Copies the binaries to where `cargo install` puts them. Another process does it: a child of another test would
    /// inherit the open file, which then cannot be executed.
    fn cargo_install(&self, mode: &str) -> PathBuf {
        let bin = self.home.path().canonicalize().unwrap().join(".cargo/bin");
        let binaries = ["muster", "muster-node", "muster-adapter"].map(|name| programs::built().join(name));
        succeed(Command::new("install").args(["-D", "-m", mode, "-t"]).arg(&bin).args(binaries));
        bin
    }

    fn muster(&self, arguments: &str) -> Command {
        let home = self.home.path();
        let mut command = Command::new("env");
        command.args(&self.launcher).arg(self.bin.join("muster"));
        command.args(arguments.split_whitespace()).current_dir(home).env_clear().env("HOME", home);
        command.env("PATH", format!("{}:/usr/sbin:/usr/bin:/sbin:/bin", self.bin.display()));
        command.env("MUSTER_URL", format!("http://127.0.0.1:{}", self.port));
        command.env("MUSTER_KEY_FILE", home.join(".local/state/muster/dev/root.key"));
        if let Some(id) = self.id {
            command.uid(id).gid(id);
        }
        command
    }

    fn up(&self, options: &str) -> Output {
        succeed(&mut self.muster(&format!("dev up --nodes 1 --port-base {} {options}", self.port - 1)))
    }

    /// Invokes `hello`, which is the CLI itself, and a script, which needs the adapter.
    fn run_functions(&self, options: &str) {
        let notes = String::from_utf8(self.up(options).stderr).unwrap();
        assert!(!notes.contains("chmod"), "{notes}");
        succeed(&mut self.muster("new script --lang shell"));
        succeed(&mut self.muster("up script"));
        for function in ["hello", "script"] {
            let invoked = succeed(&mut self.muster(&format!("invoke {function} -d Ada")));
            assert_eq!(String::from_utf8_lossy(&invoked.stdout).trim(), "Hello, Ada!", "{function}");
        }
    }
}

impl Drop for User {
    fn drop(&mut self) {
        let _best_effort = self.muster("dev wipe").output();
    }
}

/// A node's port for clients. Its port for peers is 1000 higher.
fn free_port() -> u16 {
    let mut ports = reserve_ports(16).unwrap().into_iter();
    ports.find(|port| *port <= muster_local::PORT_BASE_MAX && reserve_port(port + 1000).is_ok()).unwrap()
}

fn succeed(command: &mut Command) -> Output {
    let output = command.stdin(Stdio::null()).output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    output
}
