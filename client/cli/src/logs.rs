//! `muster logs`: the output of a function's instances.

use std::collections::VecDeque;
use std::io::{self, IsTerminal, Write};
use std::time::{Duration, Instant};

use clap::ColorChoice;
use muster_client::api::{LogLevel, LogLine, without_escapes};
use muster_client::{Error, LogFilter, LogQuery, LogReader};

use super::completion;
use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::human::parse_time;
use super::output::{Format, is_unprintable, note, printable};

/// The API's name for the stream of Muster's own messages.
const REMARKS: &str = "muster";
/// Pause before another node is asked, after the connection to a node broke.
const PAUSE: Duration = Duration::from_millis(500);
/// How long `--follow` waits for a node to return, if none can be reached.
const RESTART_LIMIT: Duration = Duration::from_secs(15);
/// The longest tail that a node holds whatever the length of the lines. A longer one is cut here.
const NODE_TAIL_MAX: usize = 1_000;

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
    /// Only lines before this time, which is written like that of --since
    #[arg(long, value_parser = parse_time, value_name = "TIME", conflicts_with = "follow")]
    until: Option<String>,
    /// Only lines of this level or a higher one: debug, info, warn or error. Stack traces are errors
    #[arg(long)]
    level: Option<LogLevel>,
    /// Only lines of this instance
    #[arg(long, value_name = "ID")]
    instance: Option<String>,
    /// Only lines of this tenant's instances
    #[arg(long, value_name = "ID", value_parser = super::tenants::parse)]
    tenant: Option<String>,
    /// Only lines of this invocation: those that contain its id, and those written while it ran
    #[arg(long, value_name = "ID")]
    invocation: Option<String>,
    /// Only lines that contain this text, in any case
    #[arg(long, visible_alias = "grep", value_name = "TEXT", allow_hyphen_values = true)]
    search: Option<String>,
    /// Only lines of this stream
    #[arg(long, value_parser = ["stdout", "stderr"])]
    stream: Option<String>,
    /// Only the last N of these lines
    #[arg(long, short = 'n', value_name = "N")]
    tail: Option<usize>,
    /// When to show colors, including the function's own. `auto`: in a terminal, unless `NO_COLOR` is set
    #[arg(long, value_enum, default_value_t, value_name = "WHEN")]
    color: ColorChoice,
}

/// What happens to the escape sequences in a function's output.
#[derive(Clone, Copy)]
enum Escapes {
    /// Colours pass, and other sequences are removed.
    Colours,
    Removed,
    /// Only ESC is replaced, like any control character.
    Defused,
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let Arguments {
        name,
        follow,
        since,
        until,
        level,
        instance,
        tenant,
        invocation,
        search,
        stream,
        tail,
        color,
    } = arguments;
    let doing = format!("read the logs of function `{name}`");
    let escapes = escapes(color);
    let query = LogQuery { follow: follow && tail.is_none(), since, instance };
    let mut filter = LogFilter::default();
    filter.search = search;
    filter.invocation = invocation;
    filter.stream = stream;
    filter.until = until;
    filter.level = level;
    filter.tenant = tenant;
    filter.tail = tail.filter(|count| *count <= NODE_TAIL_MAX);
    let reader = context.client.read_logs(&name, &query, &filter).await.doing(&doing)?;
    let mut lines = Lines { reader, follow: query.follow, has_advanced: false };
    if let Some(count) = tail {
        let mut last = VecDeque::new();
        while let Some(line) = lines.next().await.doing(&doing)? {
            match line.instance {
                None => print_line(context, line, escapes)?,
                Some(_) => last.push_back(line),
            }
            if last.len() > count {
                last.pop_front();
            }
        }
        last.into_iter().try_for_each(|line| print_line(context, line, escapes))?;
        if !follow {
            return Ok(());
        }
        lines.follow = true;
        lines.resume().await.doing(&doing)?;
    }
    while let Some(line) = lines.next().await.doing(&doing)? {
        print_line(context, line, escapes)?;
    }
    Ok(())
}

