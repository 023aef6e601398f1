//! `muster restore`: bring back one app from a backup.

use std::io::{self, Read};

use bytes::Bytes;
use futures_util::{Stream, stream};
use muster_client::RestoreOptions;
use muster_client::api::RestoredApp;

use super::confirm::Confirmation;
use super::context::Context;
use super::failure::{ErrorContext, Failure};

const CHUNK_BYTES: u64 = 256 << 10;

/// Bring back one app from a backup, with its secrets, accessories and volumes
#[derive(clap::Args)]
#[command(
    after_help = "Examples:\n  muster restore nightly.backup --app shop\n  muster restore s3://backups/muster/ --app shop --name shop-copy"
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
    #[command(flatten)]
    confirmation: Confirmation,
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let Arguments { backup, app, name, owner, with_workers, confirmation } = arguments;
    let client = &context.client;
    let target = name.clone().unwrap_or_else(|| app.clone());
    let previous = match client.wire().function(&target).await {
        Ok(present) => {
            confirmation.ask(&format!("replace the code and the files of `{target}`"))?;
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
    let input = crate::backup::input::open(&backup).await?;
    let restored = client.restore_app(&app, &options, chunks(input)).await;
    let restored = restored.changing(format_args!("restore `{app}` from {backup}"))?;
    super::volumes::wait_until_restored(client, &target, previous).await?;
    context.output.show(&restored, || describe(&restored))?;
    let function = client.wire().function(&target).await;
    let function = function.doing(format_args!("wait for function `{target}`"))?;
    super::deploy::wait(context, &function).await.map(drop)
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
