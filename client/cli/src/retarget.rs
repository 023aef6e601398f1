//! `muster retarget`: choose the new owner of a function's target.

use super::completion;
use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::output::note;

/// Let a function send to a target that has a new owner
#[derive(clap::Args)]
pub(super) struct Arguments {
    /// The function or connector that sends
    #[arg(add = completion::functions())]
    name: String,
    /// A function in its `calls`, `sends_events_to`, `on_success` or `on_failure`
    #[arg(add = completion::functions())]
    target: String,
    /// The account that owns the target now
    #[arg(long, value_name = "ACCOUNT")]
    owner: String,
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let Arguments { name, target, owner } = arguments;
    let chosen = context.client.retarget(&name, &target, &owner).await;
    chosen.changing(format_args!("retarget function `{name}`"))?;
    note(&format!("function `{name}` now sends to `{target}` of account `{owner}`"));
    Ok(())
}
