//! `muster plans`: what usage costs, and which account has which plan.

pub(super) mod files;
mod scheduled;

use std::path::PathBuf;

use clap::Subcommand;
use muster_client::List;
use muster_client::api::{FunctionPrices, Model, NamedPlan, Plan};
use serde::Deserialize;
use toml::de::{DeTable, DeValue};

use super::consent::Consent;
use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::file;
use super::human::{moment_or_none, parse_time};
use super::output::{Table, note};
use super::paging::Paging;

/// List and manage plans: the prices for usage
#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    paging: Paging,
}

#[derive(Subcommand)]
enum Command {
    /// List plans
    List(Paging),
    /// Show a plan as a file for `muster plans set`
    Show {
        /// The plan
        name: String,
    },
    /// Create a plan or change its prices. What was used before keeps its price
    Set {
        /// TOML file with the plan; `-` reads standard input
        #[arg(value_name = "FILE")]
        file: PathBuf,
        #[command(flatten)]
        consent: Consent,
    },
    /// Give an account a plan
    Assign {
        /// The account
        account: String,
        /// The plan
        plan: String,
        /// When the plan takes effect, instead of now: 2026-12-01, or 2026-12-01T00:00:00Z
        #[arg(long, value_parser = parse_time, value_name = "TIME")]
        from: Option<String>,
    },
    /// List the changes of prices and of accounts' plans that have not begun
    Scheduled {
        /// Only those that concern this account
        #[arg(long, value_name = "NAME")]
        account: Option<String>,
    },
    /// Move a scheduled change to an earlier or a later time
    Move {
        #[command(flatten)]
        choice: scheduled::Choice,
        /// The new time: 2026-12-01, 2026-12-01T00:00:00Z, or now
        #[arg(long, value_parser = scheduled::parse_time_or_now, value_name = "TIME")]
        to: String,
    },
    /// Cancel the scheduled changes of a plan or an account
    Cancel(scheduled::Choice),
    /// Delete a plan that no account has had
    Delete {
        /// The plan
        name: String,
    },
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let Context { client, output, .. } = context;
    match arguments.command.unwrap_or(Command::List(arguments.paging)) {
        Command::List(paging) => {
            let plans = paging.read(client, List::plans()).await.doing("list plans")?;
            output.list(&plans, "plans", || table(&plans))?;
            output.append(&function_prices(&plans))
        }
        Command::Show { name } => {
            let plan = client.plan(&name).await.doing(format_args!("show plan `{name}`"))?;
            output.show(&plan, || as_file(&plan))
        }
        Command::Set { file: path, consent } => {
            let (name, plan) = file::read(&path, parse)?;
            let set = consent.send(client, async |client| client.put_plan(&name, &plan).await).await;
            let plan = set.changing(format_args!("set plan `{name}`"))?;
            for (function, prices) in &plan.plan.functions {
                let found = match client.function(function).await {
                    Ok(found) => Some((found.owner, found.spec.units)),
                    Err(error) if error.status() == Some(404) => None,
                    Err(_may_not_be_seen) => continue,
                };
                if let Some(why) = why_unused(prices, found) {
                    note(&format!("warning: a price of `{function}` has no effect now: {why}"));
                }
            }
            output.show(&plan, || as_file(&plan))
        }
        Command::Assign { account, plan, from } => {
            let assigned = client.assign_plan(&account, &plan, from).await;
            let assigned = assigned.changing(format_args!("give account `{account}` the plan `{plan}`"))?;
            output.show(&assigned, || {
                format!("account `{account}` has the plan `{plan}` from {}", assigned.from)
            })
        }
        Command::Scheduled { account } => {
            let mut changes =
                client.plan_changes(account.as_deref()).await.doing("list scheduled changes")?;
            changes.sort_by(|one, other| one.from.cmp(&other.from));
            output.list(&changes, "scheduled changes", || scheduled::table(&changes))?;
            let new_prices: Vec<_> = changes.into_iter().filter_map(scheduled::new_prices).collect();
            output.append(&table(&new_prices))?;
            output.append(&function_prices(&new_prices))
        }
        Command::Move { choice, to } => choice.move_to(context, to).await,
        Command::Cancel(choice) => choice.cancel(context).await,
        Command::Delete { name } => {
            client.delete_plan(&name).await.changing(format_args!("delete plan `{name}`"))?;
            note(&format!("plan `{name}` deleted"));
            Ok(())
        }
    }
}

