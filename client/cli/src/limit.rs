//! `muster limit`: an account's limits.

use std::str::FromStr;

use clap::ValueEnum;
use muster_client::api::{Account, AccountLimits, AtEnd, Budget, BudgetPeriod, Consequence, Limits};
use serde_json::json;

use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::output::{Table, note};
use super::{accounts, completion, credit};

/// Show or set an account's limits
#[derive(clap::Args, Default)]
#[command(
    after_help = "Without options, the limits are shown. For a number, `default` restores the default."
)]
pub(super) struct Arguments {
    /// The account
    #[arg(add = completion::accounts())]
    account: String,
    /// Number of functions
    #[arg(long, value_name = "N")]
    functions: Option<LimitValue>,
    /// Total size of its functions' specs in bytes
    #[arg(long, value_name = "BYTES")]
    spec_bytes: Option<LimitValue>,
    /// Live instances of all its functions
    #[arg(long, value_name = "N")]
    instances: Option<LimitValue>,
    /// Memory that its instances reserve, in MiB
    #[arg(long, value_name = "MIB")]
    memory_mb: Option<LimitValue>,
    /// CPU that its instances reserve, in thousandths of a core
    #[arg(long, value_name = "N")]
    cpu_millis: Option<LimitValue>,
    /// Unpacked size of its packages in bytes
    #[arg(long, value_name = "BYTES")]
    package_bytes: Option<LimitValue>,
    /// Number of secrets
    #[arg(long, value_name = "N")]
    secrets: Option<LimitValue>,
    /// Changes through the API per minute
    #[arg(long, value_name = "N")]
    changes_per_minute: Option<LimitValue>,
    /// Its invocations per second, through all nodes
    #[arg(long, value_name = "N")]
    requests_per_second: Option<LimitValue>,
    /// Its invocations that run or wait at the same time, through all nodes
    #[arg(long, value_name = "N")]
    in_flight: Option<LimitValue>,
    /// What it may use in a month, in the currency of its plan, such as 50.00; `none` removes the budget
    #[arg(long, value_name = "AMOUNT")]
    budget: Option<String>,
    /// What happens when the budget is used up: refuse invocations, admit one per second, or only warn
    #[arg(long, value_enum, value_name = "HOW")]
    at_end: Option<BudgetEndAction>,
}

#[derive(clap::Subcommand)]
pub(super) enum Verb {
    /// List the limits that are set, by account
    List {
        /// Only the limits of this account
        #[arg(add = completion::accounts())]
        account: Option<String>,
    },
    /// Show an account's limits and how much of them it uses
    Show {
        /// The account
        #[arg(add = completion::accounts())]
        account: String,
    },
    /// Restore the default limits of an account, and remove its budget
    Delete {
        /// The account
        #[arg(add = completion::accounts())]
        account: String,
    },
}

impl Verb {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        match self {
            Verb::List { account } => list(context, account.as_deref()).await,
            Verb::Show { account } => run(context, Arguments { account, ..Arguments::default() }).await,
            Verb::Delete { account } => {
                let client = context.client.clone().allowing([Consequence::Money]);
                let reset = client.set_limits(&account, &Limits::default()).await;
                reset.changing(format_args!("delete the limits of account `{account}`"))?;
                note(&format!("account `{account}` has the default limits"));
                Ok(())
            }
        }
    }
}

async fn list(context: &Context, account: Option<&str>) -> Result<(), Failure> {
    let client = &context.client;
    let mut rows = Vec::new();
    for Account { name, .. } in accounts::one_or_all(client, account).await.doing("list limits")? {
        let limits = client.limits(&name).await.doing(format_args!("read the limits of account `{name}`"))?;
        let set = json!(limits.set);
        let set = set.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
        rows.extend(set.map(|(limit, value)| json!({"account": name, "limit": limit, "value": value})));
    }
    context.output.list(&rows, "limits are set", || {
        let mut table = Table::new(&["ACCOUNT", "LIMIT", ">MAX"]);
        for row in &rows {
            let max = row["value"].get("amount").unwrap_or(&row["value"]);
            let cells = [&row["account"], &row["limit"], max];
            table.row(cells.map(|cell| cell.as_str().map_or_else(|| cell.to_string(), str::to_owned)));
        }
        table
    })
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum BudgetEndAction {
    Stop,
    Throttle,
    Warn,
}

/// The value of an option: a number, or `default`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LimitValue(Option<u64>);

impl FromStr for LimitValue {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "default" => Ok(LimitValue(None)),
            number => match number.parse() {
                Ok(number) => Ok(LimitValue(Some(number))),
                Err(_) => Err("expected a whole number, or `default`".to_owned()),
            },
        }
    }
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let Context { client, output, .. } = context;
    let account = &arguments.account;
    let present =
        client.limits(account).await.doing(format_args!("read the limits of account `{account}`"))?;
    let wanted = arguments.applied_to(present.set.clone())?;
    let limits = if wanted == present.set {
        present
    } else {
        let removes_budget = present.set.budget.is_some() && wanted.budget.is_none();
        let client = client.clone().allowing(removes_budget.then_some(Consequence::Money));
        let set = client.update_limits(account, |limits| *limits = wanted).await;
        set.changing(format_args!("set the limits of account `{account}`"))?
    };
    if let Some(warning) = &limits.warning {
        note(&format!("warning: {warning}"));
    }
    output.show(&limits, || table(&limits).to_string())?;
    // Some roles may read only the limits.
    match client.credit(account).await {
        Ok(found) if found.prepaid => output.append(&credit::balance(&found)),
        _ => Ok(()),
    }
}

