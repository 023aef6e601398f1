//! `muster promote`: deploys the code that one environment has run, with the settings of another.

use std::path::{Path, PathBuf};

use muster_client::Client;
use muster_client::api::FunctionSpec;

use super::Options;
use crate::context::Context;
use crate::deployment::accessories::{self, Images};
use crate::deployment::source::Packed;
use crate::deployment::{Flags, Owners, commit, image};
use crate::failure::{ErrorContext, Failure};
use crate::function_file::FunctionFile;
use crate::output::note;

/// Deploy the package that an environment runs to production, without building it again
///
/// The settings are those of production in the directory's `function.toml`, but the promotion admits nobody who is refused now,
/// unless `--allow open` is given.
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  muster up shop --environment staging\n  muster promote shop --from staging"
)]
pub(crate) struct Arguments {
    /// The directory of the project
    #[arg(default_value = ".", value_name = "DIR")]
    dir: PathBuf,
    /// The environment whose package is deployed
    #[arg(long, value_name = "ENVIRONMENT")]
    from: String,
    /// Deploy to this environment instead of production
    #[arg(long, value_name = "ENVIRONMENT")]
    to: Option<String>,
    #[command(flatten)]
    owners: Owners,
    #[command(flatten)]
    flags: Flags,
}

pub(crate) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let Arguments { dir, from, to, owners, flags } = arguments;
    if to.as_ref() == Some(&from) {
        return Err(Failure::Usage("--from and --to name the same environment".into()));
    }
    let options = Options { environment: to, promoted_from: Some(from), flags, owners, ..Options::default() };
    super::deploy_and_report(context, &dir, &options).await
}

/// `file` with the code of `source`, which is the file of another environment.
pub(super) async fn pack(
    client: &Client,
    dir: &Path,
    source: &FunctionFile,
    mut file: FunctionFile,
) -> Result<Packed, Failure> {
    let from = &source.name;
    let versions = client.versions(from).await.doing(format_args!("list the versions of `{from}`"))?;
    let ran = versions.first().ok_or_else(|| Failure::failed(format!("`{from}` has no version")))?;
    let packages = accessories::prepare(client, dir, &mut file, Images::Promote(from)).await?;
    let given = image::Given::of(&file);
    let mut spec = file.spec;
    ran.promote_into(&mut spec)
        .map_err(|why| Failure::failed(format!("nothing was changed: `{from}` {why}")))?;
    if spec.image.is_some() {
        let before = image::deployed(client, &file.name).await?;
        image::complete(client, &file.name, &mut spec, given, image::recorded(&ran.spec), before.as_ref())
            .await?;
    }
    let commit = spec.commit.as_deref().map(|commit| format!(", commit {}", commit::short(commit)));
    let commit = commit.unwrap_or_default();
    note(&format!(
        "promoting the code of `{from}`, version {}{commit}, deployed by {}",
        ran.version,
        ran.author()
    ));
    let commands = |spec: &FunctionSpec| (spec.command.clone(), spec.release.clone(), spec.workers.clone());
    if commands(&source.spec) != commands(&ran.spec) {
        note(&format!("  function.toml has other commands than `{from}` has run with"));
    }
    if source.build.is_some() && (source.build != file.build || ran.spec.env != spec.env) {
        note(&format!("  `build` does not run again, so its output has the variables of `{from}`"));
    }
    Ok(Packed { name: file.name, spec, packages, dir: dir.to_owned(), composed: file.composed })
}