/// `function`: its owner and its units, if it exists.
fn why_unused(prices: &FunctionPrices, function: Option<(String, Vec<String>)>) -> Option<String> {
    let meant = prices.owner.as_deref().unwrap_or_default();
    match function {
        None => Some(format!(
            "there is no such function; it applies once `{meant}` owns one, or else set `owner`"
        )),
        Some((owner, _)) if owner != meant => {
            Some(format!("it is for the owner `{meant}`; set `owner = \"{owner}\"`"))
        }
        Some((_, units)) => {
            let undeclared = prices.million_units.keys().find(|unit| !units.contains(unit))?;
            Some(format!("`{undeclared}` is not in the function's `units`"))
        }
    }
}

fn table(plans: &[NamedPlan]) -> Table {
    let mut table = Table::new(&[
        "NAME",
        "MODEL",
        "CURRENCY",
        ">GIB-SECOND",
        "?>SLEEP GIB-SECOND",
        "?>MILLION CALLS",
        "?>BURST GIB-SECOND",
        "?>PACKAGE GIB-MONTH",
        "?>MINIMUM",
        "PRIVATE",
        "SINCE",
        "NEXT CHANGE",
    ]);
    for named @ NamedPlan { name, plan, .. } in plans {
        let model = match plan.model {
            Model::InstanceTime => "instance time",
            Model::PerInvocation => "per invocation",
        };
        table.row([
            name.clone(),
            model.to_owned(),
            plan.currency.clone(),
            plan.prices.gib_second.clone(),
            plan.prices.sleep_gib_second.clone().unwrap_or_default(),
            plan.prices.million_invocations.clone(),
            plan.prices.burst_startup_gib_second.clone(),
            plan.prices.package_gib_month.clone(),
            plan.minimum.clone(),
            if plan.private == Some(true) { "yes".to_owned() } else { String::new() },
            moment_or_none(plan.from.as_ref()),
            moment_or_none(later(named).next().and_then(|next| next.from.as_ref())),
        ]);
    }
    table.omit_if_empty("SLEEP GIB-SECOND");
    table.omit_if_empty("PRIVATE");
    table.omit_if_empty("NEXT CHANGE");
    table
}

fn function_prices(plans: &[NamedPlan]) -> Table {
    let mut table = Table::new(&["PLAN", "FUNCTION", "UNIT", ">PER MILLION", "SINCE"]);
    for NamedPlan { name, plan, .. } in plans {
        let since = moment_or_none(plan.from.as_ref());
        for (function, prices) in &plan.functions {
            let invocations = prices.million_invocations.iter().map(|price| ("invocations", price));
            let units = prices.million_units.iter().map(|(unit, price)| (unit.as_str(), price));
            for (unit, price) in invocations.chain(units) {
                let price = format!("{price} {}", plan.currency);
                table.row([name.clone(), function.clone(), unit.to_owned(), price, since.clone()]);
            }
        }
    }
    table
}

/// The scheduled prices. Nodes write all times in one format, so they sort as strings.
fn later(plan: &NamedPlan) -> impl Iterator<Item = &Plan> {
    plan.others.iter().filter(|other| other.from > plan.plan.from)
}

/// The plan as TOML. `from` and the scheduled prices are comments, so that the edited file changes the prices from now on.
fn as_file(plan: &NamedPlan) -> String {
    let as_toml = |plan: &Plan| toml::to_string(plan).expect("a plan consists of texts, numbers and lists");
    let mut present = plan.plan.clone();
    let since = present.from.take().unwrap_or_default();
    let prices = as_toml(&present);
    let mut text = format!("# These prices hold since {since}.\nname = \"{}\"\n{prices}", plan.name);
    for later in later(plan) {
        text += "\n# Scheduled. Setting this file without a later `from` cancels these prices:\n";
        text.extend(
            as_toml(later).lines().filter(|line| !line.is_empty()).flat_map(|line| ["# ", line, "\n"]),
        );
    }
    text
}