impl Arguments {
    fn applied_to(&self, mut limits: Limits) -> Result<Limits, Failure> {
        for (setting, limit) in [
            (self.functions, &mut limits.functions),
            (self.spec_bytes, &mut limits.spec_bytes),
            (self.instances, &mut limits.instances),
            (self.memory_mb, &mut limits.memory_mb),
            (self.cpu_millis, &mut limits.cpu_millis),
            (self.package_bytes, &mut limits.package_bytes),
            (self.secrets, &mut limits.secrets),
            (self.changes_per_minute, &mut limits.changes_per_minute),
            (self.requests_per_second, &mut limits.requests_per_second),
            (self.in_flight, &mut limits.in_flight),
        ] {
            if let Some(LimitValue(wanted)) = setting {
                *limit = wanted;
            }
        }
        match self.budget.as_deref() {
            None => {}
            Some("none") => limits.budget = None,
            Some(amount) => {
                let at_end = limits.budget.map(|budget| budget.at_end).unwrap_or_default();
                let amount = amount.to_owned();
                let period = BudgetPeriod::Month;
                limits.budget = Some(Budget { amount, period, at_end });
            }
        }
        match (self.at_end, &mut limits.budget) {
            (None, _) => {}
            (Some(_), None) => {
                return Err(Failure::Usage("--at-end needs a budget: add --budget AMOUNT".into()));
            }
            (Some(end), Some(budget)) => {
                budget.at_end = match end {
                    BudgetEndAction::Stop => AtEnd::Stop,
                    BudgetEndAction::Throttle => AtEnd::Throttle,
                    BudgetEndAction::Warn => AtEnd::Warn,
                };
            }
        }
        Ok(limits)
    }
}

fn table(limits: &AccountLimits) -> Table {
    let mut table = Table::new(&["LIMIT", ">USED", ">MAX", ""]);
    let set = values(&limits.set);
    let in_effect = values(&limits.in_effect);
    let used = values(&limits.used);
    for (at, name) in NAMES.iter().enumerate() {
        let max = in_effect[at].map_or_else(|| "none".to_owned(), |max| max.to_string());
        let origin = if set[at].is_some() { "set" } else { "default" };
        let used = used[at].unwrap_or_default().to_string();
        table.row([(*name).to_owned(), used, max, origin.to_owned()]);
    }
    for (name, max) in [
        ("requests per second", limits.set.requests_per_second),
        ("requests in flight", limits.set.in_flight),
    ] {
        if let Some(max) = max {
            table.row([name.to_owned(), String::new(), max.to_string(), "set".to_owned()]);
        }
    }
    if let Some(budget) = &limits.set.budget {
        let used = limits.used.budget.as_ref().map(|budget| budget.amount.clone()).unwrap_or_default();
        let at_end = match budget.at_end {
            AtEnd::Stop => "then stop until next month",
            AtEnd::Throttle => "then throttle until next month",
            AtEnd::Warn => "then warn",
        };
        table.row(["budget for the month".to_owned(), used, budget.amount.clone(), at_end.to_owned()]);
    }
    table
}

const NAMES: [&str; 8] = [
    "functions",
    "spec bytes",
    "instances",
    "memory (MiB)",
    "cpu (thousandths of a core)",
    "package bytes",
    "secrets",
    "changes per minute",
];

/// In the order of [`NAMES`].
fn values(limits: &Limits) -> [Option<u64>; NAMES.len()] {
    let Limits {
        functions,
        spec_bytes,
        instances,
        memory_mb,
        cpu_millis,
        package_bytes,
        secrets,
        changes_per_minute,
        ..
    } = *limits;
    [functions, spec_bytes, instances, memory_mb, cpu_millis, package_bytes, secrets, changes_per_minute]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_a_number_or_the_default() {
        for (text, setting) in [
            ("5", Some(LimitValue(Some(5)))),
            ("default", Some(LimitValue(None))),
            ("-1", None),
            ("5m", None),
        ] {
            assert_eq!(text.parse().ok(), setting, "{text}");
        }
    }
}
