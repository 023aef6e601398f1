//! `muster statement`: what an account pays for a month.

use muster_client::api::{CurrencyTotal, MonthSummary, Statement, StatementCredit};
use muster_client::{List, StatementQuery};

use super::confirm::Confirmation;
use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::nouns;
use super::output::{Table, note};
use super::paging::Paging;

/// Show what an account pays for a month
#[derive(clap::Args)]
pub(super) struct Arguments {
    /// The account
    account: String,
    /// The month in UTC, such as 2026-11 [default: the current month]
    #[arg(long, value_name = "MONTH")]
    month: Option<String>,
    /// Show what the account would pay with each plan
    #[arg(long, conflicts_with = "csv")]
    compare: bool,
    /// Show what deleted accounts with this name owe, in place of the present one
    #[arg(long, conflicts_with = "compare")]
    deleted: bool,
    /// Print the lines as CSV: as they are, or in the columns of FOCUS (1.0 by default), which tools for cloud costs read
    #[arg(long, value_enum, num_args = 0..=1, default_missing_value = "lines", value_name = "COLUMNS")]
    csv: Option<Columns>,
}

#[derive(clap::Subcommand)]
pub(super) enum Verb {
    /// List what each account pays for a month, including deleted accounts
    List(ListArguments),
    Show(Arguments),
    /// Make the statements of a month that has ended final
    Close {
        /// The month in UTC, such as 2026-11
        month: String,
        #[command(flatten)]
        confirmation: Confirmation,
    },
    #[command(hide = true)]
    Delete(nouns::Ignored),
}

#[derive(clap::Args)]
pub(super) struct ListArguments {
    /// The month in UTC, such as 2026-11 [default: the current month]
    #[arg(long, value_name = "MONTH")]
    month: Option<String>,
    /// Only the accounts that have or had this name
    #[arg(long, value_name = "NAME")]
    account: Option<String>,
    /// Print all lines as one CSV file: for an accounting system, or in the columns of FOCUS
    #[arg(long, value_enum, num_args = 0..=1, default_missing_value = "lines", value_name = "COLUMNS")]
    #[arg(conflicts_with_all = ["limit", "after"])]
    csv: Option<Columns>,
    #[command(flatten)]
    paging: Paging,
}

impl Verb {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        match self {
            Verb::List(arguments) => list(context, arguments).await,
            Verb::Close { month, confirmation } => {
                let close = format!("close the statements of {month}");
                confirmation.require(&close)?;
                let closed = context.client.close_month(&month).await.changing(&close)?;
                context.output.show(&closed, || summary(&closed))
            }
            Verb::Show(arguments) => run(context, arguments).await,
            Verb::Delete(_) => {
                Err(Failure::Usage("statements cannot be deleted: `muster correct` adds a correction".into()))
            }
        }
    }
}

async fn list(context: &Context, arguments: ListArguments) -> Result<(), Failure> {
    let Context { client, output, .. } = context;
    let month = arguments.month.as_deref();
    let account = arguments.account.as_deref();
    if let Some(columns) = arguments.csv {
        return output.print(
            &client.statements_csv(month, account, columns.format()).await.doing("export statements")?,
        );
    }
    let all = arguments
        .paging
        .read(client, List::statements(month, account, true))
        .await
        .doing("list statements")?;
    output.list(&all, "statements", || table(&all))?;
    if output.is_for_people() && account.is_none() {
        note(&summary(&client.month(month).await.doing("add up the statements")?));
    }
    Ok(())
}

fn table(all: &[Statement]) -> Table {
    let mut table =
        Table::new(&["ACCOUNT", "MONTH", "PLAN", ">TOTAL", "?>CREDIT", ">DUE", "CURRENCY", "NOTE"]);
    let has_credit = all.iter().any(|one| one.credit.is_some());
    let none = String::new();
    for one in all {
        let Statement { account, period, plan, currency, total, total_rounded, .. } = one;
        let total = total_rounded.as_ref().unwrap_or(total);
        let (covered, due) = match &one.credit {
            Some(credit) => (&credit.covered, &credit.due_rounded),
            None if has_credit => (&none, total),
            None => (&none, &none),
        };
        table.row([account, period, plan, total, covered, due, currency, &remark(one)].map(String::clone));
    }
    for header in ["CREDIT", "DUE", "NOTE"] {
        table.omit_if_empty(header);
    }
    table
}

