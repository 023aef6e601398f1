//! `muster calls`, `result`, `redrive` and `cancel`: invocations in the background.

use std::io::{self, Write};
use std::time::Duration;

use futures_util::{StreamExt, stream};
use http::StatusCode;
use muster_client::api::{CallState, InvocationStatus, without_escapes};
use muster_client::{Error, Invocation, LogFilter, LogQuery};
use tokio::time::sleep;

use super::confirm::Confirmation;
use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::human::{duration, moment, moment_or_none};
use super::output::{Table, note, printable};
use super::paging::note_more;

const POLL_EVERY: Duration = Duration::from_millis(200);
/// Of the output of an invocation that has failed.
const LAST_LINES: usize = 30;
const ID_DIGITS: usize = 32;
/// How many cancel requests are sent concurrently.
const CANCEL_CONCURRENCY: usize = 16;

/// List async invocations
#[derive(clap::Args)]
pub(super) struct ListArguments {
    /// Only invocations of this function
    #[arg(value_name = "NAME")]
    name: Option<String>,
    /// Only invocations for this tenant
    #[arg(long, value_name = "ID", value_parser = crate::tenants::parse)]
    tenant: Option<String>,
    /// Only dead letters. The same as `--state dead`
    #[arg(long, conflicts_with = "state")]
    dead: bool,
    /// Only invocations in this state, such as `queued` or `failed`
    #[arg(long, value_parser = state)]
    state: Option<CallState>,
    /// List at most this many, the newest first
    #[arg(long, value_name = "N", default_value_t = 100)]
    limit: usize,
    /// Continue a list after the invocation with this id
    #[arg(long, value_name = "ID")]
    after: Option<String>,
}

/// Parses a state. The error lists the valid ones.
fn state(text: &str) -> Result<CallState, String> {
    serde_json::from_value(text.into()).map_err(|error| error.to_string())
}

/// Print the response of an async invocation
#[derive(clap::Args)]
pub(super) struct ResultArguments {
    /// The id of the invocation
    #[arg(value_name = "ID")]
    id: String,
    /// Wait until the invocation has ended
    #[arg(long, short)]
    wait: bool,
    /// Print the body of the request instead, for example to see why the invocation became a dead letter
    #[arg(long, conflicts_with = "wait")]
    request: bool,
}

/// Retry dead letters, or another async invocation that has ended
#[derive(clap::Args)]
pub(super) struct RedriveArguments {
    /// An invocation id, or a function name to retry all of its dead letters, the oldest first
    #[arg(value_name = "ID|NAME")]
    target: String,
    /// Send them to this account, which owns the function now, even if they were meant for an earlier owner
    #[arg(long, value_name = "ACCOUNT")]
    owner: Option<String>,
}

/// Cancel async invocations
#[derive(clap::Args)]
pub(super) struct CancelArguments {
    /// An invocation id, or a function name to cancel all of its unfinished invocations
    #[arg(value_name = "ID|NAME")]
    target: String,
    #[command(flatten)]
    confirmation: Confirmation,
}

#[derive(clap::Subcommand)]
pub(super) enum Verb {
    List(ListArguments),
    /// Show the state of an async invocation. `muster result` prints its response
    Show {
        /// The id of the invocation
        id: String,
    },
    /// Cancel async invocations, as `muster cancel` does
    Delete(CancelArguments),
}

impl Verb {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        match self {
            Verb::List(arguments) => list(context, arguments).await,
            Verb::Show { id } => {
                let call =
                    context.client.invocation(&id).await.doing(format_args!("show invocation `{id}`"))?;
                context.output.show(&call, || table(std::slice::from_ref(&call)).only_row())
            }
            Verb::Delete(arguments) => cancel(context, arguments).await,
        }
    }
}

pub(super) async fn list(context: &Context, arguments: ListArguments) -> Result<(), Failure> {
    let state = if arguments.dead { Some(CallState::Dead) } else { arguments.state };
    let mut found: Vec<InvocationStatus> = Vec::new();
    let tenant = arguments.tenant.as_deref();
    while found.len() <= arguments.limit {
        let before = found.last().map(|last| last.id.as_str()).or(arguments.after.as_deref());
        let page = context.client.invocations(arguments.name.as_deref(), tenant, state, before).await;
        let page = page.doing("list invocations")?;
        if page.is_empty() {
            break;
        }
        found.extend(page);
    }
    let has_more = found.len() > arguments.limit;
    found.truncate(arguments.limit);
    if let Some(last) = found.last()
        && has_more
    {
        note_more(&last.id);
    }
    context.output.list(&found, "async invocations", || table(&found))
}

pub(super) async fn result(context: &Context, arguments: ResultArguments) -> Result<(), Failure> {
    let ResultArguments { id, wait, request } = arguments;
    if request {
        let doing = format!("read the request of `{id}`");
        return print(context.client.invocation_request(&id).await.doing(&doing)?, &doing).await;
    }
    let doing = format!("read the result of `{id}`");
    let answer = loop {
        let answer = context.client.invocation_result(&id).await.doing(&doing)?;
        if answer.status != StatusCode::ACCEPTED || answer.node.is_some() {
            break answer;
        }
        if !wait {
            return Err(Failure::failed(format!(
                "the invocation `{id}` has not ended yet: use --wait to wait for it"
            )));
        }
        sleep(POLL_EVERY).await;
    };
    let status = answer.status;
    print(answer, &doing).await?;
    match status.as_u16() {
        ..400 => Ok(()),
        status => {
            let _only_for_managers = note_last_lines(context, &id).await;
            Err(Failure::failed(format!("the function returned {status}")))
        }
    }
}

