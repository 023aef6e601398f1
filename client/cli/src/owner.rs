//! `muster owner`: transfer a function to another account.

use super::completion;
use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::output::note;

/// Transfer a function to another account, which pays for it from now on
#[derive(clap::Args)]
pub(super) struct Arguments {
    /// The function
    #[arg(add = completion::functions())]
    name: String,
    /// The new owner
    #[arg(add = completion::accounts())]
    account: String,
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let Arguments { name, account } = arguments;
    let changed = context.client.wire().set_owner(&name, &account).await;
    changed.changing(format_args!("transfer function `{name}` to account `{account}`"))?;
    note(&format!("function `{name}` now belongs to account `{account}`"));
    Ok(())
}
