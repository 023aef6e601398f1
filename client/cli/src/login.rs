//! `muster login` and `muster logout`.

use std::io::{self, BufRead, IsTerminal, Read};

use muster_client::Client;
use serde::Serialize;

use super::context::{GlobalOptions, KEY_FILE_MAX, context, key_from_options, options, parse_key, urls_of};
use super::failure::{ErrorContext, Failure};
use super::logins::{DEFAULT, Login, Logins};
use super::output::{Output, Table, note};
use super::pin::Pin;
use super::terminal::read_secret;

/// Remember a cluster and its API key, so that commands need neither --url nor --key
///
/// The key is asked for, or read from standard input. It is kept in the user's configuration directory, in a file that only
/// the user can read. MUSTER_URL, MUSTER_KEY and options take precedence. With `--as TEAM`, also without a URL, the login
/// remembers the team. `--as` with your own account undoes that.
#[derive(clap::Args)]
pub(super) struct LoginArguments {
    /// Addresses of the cluster's nodes, separated by commas. Without them, the saved logins are listed
    #[arg(value_name = "URL")]
    address: Option<String>,
    /// Trust only the certificate authority with this hash, which `muster-node install` and `muster-node doctor` print
    #[arg(long, value_name = "sha256:HEX", requires = "address")]
    pin: Option<Pin>,
    /// Sign in with a browser through the cluster's identity provider. The key is valid for some hours
    #[arg(long, requires = "address")]
    oidc: bool,
    /// The port of this machine to which the browser returns, if the provider accepts only some [default: any]
    #[arg(long, requires = "oidc", default_value_t = 0, hide_default_value = true)]
    port: u16,
    /// Let the browser return to `localhost` instead of 127.0.0.1, as Microsoft Entra requires
    #[arg(long, requires = "oidc")]
    localhost: bool,
    /// A name for this cluster, for `--cluster NAME` [default: default]. Without URL: use this login from now on
    #[arg(long)]
    name: Option<String>,
    /// Print the API key that commands use, for other tools such as curl
    #[arg(long, conflicts_with_all = ["address", "name"])]
    print_key: bool,
}

/// Forget a cluster and its API key. The key stays valid
#[derive(clap::Args)]
pub(super) struct LogoutArguments {
    /// The name of the login [default: the one that is used now]
    #[arg(long)]
    name: Option<String>,
}

#[derive(Serialize)]
struct LoginRow<'a> {
    name: &'a str,
    urls: &'a [String],
    current: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    team: Option<&'a str>,
}

pub(super) async fn login(global: GlobalOptions, arguments: LoginArguments) -> Result<(), Failure> {
    let LoginArguments { address, pin, oidc, port, localhost, name, print_key } = arguments;
    if print_key {
        let context = context(&global)?;
        let key = context
            .key
            .ok_or_else(|| Failure::Usage("there is no API key: `muster login URL` saves one".into()))?;
        return context.output.show(&key.secret(), || key.secret().to_owned());
    }
    let logins = Logins::load()?;
    // MUSTER_AS is meant for one shell.
    let has_option =
        std::env::args_os().any(|word| word == "--as" || word.as_encoded_bytes().starts_with(b"--as="));
    let acting = if has_option { global.acting.as_deref() } else { None };
    let Some(address) = address else {
        if let Some(account) = acting {
            return change_team(&global, &logins, name, account).await;
        }
        let Some(name) = name else { return list(&Output::new(global.output), &logins) };
        logins.chosen(Some(&name))?;
        Logins::update(|logins| logins.current = Some(name.clone()))?;
        note(&format!("commands use the cluster `{name}` from now on"));
        return Ok(());
    };
    let urls = urls_of(address.split(','));
    let ca_file = global.ca_file.as_deref().filter(|file| !file.as_os_str().is_empty());
    let ca_file = match pin {
        Some(pin) => Some(Logins::save_authority(pin, &pin.fetch(&urls, global.timeout).await?)?),
        None => ca_file.map(std::path::absolute).transpose()?,
    };
    let options = options(&urls, ca_file.clone(), global.timeout);
    let key = match key_from_options(&global)? {
        _ if oidc => {
            let client = Client::with_options(&urls, None, options.clone())
                .map_err(|error| Failure::Usage(error.to_string()))?;
            let signed_in = super::oidc::sign_in(&client, port, localhost).await?;
            note(&format!("signed in as `{}`", signed_in.account));
            signed_in.key.key
        }
        Some(key) => key,
        None => ask_for_key()?,
    };
    let client = Client::with_options(&urls, Some(parse_key(&key, "the key")?), options)
        .map_err(|error| Failure::Usage(error.to_string()))?;
    let functions = client.functions().await.doing("log in")?;
    let name = name.unwrap_or_else(|| DEFAULT.to_owned());
    let mut login = Login { urls, key, ca_file, team: None };
    let earlier = logins.clusters.get(&name);
    if let Some(account) = acting {
        login.team = team_for(&global, &login, account).await?;
    } else if let Some(earlier) = earlier
        && let Some(team) = &earlier.team
        && login.urls.iter().any(|url| earlier.has_url(url))
    {
        // A key from a sign-in is replaced every day.
        let teams = client.caller().await.doing("look up your teams")?.teams;
        login.team = teams.into_iter().map(|membership| membership.team).find(|own| own == team);
    }
    let team = login.team.clone();
    let file = Logins::update(|logins| {
        logins.clusters.insert(name.clone(), login);
        logins.current = Some(name);
    })?;
    note(&format!("logged in: the key may use {} functions; saved in {}", functions.len(), file.display()));
    if let Some(team) = team {
        note(&format!("commands act as `{team}`"));
    } else if let Some(team) = earlier.and_then(|earlier| earlier.team.as_ref()) {
        note(&format!("commands no longer act as `{team}`: `muster login --as TEAM` chooses a team"));
    }
    note_variables();
    Ok(())
}

