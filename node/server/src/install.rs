//! `muster-node install`: sets up a host, with the files of `deploy/systemd`.

use std::fs::{self, Permissions};
use std::net::{IpAddr, Ipv6Addr};
use std::os::unix::fs::{PermissionsExt, lchown};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail, ensure};
use muster_util::random;
use nix::unistd::{User, geteuid};

use crate::Config;

const UNIT: &str = include_str!("../../../deploy/systemd/muster.service");
const BACKUP_UNIT: &str = include_str!("../../../deploy/systemd/muster-backup.service");
const BACKUP_TIMER: &str = include_str!("../../../deploy/systemd/muster-backup.timer");
const FOR_DOCKER: &str = include_str!("../../../deploy/systemd/docker.conf");
const FOR_SANDBOX: &str = include_str!("../../../deploy/systemd/sandbox.conf");

const USER: &str = "muster";
const CONFIG: &str = "/etc/muster/node.toml";
const SECRET: &str = "/etc/muster/peer.secret";
const TOKEN: &str = "/etc/muster/join.token";
const STATE: &str = "/var/lib/muster";
/// Where the Debian package has the program. It also has the units.
const PACKAGED: &str = "/usr/bin/muster-node";

#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  muster-node install --address 10.0.0.1
  muster-node install --address 10.0.0.2 --join 10.0.0.1 --token-file join.token
  muster-node install --address 10.0.0.1 --members 10.0.0.1,10.0.0.2,10.0.0.3 --secret-file peer.secret")]
pub(crate) struct Install {
    /// This host's IP address or name, as the other nodes reach it
    #[arg(long, value_name = "HOST")]
    address: String,
    /// All hosts that found the cluster, in the same order on each of them [default: this host alone]
    #[arg(
        long,
        value_name = "HOST,…",
        value_delimiter = ',',
        requires = "secret_file",
        conflicts_with = "join"
    )]
    members: Vec<String>,
    /// The secret that the founding hosts share: `openssl rand -hex 32 > peer.secret`
    #[arg(long, value_name = "FILE", conflicts_with = "join")]
    secret_file: Option<PathBuf>,
    /// Hosts of an existing cluster, to which this one is added
    #[arg(long, value_name = "HOST[:PORT],…", value_delimiter = ',', requires = "token_file")]
    join: Vec<String>,
    /// The token of `muster cluster token`
    #[arg(long, value_name = "FILE", requires = "join")]
    token_file: Option<PathBuf>,
    /// What runs the functions. For `sandbox`, the node runs as root. `process` isolates nothing
    #[arg(long, default_value = "sandbox", value_parser = ["sandbox", "docker", "process"])]
    engine: String,
    /// The port for clients
    #[arg(long, default_value_t = 8081, value_name = "PORT")]
    http_port: u16,
    /// The port for other nodes
    #[arg(long, default_value_t = 9081, value_name = "PORT")]
    peer_port: u16,
    /// Replace a configuration or secret that differs
    #[arg(long)]
    force: bool,
    /// Write the files below this directory, and create no user
    #[arg(long, value_name = "DIR", default_value = "/")]
    root: PathBuf,
    /// Only print the configuration, for example in a container. It names the given files instead of copies
    #[arg(long)]
    print: bool,
}

impl Install {
    /// Returns what the operator has to do next.
    pub(crate) fn run(self) -> anyhow::Result<String> {
        let given = self.secret_file.as_ref().or(self.token_file.as_ref());
        let copy = if self.join.is_empty() { SECRET } else { TOKEN };
        let config = self.config(given.filter(|_| self.print).map_or(Path::new(copy), PathBuf::as_path))?;
        toml::from_str::<Config>(&config)?.validate()?;
        if self.print {
            return Ok(config);
        }
        let is_this_host = self.root == Path::new("/");
        ensure!(!is_this_host || geteuid().is_root(), "only root can install a node: use sudo");
        let credential = match given {
            Some(file) => {
                muster_files::text::read(file).with_context(|| format!("cannot read {}", file.display()))?
            }
            None => muster_files::text::read(self.path(SECRET))
                .unwrap_or_else(|_| data_encoding::HEXLOWER.encode(&random::bytes::<32>())),
        };
        ensure!(credential.trim().len() >= 32, "the secret or token must have at least 32 characters");
        for (path, text) in [(CONFIG, &config), (copy, &credential)] {
            let differs =
                muster_files::text::read(self.path(path)).is_ok_and(|present| present.trim() != text.trim());
            ensure!(
                self.force || !differs || path == TOKEN,
                "{} exists with other content: `--force` replaces it",
                self.path(path).display()
            );
        }

        // The host's tools and the new folders need the usual modes. Private files get theirs before their content.
        nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
        let user = if is_this_host && self.engine != "sandbox" { Some(service_user()?) } else { None };
        for (path, text) in [(CONFIG, &config), (copy, &credential)] {
            self.write(path, text.as_bytes(), 0o640)?;
            lchown(self.path(path), None, user.as_ref().map(|user| user.gid.as_raw()))?;
        }
        fs::create_dir_all(self.path(STATE))?;
        fs::set_permissions(self.path(STATE), Permissions::from_mode(0o700))?;
        // If it has data, systemd gives all of it to the unit's user.
        if let Some(user) = user.filter(|_| !self.path(STATE).join("data").exists()) {
            lchown(STATE, Some(user.uid.as_raw()), Some(user.gid.as_raw()))?;
        }
        self.install_units()?;
        let config = self.path(CONFIG).display().to_string();
        Ok(format!(
            "The configuration is in {config}. Start the node with:\n\n    \
             systemctl daemon-reload && systemctl enable muster && systemctl restart muster\n\n\
             When a majority runs, the cluster's first host writes the admin key to {STATE}/root.key.\n\
             For daily backups, put the key of an operator in /etc/muster/backup.key and enable muster-backup.timer."
        ))
    }

