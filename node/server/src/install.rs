//! `muster-node install`: sets up a host. `units` writes the files for systemd, and `uninstall` removes them.
//! `next_steps` tells the operator how to go on.

mod next_steps;
mod tree;
pub(crate) mod uninstall;
pub(crate) mod units;

use std::fs::{self, Permissions};
use std::net::{IpAddr, Ipv6Addr};
use std::os::unix::fs::{PermissionsExt, chown, lchown};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail, ensure};
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, FromArgMatches};
use muster_agent::config::EngineChoice;
use muster_files::atomic;
use muster_identity::join_token::Token;
use muster_util::random;
use nix::unistd::{User, geteuid};

use crate::config::{self, Config};
use crate::doctor::{self, Origin, Peer, Subject};
use crate::invitations;
use tree::Tree;

pub(crate) const USER: &str = "muster";
pub(crate) const CONFIG: &str = "/etc/muster/node.toml";
const SECRET: &str = "/etc/muster/peer.secret";
const TOKEN: &str = "/etc/muster/join.token";
pub(crate) const STATE: &str = "/var/lib/muster";
const HTTP_PORT: u16 = 8081;
const PEER_PORT: u16 = 9081;

#[derive(Args, Debug)]
#[command(after_help = "Examples:
  muster-node install --address 10.0.0.1 --invite 10.0.0.2,10.0.0.3
  muster-node install --address 10.0.0.1 --plain-http
  muster-node install --address 10.0.0.1 --data-dir /srv/muster
  muster-node install --address 10.0.0.2 --join 10.0.0.1 --token-file join.token
  muster-node install --address 10.0.0.1 --members 10.0.0.1,10.0.0.2,10.0.0.3 --secret-file peer.secret")]
