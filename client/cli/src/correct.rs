//! `muster correct`: add an amount to a statement, or take it off.

use muster_client::api::Correction;

use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::output::note;

/// Add a charge or a credit to an account's statement for a month that is still open
#[derive(clap::Args)]
pub(super) struct Arguments {
    /// The account
    account: String,
    /// In the currency of the statement. Negative for a credit, such as -12.50
    #[arg(allow_negative_numbers = true)]
    amount: String,
    /// The reason, which the statement shows
    #[arg(long, value_name = "TEXT")]
    reason: String,
    /// The month in UTC, such as 2026-11 [default: the current month]
    #[arg(long, value_name = "MONTH")]
    month: Option<String>,
    /// Correct the last deleted account with this name, in place of the present one
    #[arg(long)]
    deleted: bool,
    /// Correct the n-th account that had this name
    #[arg(long, value_name = "N", conflicts_with = "deleted")]
    holder: Option<usize>,
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let Arguments { account, amount, reason, month, deleted, holder } = arguments;
    let correction = Correction { amount, reason, period: month, deleted, holder };
    let statement = context.client.correct(&account, &correction).await;
    if statement.as_ref().is_err_and(|error| error.status() == Some(404)) {
        let list = "`muster statement list` shows the statements";
        let (chosen, hint) = match (holder, deleted) {
            (Some(holder), _) => (format!("holder {holder} of the name"), list),
            (None, true) => ("deleted account".to_owned(), list),
            (None, false) => ("present account".to_owned(), "if it was deleted, add --deleted"),
        };
        let month = correction.period.as_deref().unwrap_or("this month");
        return Err(Failure::failed(format!(
            "there is no {chosen} `{account}` with a statement for {month}\n  {hint}"
        )));
    }
    let statement = statement.changing(format_args!("correct the statement of account `{account}`"))?;
    let period = &statement.period;
    let total = &statement.total;
    let currency = &statement.currency;
    note(&format!(
        "the statement of account `{account}` for {period} is corrected: total {total} {currency}"
    ));
    Ok(())
}