    /// `credential`: the file with the secret or the token.
    fn config(&self, credential: &Path) -> anyhow::Result<String> {
        let Install { address, engine, http_port, peer_port, .. } = self;
        let at = |host: &str, port: &u16| match host.parse::<Ipv6Addr>() {
            Ok(_) => format!("[{host}]:{port}"),
            Err(_) if host.contains(':') => host.to_owned(),
            Err(_) => format!("{host}:{port}"),
        };
        let members = if self.members.is_empty() { std::slice::from_ref(address) } else { &self.members };
        if let Some(host) = members.iter().find(|host| at(host, http_port) == **host) {
            bail!("`{host}` must have no port or scheme: use --http-port and --peer-port");
        }
        let position = members.iter().position(|member| member == address);
        let id = position.with_context(|| format!("--members must contain this host, {address}"))? + 1;
        let any = if matches!(address.parse(), Ok(IpAddr::V6(_))) { "::" } else { "0.0.0.0" };
        let listener = |port| format!("listen = {:?}\nadvertise = {:?}\n", at(any, port), at(address, port));
        let (http, peer) = (listener(http_port), listener(peer_port));
        let common = format!(
            "data_dir = \"{STATE}/data\"\n\n[secrets]\nkey_file = \"{STATE}/secrets.key\"\n\n[engine]\nkind = {engine:?}\n\n\
             [http]\n{http}\n[peer]\n{peer}"
        );
        if !self.join.is_empty() {
            let addresses: Vec<String> = self.join.iter().map(|host| at(host, peer_port)).collect();
            return Ok(format!("{common}\n[join]\naddresses = {addresses:?}\ntoken_file = {credential:?}\n"));
        }
        let mut config = format!("node_id = {id}\n{common}secret_file = {credential:?}\n");
        if id == 1 {
            config += &format!("\n[bootstrap]\nroot_key_file = \"{STATE}/root.key\"\nmembers = [\n");
            for (id, host) in (1..).zip(members) {
                config += &format!(
                    "  {{ id = {id}, http = {:?}, peer = {:?} }},\n",
                    at(host, http_port),
                    at(host, peer_port)
                );
            }
            config += "]\n";
        }
        Ok(config)
    }

    /// Programs outside of `/usr` are copied there, because the unit hides home folders and `/tmp`.
    fn install_units(&self) -> anyhow::Result<()> {
        let mut program = std::env::current_exe()?;
        if !program.starts_with("/usr") {
            for name in ["muster-node", "muster-adapter", "muster"] {
                let content = fs::read(program.with_file_name(name))
                    .with_context(|| format!("{name} must be next to this binary"))?;
                self.write(&format!("/usr/local/bin/{name}"), &content, 0o755)?;
            }
            program = "/usr/local/bin/muster-node".into();
        }
        let cli = format!("{} ", program.with_file_name("muster").display());
        for (name, unit) in [
            ("muster.service", UNIT.replace(PACKAGED, &program.to_string_lossy())),
            ("muster-backup.service", BACKUP_UNIT.replace("/usr/bin/muster ", &cli)),
            ("muster-backup.timer", BACKUP_TIMER.to_owned()),
        ] {
            if program != Path::new(PACKAGED) || !self.path("/lib/systemd/system").join(name).exists() {
                self.write(&format!("/etc/systemd/system/{name}"), unit.as_bytes(), 0o644)?;
            }
        }
        let loopback = if self.address.parse::<Ipv6Addr>().is_ok() { "[::1]" } else { "127.0.0.1" };
        let for_backups = format!("[Service]\nEnvironment=MUSTER_URL=http://{loopback}:{}\n", self.http_port);
        self.write("/etc/systemd/system/muster-backup.service.d/node.conf", for_backups.as_bytes(), 0o644)?;
        let for_engine = match self.engine.as_str() {
            "sandbox" => FOR_SANDBOX,
            "docker" => FOR_DOCKER,
            _ => "# The process engine needs no further rights.\n",
        };
        self.write("/etc/systemd/system/muster.service.d/engine.conf", for_engine.as_bytes(), 0o644)
    }

    fn path(&self, absolute: &str) -> PathBuf {
        self.root.join(absolute.trim_start_matches('/'))
    }

    /// Replaces a file in one step, also that of a running program.
    fn write(&self, path: &str, content: &[u8], mode: u32) -> anyhow::Result<()> {
        let path = self.path(path);
        let write = || {
            let folder = path.parent().unwrap_or(&self.root);
            fs::create_dir_all(folder)?;
            let file =
                tempfile::Builder::new().permissions(Permissions::from_mode(mode)).tempfile_in(folder)?;
            fs::write(&file, content)?;
            file.as_file().sync_all()?;
            anyhow::Ok(file.persist(&path)?)
        };
        write().map(drop).with_context(|| format!("cannot write {}", path.display()))
    }
}

fn service_user() -> anyhow::Result<User> {
    if User::from_name(USER)?.is_none() {
        let options = [
            "--system",
            "--user-group",
            "--no-create-home",
            "--home-dir",
            STATE,
            "--shell",
            "/usr/sbin/nologin",
            USER,
        ];
        Command::new("useradd").args(options).status().context("cannot run `useradd`")?;
    }
    User::from_name(USER)?.with_context(|| format!("cannot create the user `{USER}`"))
}
