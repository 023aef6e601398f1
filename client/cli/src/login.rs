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
/// the user can read. MUSTER_URL, MUSTER_KEY and options take precedence.
#[derive(clap::Args)]
pub(super) struct LoginArguments {
    /// Addresses of the cluster's nodes, separated by commas. Without them, the saved logins are listed
    #[arg(value_name = "URL")]
    address: Option<String>,
    /// Trust only the certificate authority with this hash, which `muster-node install --tls` and `muster-node doctor` print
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
    let Some(address) = address else {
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
    let functions = client.wire().functions().await.doing("log in")?;
    let name = name.unwrap_or_else(|| DEFAULT.to_owned());
    let file = Logins::update(|logins| {
        logins.clusters.insert(name.clone(), Login { urls, key, ca_file });
        logins.current = Some(name);
    })?;
    note(&format!("logged in: the key may use {} functions; saved in {}", functions.len(), file.display()));
    for variable in ["MUSTER_URL", "MUSTER_KEY", "MUSTER_KEY_FILE"] {
        if std::env::var_os(variable).is_some_and(|value| !value.is_empty()) {
            note(&format!("{variable} is set and takes precedence"));
        }
    }
    Ok(())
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
        .map(|(name, login)| LoginRow { name, urls: &login.urls, current: is_current(name) })
        .collect();
    output.list(&shown, "saved logins: `muster login URL` makes one", || {
        let mut table = Table::new(&["NAME", "USED", "URLS"]);
        for one in &shown {
            table.row([
                one.name.to_owned(),
                if one.current { "yes" } else { "" }.to_owned(),
                one.urls.join(", "),
            ]);
        }
        table
    })
}

fn ask_for_key() -> Result<String, Failure> {
    let cannot = |error: io::Error| Failure::failed(format!("cannot read the key: {error}"));
    let text = match io::stdin().is_terminal() {
        true => read_secret("API key: ").map_err(cannot)?,
        false => {
            let mut text = String::new();
            io::stdin().lock().take(KEY_FILE_MAX).read_line(&mut text).map_err(cannot)?;
            text
        }
    };
    match text.trim() {
        "" => {
            Err(Failure::Usage("no API key was given: type it, or `muster login URL < root.key`".to_owned()))
        }
        key => Ok(key.to_owned()),
    }
}
