//! The options of all commands, and the client that they describe.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, ValueEnum};
use muster_client::{Client, Consistency, Key, Options};

use super::failure::{ErrorContext, Failure};
use super::logins::Logins;
use super::output::{Format, Output, note};
use super::shell::ShellAccess;

pub(super) const DEFAULT_URL: &str = "http://127.0.0.1:8081";

/// A key file has one line. A longer file is not a key file.
pub(super) const KEY_FILE_MAX: u64 = 16 * 1024;

#[derive(Args)]
#[command(next_help_heading = "Global options")]
pub(super) struct GlobalOptions {
    /// Addresses of the cluster's nodes, separated by commas. If one fails, the next is used [default: those of `muster
    /// login`, or http://127.0.0.1:8081]
    #[arg(
        long,
        global = true,
        env = "MUSTER_URL",
        hide_env_values = true,
        value_delimiter = ',',
        value_name = "URL"
    )]
    pub(super) url: Vec<String>,
    /// Use the cluster that `muster login --name NAME` has saved, in place of MUSTER_URL and MUSTER_KEY
    #[arg(long, global = true, value_name = "NAME")]
    pub(super) cluster: Option<String>,
    /// API key. Other users of this machine may see it, so prefer --key-file or MUSTER_KEY [env: MUSTER_KEY]
    #[arg(long, global = true, value_name = "KEY", conflicts_with = "key_file")]
    pub(super) key: Option<String>,
    /// File with the API key [env: MUSTER_KEY_FILE]
    #[arg(long, global = true, value_name = "FILE")]
    pub(super) key_file: Option<PathBuf>,
    /// Act as this account: a team of yours, or any account for an admin [default: the team of `muster login --as`]
    #[arg(long = "as", global = true, env = "MUSTER_AS", hide_env_values = true, value_name = "ACCOUNT")]
    pub(super) acting: Option<String>,
    /// PEM file with the certificate authorities to trust for https:// nodes, instead of the system's
    #[arg(long, global = true, env = "MUSTER_CA_FILE", hide_env_values = true, value_name = "FILE")]
    pub(super) ca_file: Option<PathBuf>,
    /// Output format
    #[arg(long, short, global = true, value_enum, default_value_t, value_name = "FORMAT")]
    pub(super) output: Format,
    /// How long to wait for a response, such as 500ms, 10s or 2m
    #[arg(long, global = true, value_parser = super::human::parse_duration, value_name = "DURATION")]
    pub(super) timeout: Option<Duration>,
    /// Consistency of reads: `local` works without a quorum, but may return stale data
    #[arg(long, global = true, value_enum, default_value_t, value_name = "HOW")]
    pub(super) consistency: ConsistencyName,
}

#[derive(Clone, Copy, Default, ValueEnum)]
pub(super) enum ConsistencyName {
    #[default]
    Linearizable,
    Local,
}

/// What every command needs.
pub(super) struct Context {
    pub(super) client: Client,
    /// The arguments of `client`, for commands that create more clients.
    pub(super) urls: Vec<String>,
    pub(super) key: Option<Key>,
    /// The value of `--as`, or else the team of the login. `key` sends it.
    pub(super) acting: Option<String>,
    /// Whether `--as` or its variable has chosen the account.
    pub(super) names_account: bool,
    pub(super) options: Options,
    /// The value of `--timeout`.
    pub(super) timeout: Option<Duration>,
    pub(super) output: Output,
    /// For commands that the user may run next.
    pub(super) access: ShellAccess,
}

impl Context {
    /// Fails before the command has begun if the caller may not act as the chosen account.
    pub(super) async fn check_acting(&self) -> Result<(), Failure> {
        let Some(account) = &self.acting else { return Ok(()) };
        // The status of the cluster is needed most when there is no quorum.
        let client = self.client.clone().with_consistency(Consistency::Local);
        let chosen = if self.names_account { "" } else { ", which `muster login --as` has chosen" };
        client.caller().await.map(drop).doing(format_args!("act as `{account}`{chosen}"))
    }
}

