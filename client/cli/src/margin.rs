//! `muster margin`: what was charged against what the hosts cost.

use muster_client::api::Margin;

use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::output::Table;

/// Compare what accounts are charged with what the hosts cost
#[derive(clap::Args)]
#[command(after_help = "The cost of a host is `cost_per_hour` in its node's configuration.")]
pub(super) struct Arguments {
    /// The month in UTC, such as 2026-11 [default: the current month]
    #[arg(long, value_name = "MONTH")]
    month: Option<String>,
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let margin = context.client.margin(arguments.month.as_deref()).await.doing("show the margin")?;
    context.output.show(&margin, || text(&margin))
}

fn text(margin: &Margin) -> String {
    let mut table = Table::new(&["ACCOUNT", "FUNCTION", ">CHARGED", ">COST", ">MARGIN"]);
    for row in &margin.rows {
        table.row([
            row.account.clone(),
            row.function.clone().unwrap_or_default(),
            row.charged.clone(),
            row.cost.clone(),
            row.margin.clone(),
        ]);
    }
    let nodes: Vec<String> = margin.nodes_without_cost.iter().map(u64::to_string).collect();
    let fields = [
        ("Charged", margin.charged.clone()),
        ("Cost", margin.cost.clone()),
        ("of this idle", margin.idle_cost.clone()),
        ("Margin", margin.margin.clone()),
        ("Nodes without `cost_per_hour`", nodes.join(", ")),
        ("Left out, in another currency", margin.accounts_left_out.join(", ")),
    ];
    format!("{}, in {}\n\n{table}\n\n{}", margin.period, margin.currency, Table::of_fields(&fields))
}