/// Lets a saved login act as `account`, and uses that login from now on.
async fn change_team(
    global: &GlobalOptions,
    logins: &Logins,
    name: Option<String>,
    account: &str,
) -> Result<(), Failure> {
    let name = name.or_else(|| global.cluster.clone()).or_else(|| logins.current.clone());
    let Some((login, name)) = logins.chosen(name.as_deref())?.zip(name) else {
        return Err(Failure::Usage(format!(
            "there is no login: `muster login URL --as {account}` makes one"
        )));
    };
    let team = team_for(global, login, account).await?;
    Logins::update(|logins| {
        if let Some(login) = logins.clusters.get_mut(&name) {
            login.team = team;
        }
        logins.current = Some(name.clone());
    })?;
    note(&format!("commands use the cluster `{name}` and act as `{account}` from now on"));
    note_variables();
    Ok(())
}

/// Checks that the key of a login may act as `account`. Returns `None` for its own account.
async fn team_for(global: &GlobalOptions, login: &Login, account: &str) -> Result<Option<String>, Failure> {
    let options = options(&login.urls, login.ca_file.clone(), global.timeout);
    let client = (parse_key(&login.key, "the key")?.acting_as(account))
        .and_then(|key| Client::with_options(&login.urls, Some(key), options))
        .map_err(|error| Failure::Usage(error.to_string()))?;
    let caller = client.caller().await.doing(format_args!("act as `{account}`"))?;
    Ok(caller.person.is_some().then_some(caller.account))
}

fn note_variables() {
    for variable in ["MUSTER_URL", "MUSTER_KEY", "MUSTER_KEY_FILE", "MUSTER_AS"] {
        if std::env::var_os(variable).is_some_and(|value| !value.is_empty()) {
            note(&format!("{variable} is set and takes precedence"));
        }
    }
}

pub(super) fn logout(arguments: LogoutArguments) -> Result<(), Failure> {
    let logins = Logins::load()?;
    let Some(name) = arguments.name.or_else(|| logins.current.clone()) else {
        note("not logged in");
        return Ok(());
    };
    logins.chosen(Some(&name))?;
    Logins::update(|logins| {
        logins.clusters.remove(&name);
        if logins.current.as_ref() == Some(&name) {
            logins.current = None;
        }
    })?;
    note(&format!("forgot the cluster `{name}`; its key is still valid: `muster keys revoke` ends that"));
    Ok(())
}

fn list(output: &Output, logins: &Logins) -> Result<(), Failure> {
    let is_current = |name: &String| logins.current.as_ref() == Some(name);
    let shown: Vec<LoginRow<'_>> = logins
        .clusters
        .iter()
        .map(|(name, login)| LoginRow {
            name,
            urls: &login.urls,
            current: is_current(name),
            team: login.team.as_deref(),
        })
        .collect();
    output.list(&shown, "saved logins: `muster login URL` makes one", || {
        let mut table = Table::new(&["NAME", "USED", "TEAM", "URLS"]);
        for one in &shown {
            table.row([
                one.name.to_owned(),
                if one.current { "yes" } else { "" }.to_owned(),
                one.team.unwrap_or_default().to_owned(),
                one.urls.join(", "),
            ]);
        }
        table.omit_if_empty("TEAM");
        table
    })
}

fn ask_for_key() -> Result<String, Failure> {
    let cannot = |error: io::Error| Failure::failed(format!("cannot read the key: {error}"));
    let text = if io::stdin().is_terminal() {
        read_secret("API key: ").map_err(cannot)?
    } else {
        let mut text = String::new();
        io::stdin().lock().take(KEY_FILE_MAX).read_line(&mut text).map_err(cannot)?;
        text
    };
    match text.trim() {
        "" => {
            Err(Failure::Usage("no API key was given: type it, or `muster login URL < root.key`".to_owned()))
        }
        key => Ok(key.to_owned()),
    }
}
