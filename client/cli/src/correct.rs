//! `muster correct`: add an amount to a statement, or take it off.

use muster_client::api::Correction;

use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::output::note;

/// Add a charge or a credit to an account's statement for the current month
#[derive(clap::Args)]
pub(super) struct Arguments {
    /// The account
    account: String,
    /// In the currency of the account's plan. Negative for a credit, such as -12.50
    #[arg(allow_negative_numbers = true)]
    amount: String,
    /// The reason, which the statement shows
    #[arg(long, value_name = "TEXT")]
    reason: String,
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let Arguments { account, amount, reason } = arguments;
    let correction = Correction { amount, reason };
    let statement = context.client.correct(&account, &correction).await;
    let statement = statement.changing(format_args!("correct the statement of account `{account}`"))?;
    let (period, total, currency) = (&statement.period, &statement.total, &statement.currency);
    note(&format!(
        "the statement of account `{account}` for {period} is corrected: total {total} {currency}"
    ));
    Ok(())
}