pub(crate) struct Install {
    /// This host's IP address or name, as the other nodes reach it
    #[arg(long, value_name = "HOST", required_unless_present = "keep_config")]
    address: Option<String>,
    /// Serve clients without TLS, as behind a proxy on a trusted network. Give it on all hosts
    #[arg(long)]
    plain_http: bool,
    /// Serve clients over TLS, which is the default
    #[arg(long, hide = true, conflicts_with = "plain_http")]
    tls: bool,
    /// Further hosts of the new cluster. Prints the command for each of them, which works for an hour
    #[arg(long, value_name = "HOST,…", value_delimiter = ',', conflicts_with_all = ["members", "join", "print"])]
    invite: Vec<String>,
    /// All hosts that found the cluster, in the same order on each of them [default: this host alone]
    #[arg(
        long,
        value_name = "HOST,…",
        value_delimiter = ',',
        requires = "secret_file",
        conflicts_with = "join"
    )]
    members: Vec<String>,
    /// The secret that the founding hosts share: `(umask 077; openssl rand -hex 32 > peer.secret)`
    #[arg(long, value_name = "FILE", conflicts_with = "join")]
    secret_file: Option<PathBuf>,
    /// Hosts of an existing cluster, to which this one is added
    #[arg(long, value_name = "HOST[:PORT],…", value_delimiter = ',', requires = "join_token")]
    join: Vec<String>,
    /// The token of `muster cluster token`
    #[arg(long, value_name = "FILE", requires = "join", group = "join_token")]
    token_file: Option<PathBuf>,
    /// The token itself, in place of --token-file. Other users of this host may see it until it is used
    #[arg(long, value_name = "TOKEN", requires = "join", group = "join_token", conflicts_with = "print")]
    token: Option<String>,
    /// What runs the functions. For `sandbox`, the node runs as root. `process` isolates nothing, and sets `engine.trusted`
    #[arg(long, default_value = "sandbox", value_parser = ["sandbox", "docker", "process"])]
    engine: String,
    /// The failure domain of this host, such as its rack or data center. Voters and instances spread over the zones
    #[arg(long, value_name = "NAME", conflicts_with = "keep_config", value_parser = NonEmptyStringValueParser::new())]
    zone: Option<String>,
    /// Serve each function at NAME.DOMAIN. Give all hosts the same, and point `*.DOMAIN` at them
    #[arg(long, value_name = "DOMAIN", conflicts_with = "keep_config")]
    apps_domain: Option<String>,
    /// The port for clients
    #[arg(long, default_value_t = HTTP_PORT, value_name = "PORT")]
    http_port: u16,
    /// The port for other nodes
    #[arg(long, default_value_t = PEER_PORT, value_name = "PORT")]
    peer_port: u16,
    /// The directory for the node's data. Keys stay in /var/lib/muster [default: that of the present configuration, or
    /// /var/lib/muster/data]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Keep the present configuration, and write the units for it: after an upgrade, or a change of `data_dir` or the engine
    #[arg(long, conflicts_with_all = [
        "address", "members", "secret_file", "join", "token_file", "engine", "http_port", "peer_port", "data_dir", "force", "print",
        "tls", "plain_http", "invite", "token"
    ])]
    keep_config: bool,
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
    /// Returns the findings of `doctor`, and what the operator has to do next.
    pub(crate) async fn run(self) -> anyhow::Result<String> {
        let tree = Tree(std::path::absolute(&self.root).context("`--root` must name a directory")?);
        let present = if self.print { None } else { present_data_dir(&tree) };
        let data_dir = self.data_dir.clone().or(present.clone()).unwrap_or_else(default_data_dir);
        let given = self.secret_file.as_deref().or(self.token_file.as_deref());
        let copy = if self.join.is_empty() { SECRET } else { TOKEN };
        let text = if self.keep_config {
            muster_files::text::read(tree.path(CONFIG))
                .with_context(|| format!("`--keep-config` cannot read {}", tree.path(CONFIG).display()))?
        } else {
            check_data_dir(&data_dir).context("`--data-dir` cannot be used")?;
            let is_new = self.print || !has_earlier_config(&tree);
            let printed = if self.print { given } else { None };
            self.config(printed.unwrap_or(Path::new(copy)), &data_dir, is_new)?
        };
        let config = Config::parse(&text, Path::new(CONFIG))?;
        if self.print {
            return Ok(text);
        }
        ensure!(!tree.is_this_host() || geteuid().is_root(), "only root can install a node: use sudo");
        check_data_dir(&config.data_dir).context("`data_dir` cannot be used")?;
        self.check_invited()?;
        let files = match &self.token {
            _ if self.keep_config => Vec::new(),
            Some(token) => {
                ensure!(
                    Token::parse(token).is_some(),
                    "`--token` is not a token: copy all of it, from `mj_` on"
                );
                vec![(CONFIG, text), (TOKEN, token.clone())]
            }
            None => vec![(CONFIG, text), (copy, credential(&tree, given)?)],
        };
        for (path, text) in &files {
            let differs =
                muster_files::text::read(tree.path(path)).is_ok_and(|present| present.trim() != text.trim());
            ensure!(
                self.force || !differs || *path == TOKEN,
                "{} exists with other content: `--force` replaces it, and `--keep-config` only writes the units",
                tree.path(path).display()
            );
        }

        // The host's tools and the new folders need the usual modes. Private files get theirs before their content.
        nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
        let needs_user = tree.is_this_host() && config.engine.kind != EngineChoice::Sandbox;
        let user = needs_user.then(service_user).transpose()?;
        create_directories(&tree, &config.data_dir, user.as_ref())?;
        for (path, text) in &files {
            tree.write(path, text.as_bytes(), 0o640)?;
        }
        for path in [CONFIG, SECRET, TOKEN].map(|path| tree.path(path)).iter().filter(|path| path.exists()) {
            lchown(path, None, user.as_ref().map(|user| user.gid.as_raw()))?;
        }
        units::install(&tree, &config)?;

        let left = present.filter(|dir| *dir != config.data_dir && tree.path(dir).join("format").exists());
        let left = left.map(|dir| {
            format!(
                "The data in {} was not moved. Stop the node and move it, or the node starts empty.\n",
                dir.display()
            )
        });
        let exposed = given.filter(|file| doctor::is_readable_by_all(file)).map(|file| {
            format!("Every user can read {}. Delete it: the node has its own copy.\n", file.display())
        });
        let subject = self.subject(&tree, config.clone());
        let tokens = self.invite_hosts(&subject.config, user.as_ref())?;
        let next = self.next_steps(&tree, &config, crate::cluster_tls::pin(&subject.config), &tokens);
        let findings = doctor::after_install(subject).await;
        Ok(format!("{findings}\n\n{}{}{next}", left.unwrap_or_default(), exposed.unwrap_or_default()))
    }

    fn check_invited(&self) -> anyhow::Result<()> {
        for (index, host) in self.invite.iter().enumerate() {
            let is_name =
                !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
            ensure!(
                is_name || host.parse::<IpAddr>().is_ok(),
                "`--invite`: `{host}` must be an IP address or a name, without a port"
            );
            let is_repeated = self.invite[..index].contains(host) || self.address.as_ref() == Some(host);
            ensure!(
                !is_repeated,
                "`--invite` must name each of the other hosts once, and `{host}` is repeated"
            );
        }
        Ok(())
    }

    /// Returns a token for each host of `--invite`. The paths of `config` are those of the written files.
    fn invite_hosts(&self, config: &Config, user: Option<&User>) -> anyhow::Result<Vec<Token>> {
        let Some(bootstrap) = config.bootstrap.as_ref() else {
            return Ok(Vec::new());
        };
        if self.invite.is_empty() {
            return Ok(Vec::new());
        }
        let authority =
            crate::credentials::peer_keys(config)?.authority().context("the node has no peer secret")?;
        let (tokens, text) = invitations::create(self.invite.len(), authority);
        let file = invitations::path(bootstrap);
        atomic::write(&file, &text, atomic::PRIVATE)
            .and_then(|()| lchown(&file, user.map(|user| user.uid.as_raw()), None))
            .with_context(|| format!("cannot write {}", file.display()))?;
        Ok(tokens)
    }

    /// What `doctor` checks. Only the first host has the other founders in its configuration.
    fn subject(&self, tree: &Tree, mut config: Config) -> Subject {
        let founders = self.members.iter().filter(|host| Some(*host) != self.address.as_ref());
        let founders = founders
            .map(|host| Peer { address: at(host, &self.peer_port), http: Some(at(host, &self.http_port)) });
        let peers = if self.members.is_empty() { Peer::all_in(&config) } else { founders.collect() };
        let root_key = config.bootstrap.as_mut().map(|bootstrap| &mut bootstrap.root_key_file);
        let token = config.join.as_mut().and_then(|join| join.token_file.as_mut());
        let backups = config.backup.as_mut().and_then(|backup| backup.local_dir_mut());
        let secret = config.peer.secret_file.as_mut();
        let key = config.secrets.key_file.as_mut();
        for path in [root_key, token, backups, secret, key, Some(&mut config.data_dir)].into_iter().flatten()
        {
            *path = tree.path(&*path);
        }
        Subject {
            config,
            peers,
            origin: if tree.is_this_host() { Origin::Installed } else { Origin::Staged },
        }
    }

    /// `credential`: the file with the secret or the token. Only a new installation gets backups.
    fn config(&self, credential: &Path, data_dir: &Path, is_new: bool) -> anyhow::Result<String> {
        let Install { address, engine, http_port, peer_port, .. } = self;
        let address = address.as_ref().context("give --address")?;
        let members = if self.members.is_empty() { std::slice::from_ref(address) } else { &self.members };
        if let Some(host) = members.iter().find(|host| at(host, http_port) == **host) {
            bail!("`{host}` must have no port or scheme: use --http-port and --peer-port");
        }
        let position = members.iter().position(|member| member == address);
        let id = position.with_context(|| format!("--members must contain this host, {address}"))? + 1;
        let any = if matches!(address.parse(), Ok(IpAddr::V6(_))) { "::" } else { "0.0.0.0" };
        let listener = |port| format!("listen = {:?}\nadvertise = {:?}\n", at(any, port), at(address, port));
        let http = listener(http_port);
        let peer = listener(peer_port);
        let data_dir = toml::Value::from(data_dir.to_string_lossy().into_owned());
        let zone = self.zone.as_deref().map(toml::Value::from);
        let labels = zone.map(|zone| format!("labels = {{ zone = {zone} }}\n")).unwrap_or_default();
        let domain = self.apps_domain.as_deref().map(toml::Value::from);
        let apps = domain.map(|domain| format!("apps_domain = {domain}\n")).unwrap_or_default();
        let tls = if self.plain_http { "" } else { "cluster_tls = true\n" };
        let trusted = if engine == "process" { "trusted = true\n" } else { "" };
        let (metrics, backup) = if is_new {
            ("metrics_need_key = true\n", format!("[backup]\ndir = \"{STATE}/backups\"\n\n"))
        } else {
            Default::default()
        };
        let common = format!(
            "data_dir = {data_dir}\n{labels}\n[secrets]\nkey_file = \"{STATE}/secrets.key\"\n\n[engine]\nkind = {engine:?}\n{trusted}\n\
             {backup}[http]\n{http}{tls}{metrics}{apps}\n[peer]\n{peer}"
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
}

/// The configuration that `install` writes without options.
pub(crate) fn default_config() -> anyhow::Result<Config> {
    let command = Install::augment_args(clap::Command::new("install"));
    let install =
        Install::from_arg_matches(&command.try_get_matches_from(["install", "--address=127.0.0.1"])?)?;
    Config::parse(&install.config(Path::new(SECRET), &default_data_dir(), true)?, Path::new(CONFIG))
}

fn default_data_dir() -> PathBuf {
    Path::new(STATE).join("data")
}

/// That of the installed configuration, as the host sees it.
fn present_data_dir(tree: &Tree) -> Option<PathBuf> {
    let written = config::written_data_dir(&tree.path(CONFIG)).ok()?;
    Some(Path::new(CONFIG).parent()?.join(written))
}

/// Whether an earlier release has installed this host. A script that repeats its command must find nothing changed.
fn has_earlier_config(tree: &Tree) -> bool {
    let text = muster_files::text::read(tree.path(CONFIG)).unwrap_or_default();
    let config = text.parse::<toml::Table>().unwrap_or_default();
    config.get("http").is_some_and(|http| http.get("metrics_need_key").is_none())
}

fn check_data_dir(dir: &Path) -> anyhow::Result<()> {
    units::quote(dir)?;
    ensure!(
        ![STATE, CONFIG, "/usr/bin"].iter().any(|kept| Path::new(kept).starts_with(dir)),
        "{} contains the node's keys, configuration or binaries: name a directory for the data alone",
        dir.display()
    );
    Ok(())
}

fn at(host: &str, port: &u16) -> String {
    match host.parse::<Ipv6Addr>() {
        Ok(_) => format!("[{host}]:{port}"),
        Err(_) if host.contains(':') => host.to_owned(),
        Err(_) => format!("{host}:{port}"),
    }
}

/// The secret or token in the given file. Without one, the present secret or a new one.
fn credential(tree: &Tree, given: Option<&Path>) -> anyhow::Result<String> {
    let credential = match given {
        Some(file) => {
            muster_files::text::read(file).with_context(|| format!("cannot read {}", file.display()))?
        }
        None => muster_files::text::read(tree.path(SECRET))
            .unwrap_or_else(|_| data_encoding::HEXLOWER.encode(&random::bytes::<32>())),
    };
    ensure!(credential.trim().len() >= 32, "the secret or token must have at least 32 characters");
    Ok(credential)
}

/// Creates the directories that the unit may write to. The node creates the default data directory itself.
fn create_directories(tree: &Tree, data_dir: &Path, user: Option<&User>) -> anyhow::Result<()> {
    let (uid, gid) = user.map(|user| (user.uid.as_raw(), user.gid.as_raw())).unzip();
    let create =
        |dir: &Path| fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()));
    let state = tree.path(STATE);
    let is_default = data_dir == default_data_dir();
    let data_dir = tree.path(data_dir);
    create(&state)?;
    fs::set_permissions(&state, Permissions::from_mode(0o700))?;
    // If it has data, systemd gives all of it to the unit's user.
    if !state.join("data").exists() && !state.join("secrets.key").exists() {
        lchown(&state, uid, gid)?;
    }
    if is_default {
        return Ok(());
    }
    create(&data_dir)?;
    // A directory with files may be somebody else's, so it keeps its owner. `doctor` reports a wrong one.
    if fs::read_dir(&data_dir)?.flatten().all(|entry| entry.file_name() == "lost+found") {
        fs::set_permissions(&data_dir, Permissions::from_mode(0o700))
            .and_then(|()| chown(&data_dir, uid, gid))
            .with_context(|| format!("cannot make {} private", data_dir.display()))?;
    }
    Ok(())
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
