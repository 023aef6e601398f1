//! `muster versions`: the versions of a function.

use muster_client::List;
use muster_client::api::Version;

use super::changes::{changes, program};
use super::confirm::Confirmation;
use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::human::moment;
use super::output::{Table, note};
use super::paging::Paging;
use super::{completion, nouns};

/// The digits of a digest in the table.
const DIGITS: usize = 8;

/// List the versions of a function, the newest first, with what each has changed
///
/// CODE is the beginning of the digest of the image or package.
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  muster versions hello\n  muster rollback hello --to 3")]
pub(super) struct Arguments {
    /// The function
    #[arg(value_name = "NAME")]
    name: String,
    #[command(flatten)]
    paging: Paging,
}

#[derive(clap::Subcommand)]
pub(super) enum Verb {
    /// List the versions of a function, the newest first
    List(Arguments),
    /// Show a version. `-o yaml` has its whole spec
    Show(Chosen),
    /// Delete a version that no alias names. The current one is first repeated under a new number
    Delete {
        #[command(flatten)]
        chosen: Chosen,
        #[command(flatten)]
        confirmation: Confirmation,
    },
}

#[derive(clap::Args)]
pub(super) struct Chosen {
    /// The function
    #[arg(add = completion::functions())]
    name: String,
    /// The number of the version
    #[arg(value_name = "VERSION")]
    number: u64,
}

impl Verb {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        match self {
            Verb::List(arguments) => run(context, arguments).await,
            Verb::Show(Chosen { name, number }) => {
                let what = format!("version {number} of function `{name}`");
                let all = context.client.versions(&name).await.doing(format_args!("show {what}"))?;
                let version = nouns::find(all.clone(), &what, |version| version.version == number)?;
                let public = public_by_settings(context, &name).await?;
                let health = health(context, &name).await?;
                context.output.show(&version, || {
                    table(std::slice::from_ref(&version), &all, &public, &health).only_row()
                })
            }
            Verb::Delete { chosen: Chosen { name, number }, confirmation } => {
                let what = format!("version {number} of function `{name}`");
                confirmation.require(&format!("delete {what}"))?;
                context.client.delete_version(&name, number).await.changing(format_args!("delete {what}"))?;
                note(&format!("{what} deleted"));
                Ok(())
            }
        }
    }
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let name = arguments.name;
    let versions = arguments.paging.read(&context.client, List::versions(&name)).await;
    let versions = versions.doing(format_args!("list the versions of function `{name}`"))?;
    let all =
        context.client.versions(&name).await.doing(format_args!("list the versions of function `{name}`"))?;
    let public = public_by_settings(context, &name).await?;
    let health = health(context, &name).await?;
    context.output.list(&versions, &format!("versions of function `{name}`"), || {
        table(&versions, &all, &public, &health)
    })
}

/// The versions and aliases that their own settings make public.
async fn public_by_settings(context: &Context, name: &str) -> Result<Vec<String>, Failure> {
    let found = context.client.function_settings(name).await;
    let found = found.doing(format_args!("read the settings of function `{name}`"))?;
    Ok(found.settings.into_iter().filter(|(_, own)| own.public == Some(true)).map(|(of, _)| of).collect())
}

async fn health(context: &Context, name: &str) -> Result<String, Failure> {
    let function = context.client.function(name).await;
    Ok(function.doing(format_args!("read function `{name}`"))?.health)
}

/// `health` is the function's, so it describes only the current version.
fn state(current: bool, worked: bool, health: &str) -> &'static str {
    match (current, worked) {
        (true, _) if health == "release_failed" => "current, release failed",
        (true, _) => "current",
        (false, true) => "worked",
        (false, false) => "never ready",
    }
}

/// `all` also has the versions before those that are shown, the newest first.
fn table(versions: &[Version], all: &[Version], public: &[String], health: &str) -> Table {
    let mut table =
        Table::new(&[">VERSION", "ALIASES", "?BY", "CREATED", "CODE", "COMMIT", "STATE", "CHANGES"]);
    for version in versions {
        let aliases = version.aliases.iter().map(|(alias, weight)| format!("{alias}={weight}"));
        let state = state(version.current, version.worked, health);
        let changed = match (version.restores, all.iter().find(|other| other.version < version.version)) {
            (Some(restored), _) => format!("restores {restored}"),
            (None, Some(before)) => changes(&before.spec, &version.spec).join(", "),
            (None, None) => program(&version.spec),
        };
        let is_public =
            public.iter().any(|of| *of == version.version.to_string() || version.aliases.contains_key(of));
        table.row([
            version.version.to_string(),
            aliases.collect::<Vec<_>>().join(", "),
            version.author(),
            moment(&version.created_at),
            code(version),
            version.spec.commit.as_deref().map(super::deployment::commit::short).unwrap_or_default(),
            if is_public { format!("{state}, public") } else { state.to_owned() },
            changed,
        ]);
    }
    table
}

/// The beginning of the digest of the version's package or image, which tells it apart from other versions.
fn code(version: &Version) -> String {
    let digest = version.spec.package.as_ref().or(version.image_id.as_ref());
    let digits = digest.map(|digest| digest.trim_start_matches("sha256:").chars().take(DIGITS));
    digits.map(Iterator::collect).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::state;

    #[test]
    fn a_failed_release_marks_only_the_current_version() {
        assert_eq!(state(true, false, "release_failed"), "current, release failed");
        assert_eq!(state(false, true, "release_failed"), "worked");
        assert_eq!(state(true, true, "ok"), "current");
    }
}
