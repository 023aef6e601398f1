//! `muster usage`: metered usage by account and function.

use std::time::Duration;

use clap::{Subcommand, ValueEnum};
use jiff::Timestamp;
use muster_client::api::{Grain, SetUsageWebhook, Usage, UsageWebhook};
use muster_client::{List, UsageQuery};

use super::completion;
use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::human::{bytes, duration, memory_time, parse_duration, parse_time};
use super::output::{Table, note};
use super::paging::Paging;

/// A little less than the time for which nodes keep usage by minute.
const MINUTES_KEPT: Duration = Duration::from_mins(175);

/// Show usage by account and function
#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    list: ListArguments,
}

#[derive(clap::Args)]
struct ListArguments {
    /// Only usage of this account
    #[arg(long, value_name = "NAME", add = completion::accounts())]
    account: Option<String>,
    /// Only usage of this function
    #[arg(long, value_name = "NAME", add = completion::functions())]
    function: Option<String>,
    /// Only usage of this tenant, which is kept by month
    #[arg(long, value_name = "ID", value_parser = crate::tenants::parse)]
    tenant: Option<String>,
    /// Show a line for each tenant and month
    #[arg(long)]
    tenants: bool,
    /// The period that each line covers
    #[arg(long, value_enum, default_value_t)]
    by: PeriodName,
    /// The time zone of days and months, and of times without an offset, such as Asia/Kolkata [default: UTC]
    #[arg(long, value_name = "ZONE", conflicts_with_all = ["tenant", "tenants"])]
    time_zone: Option<String>,
    /// Start of the usage: 2026-11-23T10:00:00Z, a date, or a time before now such as 10m
    #[arg(long, value_parser = check_time, value_name = "TIME")]
    from: Option<String>,
    /// End of the usage (exclusive), in the same form
    #[arg(long, value_parser = check_time, value_name = "TIME")]
    to: Option<String>,
    #[command(flatten)]
    paging: Paging,
}

#[derive(Subcommand)]
enum Command {
    /// List usage by account and function
    #[command(alias = "show")]
    List(ListArguments),
    /// Send usage to a URL, such as that of a billing service, or show where it is sent
    Webhook {
        /// The URL that receives usage events. Without it, the current receiver is shown
        #[arg(value_name = "URL")]
        receiver: Option<String>,
        /// The time between two events about the same account and function
        #[arg(long, value_parser = parse_duration, default_value = "1m", value_name = "DURATION", requires = "receiver")]
        interval: Duration,
        /// Send a header whose value is one of your secrets, such as Authorization=openmeter. Can be repeated
        #[arg(long, value_parser = parse_header_secret, value_name = "HEADER=SECRET", requires = "receiver")]
        header_secret: Vec<(String, String)>,
        /// Stop sending usage. What the receiver has not confirmed is dropped
        #[arg(long, conflicts_with = "receiver")]
        remove: bool,
    },
}

#[derive(Clone, Copy, Default, ValueEnum)]
enum PeriodName {
    Hour,
    #[default]
    Day,
    Month,
    Total,
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    match arguments.command.unwrap_or(Command::List(arguments.list)) {
        Command::List(arguments) => list(context, arguments).await,
        Command::Webhook { receiver, interval, header_secret, remove } => {
            let interval_ms = interval.as_millis().try_into().unwrap_or(u64::MAX);
            let header_secrets = header_secret.into_iter().collect();
            let to = receiver.map(|url| SetUsageWebhook { url, interval_ms, header_secrets });
            webhook(context, to, remove).await
        }
    }
}

async fn list(context: &Context, arguments: ListArguments) -> Result<(), Failure> {
    let ListArguments { account, function, tenant, tenants, by, time_zone, from, to, paging } = arguments;
    let [from, to] =
        [("--from", from), ("--to", to)].map(|(flag, text)| Some(bound(flag, text?, time_zone.is_some())));
    let grain = match by {
        PeriodName::Hour => Grain::Hour,
        PeriodName::Day => Grain::Day,
        PeriodName::Month => Grain::Month,
        PeriodName::Total => Grain::Total,
    };
    let of = match (&account, &function) {
        (None, None) => String::new(),
        (Some(account), None) => format!(" of account `{account}`"),
        (None, Some(function)) => format!(" of function `{function}`"),
        (Some(account), Some(function)) => format!(" of function `{function}` by account `{account}`"),
    };
    let query = UsageQuery { account, function, from, to, by: Some(grain) };
    let list = if tenants || tenant.is_some() {
        List::tenant_usage(&query, tenant.as_deref())
    } else if let Some(zone) = time_zone {
        List::usage_in(&query, &zone)
    } else {
        List::usage(&query)
    };
    let usage = paging.read(&context.client, list).await.doing(format_args!("show usage{of}"))?;
    context.output.list(&usage, &format!("usage{of}"), || table(&usage))
}

