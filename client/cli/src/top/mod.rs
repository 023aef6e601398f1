//! `muster top`: what the cluster does now.
//!
//! [`report`] reads the cluster, and [`screen`] shows it.

mod report;
mod screen;

use std::io::{self, IsTerminal};
use std::time::Duration;

use muster_client::{Client, Consistency, Options};
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, sleep_until};

use super::context::Context;
use super::failure::Failure;
use super::output::Terminal;
use super::terminal::{RawModeGuard, is_quit};
use report::Report;
use screen::Screen;

/// The refresh interval.
const EVERY: Duration = Duration::from_secs(2);

/// Show what functions, instances, queues and nodes do now, until q is pressed
#[derive(clap::Args)]
pub(super) struct Arguments {
    /// Print the last 10 to 20 seconds and exit. The default without a terminal
    #[arg(long)]
    once: bool,
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let options = Options { wait_and_retry: false, ..context.options.clone() };
    let client = Client::with_options(&context.urls, context.key.clone(), options)
        .map_err(|error| Failure::Usage(error.to_string()))?
        // So that it works without a quorum, when it is needed most.
        .with_consistency(Consistency::Local);
    let report = Report::read(&client).await?;
    let has_terminal = io::stdin().is_terminal() && io::stdout().is_terminal();
    if arguments.once || !has_terminal || !context.output.is_for_people() {
        return context.output.show(&report, || screen::text(&report, Terminal::of_stdout().width));
    }
    let _keys = RawModeGuard::begin().ok();
    let mut screen = Screen::begin()?;
    let mut stdin = tokio::io::stdin();
    screen.show(&report)?;
    let mut next = Instant::now() + EVERY;
    loop {
        tokio::select! {
            () = sleep_until(next) => {}
            key = stdin.read_u8() => match key {
                Ok(key) if !is_quit(key) => continue,
                _ => return Ok(()),
            },
        }
        match Report::read(&client).await {
            Ok(report) => screen.show(&report)?,
            Err(failure) => screen.note(&failure.to_string())?,
        }
        next = Instant::now() + EVERY;
    }
}
