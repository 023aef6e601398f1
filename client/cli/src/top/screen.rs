//! Shows a report as text, and redraws it on a terminal.

use std::io::{self, Write};

use super::super::human::{cores, latency, memory, moment};
use super::super::output::{Table, Terminal, printable};
use super::report::{NodeRow, Report};

const ENTER: &str = "\x1b[?1049h\x1b[?25l";
const LEAVE: &str = "\x1b[?25h\x1b[?1049l";
const BOLD: &str = "\x1b[1m";
const RED: &str = "\x1b[31m";
const PLAIN: &str = "\x1b[0m";
/// Lines of a terminal whose size is unknown.
const HEIGHT_DEFAULT: usize = 24;
/// Each section's share of the lines, in percent, if there is not enough room for all: functions, instances,
/// nodes, decisions.
const SHARES: [usize; 4] = [35, 25, 20, 20];

/// The terminal while the report is shown. Its former content comes back when this is dropped.
pub(super) struct Screen;

impl Screen {
    pub(super) fn begin() -> io::Result<Self> {
        let mut stdout = io::stdout();
        write!(stdout, "{ENTER}")?;
        stdout.flush()?;
        let mut screen = Screen;
        screen.note("measuring")?;
        Ok(screen)
    }

    /// Overwrites line by line, so that nothing flickers.
    pub(super) fn show(&mut self, report: &Report) -> io::Result<()> {
        let height = terminal_size::terminal_size().map_or(HEIGHT_DEFAULT, |(_, height)| height.0.into());
        let with_colour = std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
        let mut out = String::from("\x1b[H");
        for (number, line) in lines(report, Terminal::of_stdout().width, Some(height)).iter().enumerate() {
            let style = match line.kind {
                LineStyle::Heading => BOLD,
                LineStyle::Problem if with_colour => RED,
                LineStyle::Problem | LineStyle::Row => "",
            };
            let end = if number > 0 { "\r\n" } else { "" };
            out.push_str(&format!("{end}{style}{}{PLAIN}\x1b[K", line.text));
        }
        out.push_str("\x1b[J");
        let mut stdout = io::stdout().lock();
        stdout.write_all(out.as_bytes())?;
        stdout.flush()
    }

    /// Shows a message in the first line, and leaves the rest.
    pub(super) fn note(&mut self, message: &str) -> io::Result<()> {
        let mut stdout = io::stdout().lock();
        let width = Terminal::of_stdout().width;
        write!(stdout, "\x1b[H{}\x1b[K", cut(&printable(message).replace('\n', " "), width))?;
        stdout.flush()
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // If the terminal is gone, there is nothing to restore.
        let _gone = write!(io::stdout(), "{LEAVE}").and_then(|()| io::stdout().flush());
    }
}

struct Line {
    text: String,
    kind: LineStyle,
}

#[derive(Clone, Copy)]
enum LineStyle {
    Heading,
    Row,
    Problem,
}

/// The whole report in lines of at most `width` characters.
pub(super) fn text(report: &Report, width: usize) -> String {
    lines(report, width, None).into_iter().map(|line| line.text + "\n").collect()
}

/// The report in lines of at most `width` characters, and at most `height` lines if that is given.
fn lines(report: &Report, width: usize, height: Option<usize>) -> Vec<Line> {
    let calls: f64 = report.functions.iter().map(|function| function.calls_per_second).sum();
    let waiting: u64 = report.functions.iter().map(|function| function.waiting).sum();
    let ready = report.nodes.iter().filter(|row| row.node.condition == "ready").count();
    let name = report.cluster.as_deref().unwrap_or("muster");
    let lead =
        report.leader.map_or_else(|| format!("NO QUORUM  {name}"), |id| format!("{name}  leader {id}"));
    let head = format!(
        "{lead}  {ready} of {} nodes ready  {calls:.1} requests/s  {waiting} waiting",
        report.nodes.len(),
    );
    let failing = report
        .functions
        .iter()
        .map(|function| !["ok", "completed"].contains(&function.health.as_str()))
        .collect();
    let is_down = |row: &NodeRow| row.node.condition != "ready" || row.calls_per_second.is_none();
    let not_ready = report.nodes.iter().map(is_down).collect();
    let sections: [(Table, Vec<bool>); 4] = [
        (functions(report), failing),
        (instances(report), Vec::new()),
        (nodes(report), not_ready),
        (decisions(report), Vec::new()),
    ];
    let sections = sections.map(|(table, problems)| {
        let kind = |row: usize| match row.checked_sub(1) {
            None => LineStyle::Heading,
            Some(row) if problems.get(row) == Some(&true) => LineStyle::Problem,
            Some(_) => LineStyle::Row,
        };
        let table = table.fitted(usize::MAX);
        let lines = table.lines().enumerate();
        lines.map(|(row, text)| Line { text: cut(text, width), kind: kind(row) }).collect::<Vec<_>>()
    });
    let wanted = sections.each_ref().map(Vec::len);
    let given = height.map_or(wanted, |height| share(height.saturating_sub(1), wanted));
    let kind = if report.leader.is_some() { LineStyle::Row } else { LineStyle::Problem };
    let mut shown = vec![Line { text: cut(&head, width), kind }];
    for (mut lines, given) in sections.into_iter().zip(given) {
        if lines.len() > given && given > 0 {
            let left_out = lines.len() - given + 1;
            lines.truncate(given - 1);
            lines.push(Line { text: format!("… {left_out} more"), kind: LineStyle::Row });
        }
        shown.extend(lines.into_iter().take(given));
    }
    shown
}