fn check_time(text: &str) -> Result<String, String> {
    parse_time(text).map(|_| text.to_owned())
}

/// A time before now goes back to a bound that the ledger has, unless it is given in seconds. The node reads other times in the
/// query's time zone.
fn bound(flag: &str, text: String, has_zone: bool) -> String {
    let Some(age) = parse_duration(&text).ok().filter(|age| age.as_secs().is_multiple_of(60)) else {
        return if has_zone && parse_duration(&text).is_err() {
            text
        } else {
            parse_time(&text).unwrap_or(text)
        };
    };
    let step = if age < MINUTES_KEPT { 60 } else { 3600 };
    let second = Timestamp::now().as_second().saturating_sub_unsigned(age.as_secs()).max(0);
    let at = Timestamp::from_second(second - second % step).expect("it lies between 1970 and now");
    note(&format!("{flag} {text} is {at}"));
    at.to_string()
}

async fn webhook(context: &Context, to: Option<SetUsageWebhook>, remove: bool) -> Result<(), Failure> {
    let Context { client, output, .. } = context;
    if remove {
        client.delete_usage_webhook().await.changing("stop sending usage")?;
        note("usage is not sent any more");
        return Ok(());
    }
    let webhook = match to {
        Some(to) => client.set_usage_webhook(&to).await.changing("set where usage is sent")?,
        None => client.usage_webhook().await.doing("show where usage is sent")?,
    };
    output.show(&webhook, || details(&webhook))
}

fn parse_header_secret(text: &str) -> Result<(String, String), &'static str> {
    let pair = text.split_once('=').map(|(header, secret)| (header.to_owned(), secret.to_owned()));
    pair.ok_or("write a header's name, `=`, and the name of a secret from `muster secret set`")
}

fn details(webhook: &UsageWebhook) -> String {
    let owner = webhook.secrets_owner.as_deref().unwrap_or_default();
    let headers = webhook
        .header_secrets
        .iter()
        .map(|(header, secret)| format!("{header}: secret `{secret}` of `{owner}`"));
    Table::of_fields(&[
        ("URL", webhook.url.clone()),
        ("Interval", duration(webhook.interval_ms)),
        ("Secret", webhook.secret.clone()),
        ("Headers", headers.into_iter().collect::<Vec<_>>().join(", ")),
        ("Confirmed", format!("{} events", webhook.confirmed)),
        ("Not sent", webhook.unsent.to_string()),
        ("Problem", webhook.problem.clone().unwrap_or_default()),
    ])
}

fn table(usage: &[Usage]) -> Table {
    let mut table = Table::new(&[
        "ACCOUNT",
        "FUNCTION",
        "TENANT",
        "FROM",
        ">INVOCATIONS",
        ">FAILURES",
        "?>COLD",
        "?>BUSY",
        "?>MEMORY",
        "?>RECEIVED",
        "?>SENT",
        ">INSTANCE TIME",
        ">SLEEP",
        "?>STARTUP",
        "?>BURST",
        "UNITS",
    ]);
    for one in usage {
        table.row([
            one.account.clone(),
            one.function.clone(),
            one.tenant.clone().unwrap_or_default(),
            one.from.as_deref().map(|from| period(from, one.period)).unwrap_or_default(),
            one.invocations.to_string(),
            one.failures.to_string(),
            one.cold_starts.to_string(),
            duration(one.busy_ms),
            memory_time(one.memory_mb_ms),
            bytes(one.request_bytes),
            bytes(one.response_bytes),
            duration(one.instance_ms),
            if one.sleep_ms == 0 { String::new() } else { duration(one.sleep_ms) },
            duration(one.startup_ms),
            duration(one.burst_startup_ms),
            one.units.iter().map(|(unit, count)| format!("{unit}={count}")).collect::<Vec<_>>().join(" "),
        ]);
    }
    table.omit_if_empty("TENANT");
    table.omit_if_empty("SLEEP");
    table.omit_if_empty("UNITS");
    table
}

/// The start of a period, as precise as its length requires: a month, a date, or an hour. The node gives a coarser
/// period than requested if it no longer has the finer ones.
fn period(from: &str, of: Grain) -> String {
    let length = match of {
        Grain::Hour => "2026-11-23T10:00".len(),
        Grain::Day | Grain::Total => "2026-11-23".len(),
        Grain::Month => "2026-11".len(),
    };
    from.chars().take(length).map(|c| if c == 'T' { ' ' } else { c }).collect()
}