/// A plan file. The caller appends the error text to "in FILE".
pub(super) fn parse(text: &str) -> Result<(String, Plan), String> {
    #[derive(Deserialize)]
    struct Named {
        name: String,
    }
    let Named { name } = file::from_toml(text, |_| ())?;
    let mut plan: Plan = file::from_toml(text, |table| {
        table.remove("name");
        time_as_string(table, "from");
    })?;
    check_start("from", plan.from.as_deref())?;
    plan.from.take_if(|from| from == "now");
    // As the cluster stores it, so that `apply` finds no difference.
    plan.currency.make_ascii_uppercase();
    Ok((name, plan))
}

/// Checks a file's `from` or `plan_from`.
pub(super) fn check_start(key: &str, start: Option<&str>) -> Result<(), String> {
    if start.is_none_or(|start| start == "now" || start_millis(start).is_some()) {
        Ok(())
    } else {
        Err(format!(": `{key}` must be a date, an RFC 3339 time or \"now\""))
    }
}

/// A date or an RFC 3339 time, as nodes read it.
fn start_millis(text: &str) -> Option<i64> {
    let time = text.parse::<jiff::Timestamp>().or_else(|_| format!("{text}T00:00:00Z").parse());
    Some(time.ok()?.as_millisecond())
}

/// TOML has a datetime type, but the API expects a string.
pub(super) fn time_as_string(table: &mut DeTable<'_>, key: &str) {
    if let Some(value) = table.get_mut(key)
        && let DeValue::Datetime(time) = value.get_ref()
    {
        *value.get_mut() = DeValue::String(time.to_string().into());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_price_without_effect_is_explained() {
        let prices = toml::from_str("owner = 'ann'\nmillion_units = { pages = '1' }").unwrap();
        let why = |function: Option<(&str, &str)>| {
            why_unused(&prices, function.map(|(owner, unit)| (owner.into(), vec![unit.into()])))
        };
        assert_eq!(why(Some(("ann", "pages"))), None);
        for (function, part) in [
            (None, "once `ann` owns"),
            (Some(("bob", "pages")), "owner = \"bob\""),
            (Some(("ann", "words")), "`pages` is not"),
        ] {
            assert!(why(function).unwrap().contains(part), "{part}");
        }
    }

    #[test]
    fn a_shown_plan_can_be_set_again() {
        let text = "name = 'p'\nmodel = 'per_invocation'\ncurrency = 'EUR'\nfrom = 2026-12-01T00:00:00Z\n\
                    [prices]\nmillion_invocations = '0.2'\n[free]\ninvocations = 5\n\
                    [[tiers.million_invocations]]\nabove = 9\nprice = '0.1'\n\
                    [[memory_sizes]]\nabove_mb = '1GiB'\ngib_second = '0.1'\n\
                    [functions.alpha_ms]\nmillion_units = { size_mb = '0.6' }\n";
        let (name, mut plan) = parse(text).unwrap();
        assert_eq!((name.as_str(), plan.from.as_deref()), ("p", Some("2026-12-01T00:00:00Z")));
        assert_eq!(plan.memory_sizes[0].above_mb, 1024);
        let shown = as_file(&NamedPlan { name: name.to_owned(), plan: plan.clone(), others: Vec::new() });
        plan.from = None;
        assert_eq!(parse(&shown), Ok(("p".to_owned(), plan)), "{shown}");
    }

    #[test]
    fn mistakes_name_the_field() {
        for (text, named) in [
            ("model = 'per_invocation'\ncurrency = 'EUR'", "`name`"),
            ("name = 'p'\ncurrency = 'EUR'", "`model`"),
            (
                "name = 'p'\nmodel = 'per_invocation'\ncurrency = 'EUR'\n[prices]\ngib_second = 0.2",
                "`prices.gib_second`",
            ),
            ("name = 'p'\nmodel = 'per_invocation'\ncurrency = 'EUR'\n[prices]\ngib = '1'", "`prices.gib`"),
        ] {
            let error = parse(text).unwrap_err();
            assert!(error.contains(named), "{text}: {error}");
        }
    }
}
