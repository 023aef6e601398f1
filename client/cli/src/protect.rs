//! `muster protect`: keep an app from the developers of its team.

use super::completion;
use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::output::note;

/// Let only managers change an app, run commands in it and read its data
///
/// The team's developers still invoke it, and read its state, logs and metrics. Its workers, accessories, secrets, volumes and jobs are protected
/// with it, but not its environments.
#[derive(clap::Args)]
pub(super) struct Arguments {
    /// The app
    #[arg(add = completion::functions())]
    name: String,
    /// End the protection
    #[arg(long)]
    off: bool,
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let Arguments { name, off } = arguments;
    let client = &context.client;
    if off {
        client.unprotect(&name).await.changing(format_args!("end the protection of `{name}`"))?;
        note(&format!("function `{name}` is not protected"));
        return Ok(());
    }
    client.protect(&name).await.changing(format_args!("protect function `{name}`"))?;
    let function = client.function(&name).await.doing(format_args!("read function `{name}`"))?;
    let owner = &function.owner;
    note(&format!("function `{name}` is protected: only the managers of `{owner}` and admins may change it"));
    if let Some(warning) = &function.warning {
        note(&format!("warning: {warning}"));
    }
    Ok(())
}
