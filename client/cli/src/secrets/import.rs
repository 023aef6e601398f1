//! `muster secret import`: a secret for each variable of a `.env` file.

use std::collections::BTreeMap;
use std::path::PathBuf;

use muster_client::Client;
use muster_client::api::Consequence;
use muster_core::functions::check_secret_variable;
use muster_core::secrets::SecretName;
use muster_project::dotenv::Dotenv;

use crate::consent::Consent;
use crate::context::Context;
use crate::failure::{ErrorContext, Failure};
use crate::output::note;
use crate::ticket::patiently;
use crate::{file, function_file};

#[derive(clap::Args)]
pub(super) struct Arguments {
    /// The file with lines such as NAME=VALUE; `-` for standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Put this before each secret's name, such as `shop.`, because all functions of an account share its secrets
    #[arg(long, value_name = "PREFIX")]
    prefix: Option<String>,
    /// The same as --allow replace: replace secrets even if only other apps use them
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    consent: Consent,
}

/// The name of the secret for each variable.
type Names<'a> = BTreeMap<&'a str, String>;

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let file = Dotenv::read(&arguments.file)?;
    for warning in &file.warnings {
        note(&format!("warning: in {}, {warning}", file::shown(&arguments.file)));
    }
    let names = arguments.names(&file)?;
    let secrets: Vec<_> = names.values().map(String::as_str).collect();
    super::namesakes::check(context, &secrets).await?;
    let values = names.iter().map(|(variable, name)| (name.clone(), file.variables[*variable].clone()));
    store(&context.client, &arguments, &values.collect()).await?;
    note(
        "to pass them as variables, add this to the end of function.toml, and move any other `secret_env` into it:",
    );
    let table = BTreeMap::from([("secret_env", names)]);
    context.output.show(&table, || toml::to_string(&table).expect("strings can be written as TOML"))
}

async fn store(
    client: &Client,
    arguments: &Arguments,
    values: &BTreeMap<String, String>,
) -> Result<(), Failure> {
    let app = function_file::read(&arguments.file.with_file_name(function_file::NAME), true).ok();
    let by_prefix = arguments.prefix.as_ref().map(|prefix| prefix.trim_end_matches(['.', '-', '_']));
    let app = app.as_ref().map(|app| app.name.as_str()).or(by_prefix);
    let client = client.clone().allowing(arguments.force.then_some(Consequence::Replace));
    let import = async |client: &Client| patiently(|| client.import_secrets(values, app)).await;
    let imported = arguments.consent.send(&client, import).await.changing("import the secrets")?;
    for (what, names) in [("created", &imported.created), ("replaced", &imported.replaced)] {
        names.iter().for_each(|name| note(&format!("secret `{name}` {what}")));
    }
    if !imported.unchanged.is_empty() {
        note(&format!("{} of {} secrets are unchanged", imported.unchanged.len(), values.len()));
    }
    if !imported.functions.is_empty() {
        note(&format!("new instances of {} get the new values", imported.functions.join(", ")));
    }
    Ok(())
}

impl Arguments {
    fn names<'a>(&self, file: &'a Dotenv) -> Result<Names<'a>, Failure> {
        let mut names = Names::new();
        for (variable, value) in &file.variables {
            if let Err(invalid) = check_secret_variable(variable) {
                note(&format!("skipped: `{variable}` {}", invalid.problem));
            } else if value.is_empty() {
                note(&format!(
                    "skipped: `{variable}` is empty, which a secret cannot be: if the app needs it, set it in `env`"
                ));
            } else {
                // The name of a secret cannot begin with `_`.
                let prefix =
                    self.prefix.as_deref().unwrap_or(if variable.starts_with('_') { "env" } else { "" });
                let name = format!("{prefix}{variable}");
                name.parse::<SecretName>()
                    .map_err(|why| Failure::Usage(format!("nothing was stored: {why}")))?;
                if names.values().any(|other| *other == name) {
                    return Err(Failure::Usage(format!(
                        "nothing was stored: two variables would share the secret `{name}`: use --prefix"
                    )));
                }
                names.insert(variable, name);
            }
        }
        if names.is_empty() {
            return Err(Failure::Usage(format!("{} has no value to import", file::shown(&self.file))));
        }
        Ok(names)
    }
}
