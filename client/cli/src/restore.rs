//! `muster restore`: bring back one app or tenant from a backup.

use std::cell::Cell;
use std::io::{self, Read};

use bytes::Bytes;
use futures_util::{Stream, stream};
use muster_client::api::{Function, RestoredApp};
use muster_client::{Client, Error, RestoreOptions};

use super::consent::Consent;
use super::context::Context;
use super::failure::{ErrorContext, Failure};

const CHUNK_BYTES: u64 = 256 << 10;

/// Bring back one app from a backup, with its secrets, accessories, volumes and tenants
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  muster restore nightly.backup --app shop\n  muster restore s3://backups/muster/ --app shop --name shop-copy\n  muster restore nightly.backup --app notes --tenant ada"
)]
pub(super) struct Arguments {
    /// A backup, a directory or an S3 prefix with backups, or `-` for standard input
    #[arg(value_name = "FILE_OR_URL")]
    backup: String,
    /// The app in the backup
    #[arg(long, value_name = "NAME")]
    app: String,
    /// Restore it as a private copy with this name, without routes, schedules or events
    #[arg(long, value_name = "NEW")]
    name: Option<String>,
    /// The account that gets the app and its secrets [default: its owner in the backup]
    #[arg(long, value_name = "ACCOUNT")]
    owner: Option<String>,
    /// Run the workers of a copy, even if they may consume the queues of the original
    #[arg(long, requires = "name")]
    with_workers: bool,
    /// Restore only the files of this tenant, and leave the app and its other tenants as they are
    #[arg(long, value_name = "ID", conflicts_with = "name", value_parser = crate::tenants::parse)]
    tenant: Option<String>,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let Arguments { backup, app, name, owner, with_workers, tenant, consent } = arguments;
    let client = &context.client;
    let target = name.clone().unwrap_or_else(|| app.clone());
    let previous = match client.function(&target).await {
        Ok(present) => {
            consent.confirmation.ask(&match &tenant {
                Some(tenant) => format!("replace the files of the tenant `{tenant}` of `{target}`"),
                None if present.tenants.is_some() => {
                    format!("replace the code of `{target}`, and the files of all its tenants in the backup")
                }
                None => format!("replace the code and the files of `{target}`"),
            })?;
            Some(present.version)
        }
        // The restore itself says who may do it.
        Err(error) if matches!(error.status(), Some(403 | 404)) => None,
        Err(error) => return Err(error).doing(format_args!("look up function `{target}`")),
    };
    let mut options = RestoreOptions::default();
    options.name = name;
    options.owner = owner;
    options.with_workers = with_workers;
    options.tenant = tenant;
    let input = crate::backup::input::open(&backup).await?;
    let input = Cell::new(Some(input));
    let restore = async |client: &Client| {
        // Only a terminal is asked, and the request repeated, so the backup is not on standard input then.
        let input = match input.take() {
            Some(input) => input,
            None => crate::backup::input::open(&backup)
                .await
                .map_err(|why| Error::Invalid { what: "the backup".to_owned(), why: why.to_string() })?,
        };
        client.restore_app(&app, &options, chunks(input)).await
    };
    let restored = consent.send(client, restore).await;
    let restored = restored.changing(format_args!("restore `{app}` from {backup}"))?;
    if options.tenant.is_some() {
        check_tenants(&restored)?;
        let omitted: String = restored.omitted.iter().map(|what| format!("\nnot restored: {what}")).collect();
        return context
            .output
            .show(&restored, || format!("restored {}{omitted}", restored.restored.join("\n")));
    }
    super::volumes::wait_until_restored(client, &target, previous).await?;
    context.output.show(&restored, || describe(&restored))?;
    check_tenants(&restored)?;
    let function = with_version(client, &target, restored.version).await?;
    super::deployment::wait::for_app(context, &function).await.map(drop)
}

/// The function with the version that the restore has made, although a deployment may have followed.
async fn with_version(client: &Client, name: &str, version: u64) -> Result<Function, Failure> {
    let function = client.function(name).await.doing(format_args!("wait for function `{name}`"))?;
    if function.version == version {
        return Ok(function);
    }
    let versions = client.versions(name).await.doing(format_args!("list the versions of `{name}`"))?;
    match versions.into_iter().find(|kept| kept.version == version) {
        Some(made) => Ok(Function { version, spec: made.spec, ..function }),
        None => Err(Failure::failed(format!("version {version} of `{name}` has been replaced already"))),
    }
}

fn check_tenants(app: &RestoredApp) -> Result<(), Failure> {
    if app.failed.is_empty() { Ok(()) } else { Err(Failure::failed(app.failed.join("\n  "))) }
}

fn chunks(input: Box<dyn Read + Send>) -> impl Stream<Item = io::Result<Bytes>> + Send + 'static {
    stream::try_unfold(input, |mut input| async move {
        let read = move || -> io::Result<_> {
            let mut chunk = Vec::new();
            let bytes = (&mut input).take(CHUNK_BYTES).read_to_end(&mut chunk)?;
            Ok((bytes > 0).then_some((Bytes::from(chunk), input)))
        };
        tokio::task::spawn_blocking(read).await.unwrap_or_else(|panicked| Err(panicked.into()))
    })
}

fn describe(app: &RestoredApp) -> String {
    let RestoredApp { function, owner, version, restored, omitted, .. } = app;
    format!(
        "restored as version {version} of `{function}`, which belongs to `{owner}`:\n  {}\nnot restored:\n  {}",
        restored.join("\n  "),
        omitted.join("\n  ")
    )
}