async fn note_last_lines(context: &Context, id: &str) -> Result<(), Error> {
    let function = context.client.invocation(id).await?.function;
    let mut filter = LogFilter::default();
    filter.invocation = Some(id.to_owned());
    filter.tail = Some(LAST_LINES);
    let mut lines = context.client.read_logs(&function, &LogQuery::default(), &filter).await?;
    while let Some(line) = lines.next().await? {
        note(&format!("{function} | {}", printable(&without_escapes(&line.text, false))));
    }
    Ok(())
}

async fn print(mut answer: Invocation, doing: &str) -> Result<(), Failure> {
    let mut stdout = io::stdout().lock();
    while let Some(chunk) = answer.body.chunk().await.doing(doing)? {
        stdout.write_all(&chunk)?;
    }
    Ok(stdout.flush()?)
}

pub(super) async fn redrive(context: &Context, arguments: RedriveArguments) -> Result<(), Failure> {
    let client = &context.client;
    let target = arguments.target;
    let doing = format!("redrive `{target}`");
    let redrive = async |id: &str| {
        if let Some(owner) = &arguments.owner {
            client.readdress(id, owner).await?;
        }
        client.redrive(id).await
    };
    if is_id(&target) {
        redrive(&target).await.changing(&doing)?;
        note(&format!("invocation `{target}` will be retried"));
        return Ok(());
    }
    let mut dead: Vec<(String, String)> = Vec::new();
    loop {
        let before = dead.last().map(|(_, id)| id.as_str());
        let found =
            client.invocations(Some(&target), None, Some(CallState::Dead), before).await.doing(&doing)?;
        if found.is_empty() {
            break;
        }
        dead.extend(found.into_iter().map(|call| (call.accepted_at, call.id)));
    }
    if dead.is_empty() {
        // Fails if there is no such function.
        client.function(&target).await.doing(&doing)?;
    }
    // In the order of acceptance, which is that of invocations with an ordering key.
    dead.sort_unstable();
    let mut count = 0;
    let mut refusal = None;
    for (_, id) in &dead {
        match redrive(id).await {
            Ok(_) => count += 1,
            Err(error) if matches!(error.status(), Some(403 | 409)) => refusal = refusal.or(Some(error)),
            Err(error) => return Err(error).changing(&doing),
        }
    }
    if count > 0 || refusal.is_none() {
        let letters = if count == 1 { "letter" } else { "letters" };
        note(&format!("{count} dead {letters} of `{target}` will be retried"));
    }
    let refused = format!("redrive {} of the {} dead letters of `{target}`", dead.len() - count, dead.len());
    refusal.map_or(Ok(()), |first| Err(first).doing(&refused))
}

pub(super) async fn cancel(context: &Context, arguments: CancelArguments) -> Result<(), Failure> {
    let client = &context.client;
    let target = arguments.target;
    let doing = format!("cancel `{target}`");
    if is_id(&target) {
        client.cancel(&target).await.changing(&doing)?;
        note(&format!("invocation `{target}` is cancelled"));
        return Ok(());
    }
    // Fails if there is no such function.
    client.function(&target).await.doing(&doing)?;
    arguments.confirmation.require(&format!("cancel all unfinished invocations of `{target}`"))?;
    let mut count = 0;
    // In the order in which an invocation passes through the states, so that none is missed.
    for state in [CallState::Queued, CallState::Retrying, CallState::Running] {
        let mut before = None;
        loop {
            let found = client.invocations(Some(&target), None, Some(state), before.as_deref()).await;
            let found = found.doing(&doing)?;
            let Some(last) = found.last() else { break };
            before = Some(last.id.clone());
            let cancelled = stream::iter(&found).map(|call| client.cancel(&call.id));
            let cancelled: Vec<_> = cancelled.buffer_unordered(CANCEL_CONCURRENCY).collect().await;
            for result in cancelled {
                match result {
                    // It has ended meanwhile.
                    Err(error) if error.status() == Some(409) => {}
                    result => {
                        result.changing(&doing)?;
                        count += 1;
                    }
                }
            }
        }
    }
    note(&format!("{count} invocations of `{target}` are cancelled"));
    Ok(())
}

fn is_id(text: &str) -> bool {
    text.len() == ID_DIGITS && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn table(calls: &[InvocationStatus]) -> Table {
    let mut table = Table::new(&[
        "ID",
        "FUNCTION",
        "TENANT",
        "STATE",
        "?CAUSE",
        "?>ATTEMPTS",
        "?>STATUS",
        "?ACCEPTED",
        "?NEXT",
        "?>TIME",
        "PROBLEM",
    ]);
    for call in calls {
        table.row([
            call.id.clone(),
            call.function.clone(),
            call.tenant.clone().unwrap_or_default(),
            call.state.to_string(),
            call.cause.clone(),
            call.attempts.to_string(),
            call.status.map(|status| status.to_string()).unwrap_or_default(),
            moment(&call.accepted_at),
            moment_or_none(call.next_attempt_at.as_ref()),
            duration(call.run_ms),
            problem(call),
        ]);
    }
    table.omit_if_empty("TENANT");
    table
}

fn problem(call: &InvocationStatus) -> String {
    let hosts: Vec<String> = call.stopping_on.iter().map(u64::to_string).collect();
    let stopping = (!hosts.is_empty()).then(|| format!("it may still run on node {}", hosts.join(" or ")));
    call.problem.iter().cloned().chain(stopping).collect::<Vec<_>>().join("; ")
}