pub(super) fn context(global: &GlobalOptions) -> Result<Context, Failure> {
    let given = urls_of(global.url.iter().map(String::as_str));
    let key = key_from_options(global)?;
    let key = match global.cluster {
        // The key in the environment is probably another cluster's.
        Some(_) => key,
        None => key.map_or_else(key_from_environment, |key| Ok(Some(key)))?,
    };
    let logins = if global.cluster.is_some() || given.is_empty() || key.is_none() {
        Logins::load()?
    } else {
        Logins::default()
    };
    let login = if global.cluster.is_some() || given.is_empty() {
        logins.chosen(global.cluster.as_deref())?
    } else {
        logins.of_urls(&given)
    };
    let urls = match login {
        Some(login) if global.cluster.is_some() || given.is_empty() => login.urls.clone(),
        _ if given.is_empty() => vec![DEFAULT_URL.to_owned()],
        _ => given,
    };
    let ca_file = global.ca_file.clone().filter(|file| !file.as_os_str().is_empty());
    let ca_file = ca_file.or_else(|| login?.ca_file.clone());
    let options = options(&urls, ca_file, global.timeout);
    // The team goes with the login's key. Another key may be another person's.
    let team = if key.is_none() { login.and_then(|login| login.team.clone()) } else { None };
    let key = key.or_else(|| login.map(|login| login.key.clone()));
    let key = key.map(|key| parse_key(&key, "the API key")).transpose()?;
    let acting = global.acting.clone().filter(|account| !account.is_empty());
    let names_account = acting.is_some();
    let acting = acting.or(team);
    let key = match (key, &acting) {
        (Some(key), Some(account)) => {
            Some(key.acting_as(account).map_err(|error| Failure::Usage(format!("in --as: {error}")))?)
        }
        (key, _) => key,
    };
    let consistency = match global.consistency {
        ConsistencyName::Linearizable => Consistency::Linearizable,
        ConsistencyName::Local => Consistency::Local,
    };
    let client = Client::with_options(&urls, key.clone(), options.clone())
        .map_err(|error| Failure::Usage(error.to_string()))?
        .with_consistency(consistency);
    if let Some(fault) = muster_outbound::rule().fault_for(client.node()) {
        note(&format!("warning: {fault}"));
    }
    let output = Output::new(global.output);
    let access = ShellAccess::new(global);
    Ok(Context { client, urls, key, acting, names_account, options, timeout: global.timeout, output, access })
}

pub(super) fn urls_of<'a>(given: impl Iterator<Item = &'a str>) -> Vec<String> {
    given.map(|url| url.trim().to_owned()).filter(|url| !url.is_empty()).collect()
}

pub(super) fn options(urls: &[String], ca_file: Option<PathBuf>, timeout: Option<Duration>) -> Options {
    let mut options = Options { ca_file, ..Options::default() };
    if let Some(timeout) = timeout {
        options.deadline = timeout;
        // A node gets all the time, except what the others need if it does not respond.
        let nodes = u32::try_from(urls.len()).unwrap_or(u32::MAX).max(1);
        let share = timeout / nodes;
        options.attempt_timeout = timeout - options.attempt_timeout.min(share) * (nodes - 1);
        options.connect_timeout = options.connect_timeout.min(share);
        options.invoke_timeout = Some(timeout);
    }
    options
}

/// The API key in `--key` or `--key-file`.
pub(super) fn key_from_options(global: &GlobalOptions) -> Result<Option<String>, Failure> {
    match (&global.key, &global.key_file) {
        (Some(text), _) => parse_key(text, "--key").map(|_| Some(text.clone())),
        (None, Some(file)) => read_key(file).map(Some),
        (None, None) => Ok(None),
    }
}

pub(super) fn key_from_environment() -> Result<Option<String>, Failure> {
    let set = |name: &str| std::env::var_os(name).filter(|value: &OsString| !value.is_empty());
    match (set("MUSTER_KEY"), set("MUSTER_KEY_FILE")) {
        (Some(text), _) => {
            let text = text.to_string_lossy().into_owned();
            parse_key(&text, "MUSTER_KEY").map(|_| Some(text))
        }
        (None, Some(file)) => read_key(Path::new(&file)).map(Some),
        (None, None) => Ok(None),
    }
}

pub(super) fn read_key(file: &Path) -> Result<String, Failure> {
    let shown = file.display();
    let cannot =
        |why: &dyn std::fmt::Display| Failure::Usage(format!("cannot read the key file {shown}: {why}"));
    let size = std::fs::metadata(file).map_err(|e| cannot(&e))?.len();
    if size > KEY_FILE_MAX {
        return Err(cannot(&"it is too long to hold a key"));
    }
    let text = muster_files::text::read(file).map_err(|e| cannot(&e))?;
    parse_key(&text, &shown.to_string())?;
    Ok(text.trim().to_owned())
}

pub(super) fn parse_key(text: &str, origin: &str) -> Result<Key, Failure> {
    Key::new(text).map_err(|error| Failure::Usage(format!("in {origin}: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_gets_the_timeout_except_what_the_others_need() {
        for (timeout_s, nodes, want_s) in [
            (None, 3, 10),
            (Some(60), 1, 60),
            (Some(60), 3, 40),
            (Some(12), 2, 6),
            (Some(2), 1, 2),
            (Some(5), 0, 5),
        ] {
            let options = options(&vec![String::new(); nodes], None, timeout_s.map(Duration::from_secs));
            assert_eq!(options.attempt_timeout.as_secs(), want_s, "{timeout_s:?} {nodes}");
        }
    }
}
