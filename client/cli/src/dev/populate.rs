//! Functions and accounts that a cluster gets at its start.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::{Duration, Instant};

use muster_client::api::{Action, CreateKey, Function, FunctionSpec, Role};
use muster_client::{Client, Consistency, Error, Key, Options};
use muster_local::{Cluster, Engine};

use super::super::cluster::today;
use super::super::failure::ErrorContext;
use super::super::function_file;
use super::super::output::note;
use super::Failure;

/// How long a node may take to apply what another one has accepted.
const KNOWN_WITHIN: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(50);
const EXAMPLE: &str = "hello";
const EXAMPLE_ARGUMENTS: [&str; 2] = ["dev", "serve-hello"];

/// An account and the functions that it may invoke, as `NAME=FUNCTION,…`.
#[derive(Clone, Debug)]
pub(super) struct Account {
    name: String,
    functions: Vec<String>,
}

impl FromStr for Account {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (name, functions) = text.split_once('=').ok_or("expected NAME=FUNCTION,…")?;
        // The key's file is named after it.
        let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
        if name.is_empty() || !name.chars().all(is_plain) || name == "root" {
            return Err(format!("`{name}` cannot be the name of an account"));
        }
        Ok(Account { name: name.to_owned(), functions: functions.split(',').map(str::to_owned).collect() })
    }
}

/// Deploys functions and creates accounts. Returns when every node knows them.
pub(super) async fn populate(
    cluster: &Cluster,
    functions: &[PathBuf],
    with_example: bool,
    accounts: &[Account],
) -> Result<(), Failure> {
    let root_key = cluster.root_key().unwrap_or_default();
    let client = client(cluster.numbers().map(|n| cluster.url(n)), &root_key)?;
    let status = client.cluster().await.doing("learn the cluster's id")?;
    cluster.save_id(&status.cluster_id.unwrap_or_default())?;
    // A local cluster is often off for weeks, and its user sees this machine's date.
    if let Err(error) = client.confirm_date(&today().to_string()).await {
        note(&format!("warning: the cluster's clock may be wrong: {error}"));
    }

    let mut specs = BTreeMap::new();
    for file in functions {
        let file = function_file::read(file, false)?;
        specs.insert(file.name, file.spec);
    }
    if with_example && let Some(spec) = example(&client).await? {
        specs.insert(EXAMPLE.to_owned(), spec);
    }
    for (name, spec) in &specs {
        client.put_function(name, spec).await.changing(format_args!("deploy function `{name}`"))?;
    }
    if cluster.settings().engine == Engine::Sandbox {
        super::super::nodes::note_limitations(&client.nodes().await.doing("list the nodes")?);
    }
    let mut keys = Vec::new();
    for account in accounts {
        keys.push(create(cluster, &client, account).await?);
    }
    for n in cluster.numbers() {
        let root = client_of(cluster, n, &root_key)?;
        for name in specs.keys() {
            until_known(n, || async { root.function(name).await.map(drop) }).await?;
        }
        for key in &keys {
            let client = client_of(cluster, n, key)?;
            until_known(n, || async { accepts(&client).await }).await?;
        }
    }
    Ok(())
}

/// The example function, whose program is this one. `None` if a function of the user has its name.
async fn example(client: &Client) -> Result<Option<FunctionSpec>, Failure> {
    let program = std::env::current_exe().ok().and_then(|path| path.to_str().map(str::to_owned));
    let program = program.ok_or_else(|| Failure::failed("cannot find the path of this binary"))?;
    let command: Vec<String> = std::iter::once(program).chain(EXAMPLE_ARGUMENTS.map(str::to_owned)).collect();
    match client.function(EXAMPLE).await {
        // The program may have moved. Settings that the user has changed stay.
        Ok(Function { spec, .. }) => {
            let is_example =
                spec.command.as_ref().is_some_and(|command| command.iter().skip(1).eq(EXAMPLE_ARGUMENTS));
            Ok(is_example.then_some(FunctionSpec { command: Some(command), ..spec }))
        }
        Err(error) if error.status() == Some(404) => {
            let spec = serde_json::json!({ "command": command, "concurrency": 16 });
            serde_json::from_value(spec).map(Some).map_err(|error| Failure::failed(error.to_string()))
        }
        Err(error) => Err(error).doing(format_args!("read function `{EXAMPLE}`")),
    }
}

/// Creates an account with a key, if it does not have them, and returns the key.
async fn create(cluster: &Cluster, client: &Client, account: &Account) -> Result<String, Failure> {
    let Account { name, functions } = account;
    match client.create_account(name, Role::User).await {
        Err(error) if error.status() != Some(409) => {
            return Err(error).changing(format_args!("create account `{name}`"));
        }
        Ok(_) | Err(_) => {}
    }
    for function in functions {
        let granted = client.put_grant(name, function, &[Action::Invoke]).await;
        granted.changing(format_args!("allow `{name}` to invoke `{function}`"))?;
    }
    let file = format!("{name}.key");
    if let Some(key) = cluster.folder().read(&file)
        && accepts(&client_of(cluster, 1, &key)?).await.is_ok()
    {
        return Ok(key);
    }
    let created = client.create_key(name, &CreateKey::default()).await;
    let key = created.changing(format_args!("create a key for `{name}`"))?.key;
    cluster.folder().write(&file, &format!("{key}\n"))?;
    Ok(key)
}

/// Whether a node takes the client's key; any other refusal shows that it does.
async fn accepts(client: &Client) -> Result<(), Error> {
    match client.functions().await {
        Err(error) if matches!(error.status(), None | Some(401 | 500..)) => Err(error),
        Ok(_) | Err(_) => Ok(()),
    }
}

async fn until_known<F>(n: u64, ask: impl Fn() -> F) -> Result<(), Failure>
where
    F: Future<Output = Result<(), Error>>,
{
    let began = Instant::now();
    loop {
        match ask().await {
            Ok(()) => return Ok(()),
            Err(error) if began.elapsed() >= KNOWN_WITHIN => {
                return Err(error).doing(format_args!("see the new functions and accounts on node {n}"));
            }
            Err(_) => tokio::time::sleep(POLL).await,
        }
    }
}

fn client(urls: impl Iterator<Item = String>, key: &str) -> Result<Client, Failure> {
    let key = Key::new(key).doing("use the cluster's keys")?;
    Client::with_options(urls, Some(key), Options::default()).doing("connect to the cluster")
}

/// A client that learns what one node knows.
fn client_of(cluster: &Cluster, n: u64, key: &str) -> Result<Client, Failure> {
    Ok(client(std::iter::once(cluster.url(n)), key)?.with_consistency(Consistency::Local))
}