fn remark(one: &Statement) -> String {
    let holder = one.holder.filter(|holder| *holder > 1).map(|holder| format!("holder {holder}"));
    holder.into_iter().chain(one.deleted.then(|| "deleted".to_owned())).collect::<Vec<_>>().join(", ")
}

fn summary(month: &MonthSummary) -> String {
    let total = |sum: &CurrencyTotal| {
        let due = sum.due_rounded.as_ref().map(|due| format!(" ({due} due)")).unwrap_or_default();
        format!("{} {}{due}", sum.total_rounded, sum.currency)
    };
    let totals = month.totals.iter().map(total).collect::<Vec<_>>().join(", ");
    let totals = if totals.is_empty() { "nothing" } else { &totals };
    format!("{} is {}; charged: {totals}", month.period, if month.closed { "closed" } else { "open" })
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Columns {
    Lines,
    Focus,
    #[value(name = "focus-1.2")]
    Focus1_2,
    FocusPreview,
}

impl Columns {
    fn format(self) -> &'static str {
        match self {
            Columns::Lines => "csv",
            Columns::Focus => "focus",
            Columns::Focus1_2 => "focus-1.2",
            Columns::FocusPreview => "focus-preview",
        }
    }
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let Context { client, output, .. } = context;
    let Arguments { account, month, compare, deleted, csv } = arguments;
    let read = format!("read the statement of account `{account}`");
    let mut query = StatementQuery::default();
    query.period = month;
    query.deleted = deleted;
    if let Some(columns) = csv {
        return output.print(&client.statement_csv(&account, &query, columns.format()).await.doing(&read)?);
    }
    let own = client.statement(&account, &query).await.doing(&read)?;
    if own.lines.is_empty() && output.is_for_people() {
        note(
            "nothing was charged. If a plan charges for the time of instances, their function's owner pays, unless the \
             function sets `payer = \"callers\"`. Units are free unless the plan prices them for the function's present owner",
        );
    }
    if !compare {
        return output.show(&own, || text(&own));
    }
    let mut all = Vec::new();
    query.period = Some(own.period.clone());
    for plan in client.plans().await.doing("list plans")? {
        query.plan = Some(plan.name);
        all.push(client.statement(&account, &query).await.doing(&read)?);
    }
    output.show(&all, || comparison(&own, &all))
}

fn text(statement: &Statement) -> String {
    let Statement { account, period, plan, currency, lines, total, total_rounded, closed, credit, .. } =
        statement;
    let rounded =
        total_rounded.as_ref().map(|rounded| format!("\nRounded: {rounded} {currency}")).unwrap_or_default();
    let state = if *closed { "final" } else { "can still change" };
    let mut table = Table::new(&[
        "FUNCTION",
        "TENANT",
        "ITEM",
        ">QUANTITY",
        "UNIT",
        ">PRICE",
        &format!(">AMOUNT ({currency})"),
    ]);
    for line in lines {
        let late = line.used_in.as_ref().map(|month| format!(" of {month}")).unwrap_or_default();
        let reason = line.reason.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default();
        let plan = line.plan.as_ref().map(|plan| format!(", plan {plan}")).unwrap_or_default();
        let span = line.from.as_ref().zip(line.to.as_ref());
        let span = span.map(|(from, to)| format!(", {from:.10} to {to:.10}")).unwrap_or_default();
        table.row([
            line.function.clone().unwrap_or_default(),
            line.tenant.clone().unwrap_or_default(),
            format!("{}{late}{plan}{span}{reason}", line.item.replace('_', " ")),
            line.quantity.clone(),
            line.unit.clone(),
            line.price.clone(),
            line.amount.clone(),
        ]);
    }
    table.omit_if_empty("TENANT");
    let mut text = format!(
        "Account {account}, {period}, plan {plan} ({state})\n\n{table}\n\nTotal: {total} {currency}{rounded}"
    );
    if let Some(StatementCredit { covered, due_rounded, .. }) = credit {
        text += &format!("\nCovered by credit: {covered} {currency}\nDue: {due_rounded} {currency}");
    }
    text
}

fn comparison(own: &Statement, all: &[Statement]) -> String {
    let mut table = Table::new(&["PLAN", ">TOTAL", "CURRENCY", ""]);
    for statement in all {
        let is_own = if statement.plan == own.plan { "the account's plan" } else { "" };
        table.row([
            statement.plan.clone(),
            statement.total.clone(),
            statement.currency.clone(),
            is_own.to_owned(),
        ]);
    }
    format!("What account {} would pay for {} with each plan\n\n{table}", own.account, own.period)
}
