//! `muster logs`: the output of a function's instances.

use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Write};
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use muster_client::api::LogLine;
use muster_client::{LogQuery, Logs};

use super::completion;
use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::human::parse_time;
use super::output::{Format, note, printable};

/// The API's name for the stream of Muster's own messages.
const REMARKS: &str = "muster";
/// Pause before another node is asked, after the connection to a node broke.
const PAUSE: Duration = Duration::from_millis(500);
/// After a reconnect, lines from this long before the last one are read again, because lines of a slow node may
/// have been missed. Lines that were printed already are skipped.
const OVERLAP: SignedDuration = SignedDuration::from_secs(10);

/// Print the output of a function's instances on all nodes
#[derive(clap::Args)]
pub(super) struct Arguments {
    /// The function
    #[arg(value_name = "NAME", add = completion::functions())]
    name: String,
    /// Keep printing new lines
    #[arg(long, short)]
    follow: bool,
    /// Only lines from this time on: 2026-11-23T10:00:00Z, a date, or a time before now such as 10m
    #[arg(long, value_parser = parse_time, value_name = "TIME")]
    since: Option<String>,
    /// Only lines of this instance
    #[arg(long, value_name = "ID")]
    instance: Option<String>,
    /// Only the last N of these lines
    #[arg(long, short = 'n', value_name = "N")]
    tail: Option<usize>,
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let Arguments { name, follow, since, instance, tail } = arguments;
    let doing = format!("read the logs of function `{name}`");
    let mut query = LogQuery { follow, since, instance };
    let mut shown = LogCursor::default();
    if let Some(count) = tail {
        let past = LogQuery { follow: false, ..query.clone() };
        let mut logs = context.client.logs(&name, &past).await.doing(&doing)?;
        for line in last(&mut logs, count, &mut shown).await.doing(&doing)? {
            print_line(context, line)?;
        }
        if !follow {
            return Ok(());
        }
        query.since = shown.since().or(query.since);
    }
    let mut logs = context.client.logs(&name, &query).await.doing(&doing)?;
    loop {
        let broken = match print(context, &mut logs, &mut shown).await? {
            Ok(()) if follow && logs.is_relayed() => None,
            Ok(()) => return Ok(()),
            Err(error) if !follow || shown.latest.is_none() && !logs.is_relayed() => {
                return Err(error).doing(&doing);
            }
            Err(error) => Some(error),
        };
        if let Some(broken) = &broken {
            note(&format!("{broken}; continuing with another node"));
        }
        tokio::time::sleep(PAUSE).await;
        query.since = shown.since().or(query.since);
        logs = match context.client.logs(&name, &query).await {
            // So the node did end the stream: the function is deleted, or the permission is gone.
            Err(error) if broken.is_none() && matches!(error.status(), Some(401 | 403 | 404)) => {
                return Ok(());
            }
            opened => opened.doing(&doing)?,
        };
    }
}

/// The last `count` lines. All lines count as shown, so that none of them is printed later.
async fn last(
    logs: &mut Logs,
    count: usize,
    shown: &mut LogCursor,
) -> Result<VecDeque<LogLine>, muster_client::Error> {
    let mut lines = VecDeque::new();
    while let Some(line) = logs.next().await? {
        if shown.is_new(&line) {
            lines.push_back(line);
        }
        if lines.len() > count {
            lines.pop_front();
        }
    }
    Ok(lines)
}

/// Prints until the end. The outer error comes from printing, the inner one from the node.
async fn print(
    context: &Context,
    logs: &mut Logs,
    shown: &mut LogCursor,
) -> Result<Result<(), muster_client::Error>, Failure> {
    loop {
        let line = match logs.next().await {
            Ok(Some(line)) => line,
            Ok(None) => return Ok(Ok(())),
            Err(error) => return Ok(Err(error)),
        };
        if shown.is_new(&line) {
            print_line(context, line)?;
        }
    }
}

fn print_line(context: &Context, line: LogLine) -> Result<(), Failure> {
    let mut stdout = io::stdout();
    match context.output.format() {
        Format::Table if line.stream == REMARKS => {
            let instance = line.instance.map(|id| format!(", {id}")).unwrap_or_default();
            note(&format!("node {}{instance}: {}", line.node, line.text));
            return Ok(());
        }
        Format::Table => {
            let instance = line.instance.unwrap_or_default();
            let text = printable(&line.text.replace('\n', " "));
            writeln!(stdout, "{} {} {instance} {} {text}", line.time, line.node, line.stream)?;
        }
        // One object per line, so that the output can be streamed.
        Format::Json => {
            writeln!(stdout, "{}", serde_json::to_string(&line).map_err(io::Error::from)?)?;
        }
        Format::Yaml => {
            write!(stdout, "---\n{}", serde_norway::to_string(&line).map_err(io::Error::other)?)?;
        }
    }
    Ok(stdout.flush()?)
}

/// Remembers what was printed, so that no line is printed twice.
#[derive(Default)]
struct LogCursor {
    /// The time of the last line, by instance. These times have a fixed width, so they sort as text.
    last: BTreeMap<String, String>,
    latest: Option<String>,
}

impl LogCursor {
    fn is_new(&mut self, line: &LogLine) -> bool {
        let Some(instance) = &line.instance else { return true };
        if line.stream == REMARKS {
            return true;
        }
        if self.last.get(instance).is_some_and(|last| line.time <= *last) {
            return false;
        }
        self.last.insert(instance.clone(), line.time.clone());
        self.latest = self.latest.take().max(Some(line.time.clone()));
        true
    }

    /// The start time for a request to another node.
    fn since(&self) -> Option<String> {
        let latest: Timestamp = self.latest.as_ref()?.parse().ok()?;
        latest.checked_sub(OVERLAP).ok().map(|since| since.to_string())
    }
}