/// Continues with another node if the connection breaks.
struct Lines {
    reader: LogReader,
    follow: bool,
    /// Whether the present response has brought output.
    has_advanced: bool,
}

impl Lines {
    async fn next(&mut self) -> Result<Option<LogLine>, Error> {
        loop {
            let read = self.reader.next().await;
            let may_continue = self.reader.may_continue();
            let has_waited = matches!(read, Err(Error::Timeout { .. }));
            let is_broken = match read {
                Ok(None) if self.follow && may_continue => false,
                Ok(line) => {
                    self.has_advanced |= line.as_ref().is_some_and(|line| line.instance.is_some());
                    return Ok(line);
                }
                Err(error) => {
                    let is_transient = may_continue || !matches!(error, Error::Malformed { .. });
                    if !(self.has_advanced || self.follow && is_transient) {
                        return Err(error);
                    }
                    note(&format!("{error}; continuing with another node"));
                    true
                }
            };
            if !has_waited {
                tokio::time::sleep(PAUSE).await;
            }
            match self.resume().await {
                // So the node did end the stream: the function is deleted, or the permission is gone.
                Err(error) if !is_broken && matches!(error.status(), Some(401 | 403 | 404)) => {
                    return Ok(None);
                }
                resumed => resumed?,
            }
        }
    }

    async fn resume(&mut self) -> Result<(), Error> {
        self.has_advanced = false;
        let began = Instant::now();
        loop {
            match self.reader.resume(self.follow).await {
                Err(error)
                    if self.follow
                        && began.elapsed() < RESTART_LIMIT
                        && error.status().is_none_or(|status| status >= 500) =>
                {
                    tokio::time::sleep(PAUSE).await;
                }
                resumed => return resumed,
            }
        }
    }
}

fn escapes(color: ColorChoice) -> Escapes {
    let is_refused = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty())
        || std::env::var_os("TERM").is_some_and(|terminal| terminal == "dumb");
    match color {
        ColorChoice::Auto if !io::stdout().is_terminal() => Escapes::Defused,
        ColorChoice::Auto if is_refused => Escapes::Removed,
        ColorChoice::Auto | ColorChoice::Always => Escapes::Colours,
        ColorChoice::Never => Escapes::Removed,
    }
}

fn print_line(context: &Context, line: LogLine, escapes: Escapes) -> Result<(), Failure> {
    let mut stdout = io::stdout();
    match context.output.format() {
        Format::Table if line.stream == REMARKS => {
            let instance = line.instance.map(|id| format!(", {id}")).unwrap_or_default();
            note(&format!("node {}{instance}: {}", line.node, line.text));
            return Ok(());
        }
        Format::Table => writeln!(stdout, "{}", row(line, escapes))?,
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

fn row(line: LogLine, escapes: Escapes) -> String {
    let LogLine { time, node, instance, stream, text, .. } = line;
    let instance = instance.unwrap_or_default();
    let text = text.replace('\n', " ");
    let plain = |text: &str| format!("{time} {node} {instance} {stream} {}", printable(text));
    match escapes {
        Escapes::Defused => plain(&text),
        Escapes::Removed => plain(&without_escapes(&text, false)),
        Escapes::Colours => {
            let text = without_escapes(&text, true).replace(|c| is_unprintable(c) && c != '\x1b', " ");
            // Green to cyan tell the instances apart. Red is for stderr.
            let of_instance = 32 + instance.bytes().map(u32::from).sum::<u32>() % 5;
            let of_stream = if stream == "stderr" { 31 } else { 2 };
            // The reset at the end keeps the function's colours out of the next line.
            format!(
                "\x1b[2m{time} {node}\x1b[0m \x1b[{of_instance}m{instance}\x1b[0m \x1b[{of_stream}m{stream}\x1b[0m {text}\x1b[0m"
            )
        }
    }
}
