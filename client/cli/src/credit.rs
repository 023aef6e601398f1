//! `muster credit`: what an account has paid in advance.

use muster_client::api::Credit;

use super::completion;
use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::human::moment;
use super::output::{Table, note};

/// Show and top up an account's prepaid credit
#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    chosen: Chosen,
}

#[derive(clap::Args)]
struct Chosen {
    /// The account [default: your own]
    #[arg(add = completion::accounts())]
    account: Option<String>,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Show the balance and the last top-ups
    Show(Chosen),
    /// Add credit. This makes the account prepaid: it is refused once its credit is used up
    Add {
        /// The account
        #[arg(add = completion::accounts())]
        account: String,
        /// In the currency of its plan, such as 50.00. A negative amount undoes a top-up
        #[arg(allow_negative_numbers = true)]
        amount: String,
        /// Such as the id of the payment. A top-up with the same reference is added only once
        #[arg(long, value_name = "TEXT")]
        reference: Option<String>,
    },
    /// Return a prepaid account to invoices
    End {
        /// The account
        #[arg(add = completion::accounts())]
        account: String,
    },
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let Context { client, output, .. } = context;
    match arguments.command.unwrap_or(Command::Show(arguments.chosen)) {
        Command::Show(Chosen { account }) => {
            let account = match account {
                Some(account) => account,
                None => client.caller().await.doing("find your account")?.account,
            };
            let credit =
                client.credit(&account).await.doing(format_args!("show the credit of `{account}`"))?;
            output.show(&credit, || balance(&credit).to_string())?;
            output.append(&top_ups(&credit))
        }
        Command::Add { account, amount, reference } => {
            let added = client.add_credit(&account, &amount, reference.as_deref()).await;
            let credit = added.changing(format_args!("add credit to `{account}`"))?;
            // Without a reference, only the client's own retry can be a repeat.
            if credit.repeated && reference.is_some() {
                note("this top-up was added before: nothing was changed");
            }
            output.show(&credit, || balance(&credit).to_string())
        }
        Command::End { account } => {
            client.end_credit(&account).await.changing(format_args!("return `{account}` to invoices"))?;
            note(&format!("account `{account}` pays by invoice"));
            Ok(())
        }
    }
}

pub(super) fn balance(credit: &Credit) -> Table {
    let state = match credit {
        Credit { prepaid: false, .. } => "pays by invoice",
        Credit { used_up: true, .. } => "prepaid, used up",
        Credit { low: true, .. } => "prepaid, low",
        _ => "prepaid",
    };
    let mut table = Table::new(&["ACCOUNT", ">CREDIT", "CURRENCY", "STATE"]);
    table.row([credit.account.as_str(), &credit.balance, &credit.currency, state].map(str::to_owned));
    table
}

fn top_ups(credit: &Credit) -> Table {
    let mut table = Table::new(&["ADDED", ">AMOUNT", "REFERENCE"]);
    for top_up in &credit.top_ups {
        table.row([moment(&top_up.at), top_up.amount.clone(), top_up.reference.clone()]);
    }
    table
}