/// Divides the lines of the screen. Sections that need less than their share leave the rest to the others.
fn share(height: usize, wanted: [usize; 4]) -> [usize; 4] {
    let mut given: [usize; 4] = std::array::from_fn(|i| wanted[i].min(height * SHARES[i] / 100));
    loop {
        let short = (0..given.len()).filter(|i| given[*i] < wanted[*i]);
        match short.min_by_key(|i| given[*i] * 100 / SHARES[*i]) {
            Some(short) if given.iter().sum::<usize>() < height => given[short] += 1,
            _ => return given,
        }
    }
}

fn cut(line: &str, width: usize) -> String {
    match line.char_indices().nth(width) {
        None => line.to_owned(),
        Some(_) => line.chars().take(width.saturating_sub(1)).chain(['…']).collect(),
    }
}

fn functions(report: &Report) -> Table {
    let mut table = Table::new(&[
        "FUNCTION",
        ">CALLS/S",
        ">ERRORS",
        ">P50",
        ">P99",
        ">WAITING",
        ">READY",
        ">STARTING",
        "HEALTH",
    ]);
    let terminal = Terminal::of_stdout();
    let duration = |us: Option<u64>| us.map(|us| latency(us, terminal)).unwrap_or_default();
    for row in &report.functions {
        table.row([
            cut(&row.name, 24),
            format!("{:.1}", row.calls_per_second),
            if row.errors > 0.0 { format!("{:.1} %", row.errors * 100.0) } else { String::new() },
            duration(row.p50_us),
            duration(row.p99_us),
            row.waiting.to_string(),
            row.ready.to_string(),
            row.launching.to_string(),
            row.health.clone(),
        ]);
    }
    table
}

fn instances(report: &Report) -> Table {
    let mut table =
        Table::new(&["INSTANCE", "FUNCTION", ">NODE", "PHASE", ">BUSY", ">REQUESTS", "LAUNCHED", "WHY"]);
    for instance in &report.instances {
        table.row([
            instance.id.clone(),
            cut(&instance.function, 24),
            instance.node.to_string(),
            instance.phase.clone(),
            instance.utilization.map(|busy| format!("{:.0} %", busy * 100.0)).unwrap_or_default(),
            instance.in_flight.map(|count| count.to_string()).unwrap_or_default(),
            moment(&instance.launched_at),
            instance.reason.clone().unwrap_or_default(),
        ]);
    }
    table
}

fn nodes(report: &Report) -> Table {
    let mut table = Table::new(&[">NODE", "CONDITION", ">CALLS/S", ">INSTANCES", ">MEMORY", ">CORES", "WHY"]);
    for row in &report.nodes {
        let node = &row.node;
        table.row([
            node.id.to_string(),
            node.condition.clone(),
            row.calls_per_second.map(|calls| format!("{calls:.1}")).unwrap_or_default(),
            node.instances.to_string(),
            format!("{} of {}", memory(node.reserved.memory_mb), memory(node.capacity.memory_mb)),
            format!(
                "{} of {}",
                cores(node.reserved.cpu_millis),
                cores(node.capacity.cpu_millis.saturating_mul(node.cpu_overcommit.into()))
            ),
            match (node.condition.as_str(), row.calls_per_second) {
                ("ready", Some(_)) => String::new(),
                ("ready", None) => "no response".to_owned(),
                _ => node.reason.clone(),
            },
        ]);
    }
    table
}

fn decisions(report: &Report) -> Table {
    let mut table = Table::new(&["DECIDED", "FUNCTION", "ACTION", "WHY"]);
    for decision in &report.decisions {
        table.row([
            moment(&decision.at),
            cut(&decision.function, 24),
            decision.action.clone(),
            decision.reason.clone(),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sections_share_the_screen() {
        for (wanted, given) in [
            ([3, 3, 4, 5], [3, 3, 4, 5]),
            ([100, 100, 100, 100], [8, 6, 5, 4]),
            ([2, 100, 4, 100], [2, 9, 4, 8]),
        ] {
            assert_eq!(share(23, wanted), given, "{wanted:?}");
        }
    }
}
