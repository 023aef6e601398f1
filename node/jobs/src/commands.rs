//! Runs the command of a schedule in an instance of its own, as `muster exec` does for a user.

use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName};
use muster_agent::commands::Commands;
use muster_api::{ExecInput, ExecMessage};
use muster_core::calls::{self, Call, CallId, CallKind, Command, ScheduleKey};
use muster_core::ids::InstanceId;
use muster_core::instances::{self, DrainReason, EXEC_LEASE, Exec, Phase, Trigger};
use muster_core::units::Timestamp;
use muster_core::{ClusterState, Command as Any, Rejection};
use muster_util::random;
use tokio::time::{Instant, sleep};

use super::ending::Attempt;
use super::message::{AnswerHead, Headers, RequestHead};
use super::worker::RETRY;
use super::{CallResponse, Calls};

const POLL: Duration = Duration::from_millis(50);
const KILLED_WITHIN: Duration = Duration::from_secs(2);
/// A run has the statuses of an invocation, so that the same rules retry and postpone it.
const SUCCEEDED: u16 = 200;
const GONE: u16 = 410;
const LIMITED: u16 = 429;
const FAILED: u16 = 500;
const NO_ROOM: u16 = 503;

/// Marks the stored request of a run that has a command. That request is never sent.
pub(super) const MARK: HeaderName = HeaderName::from_static("muster-command");

/// What a run starts.
pub(super) struct ScheduledCommand {
    line: String,
    version: u64,
}

/// Ends the instance, also if the run is cancelled. Without this message, it ends when its lease expires.
struct Stopper(Commands, InstanceId);

impl Drop for Stopper {
    fn drop(&mut self) {
        let commands = self.0.clone();
        let instance = self.1;
        let input = ExecInput { stop: true, ..ExecInput::default() };
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move {
                commands.exchange(instance, ExecMessage::new(Vec::new(), input)).await.is_ok()
            });
        }
    }
}

impl ScheduledCommand {
    /// `None` if the call is a request.
    pub(super) fn of(state: &ClusterState, call: &Call) -> Option<Self> {
        let CallKind::Schedule { name, .. } = &call.kind else { return None };
        let schedule =
            state.schedule(&ScheduleKey { function: call.function.clone(), name: name.clone() })?;
        let version = state.functions.get(call.function.as_str())?.in_service()?.number;
        Some(ScheduledCommand { line: schedule.command.clone()?, version })
    }
}

impl Calls {
    /// Whether a scheduled command that began before a time needs this node, as its host or to follow it.
    pub fn has_command_from_before(&self, time: Timestamp) -> bool {
        let state = self.consensus.cluster_state();
        let own = self.consensus.node();
        let is_hosted = |call: &Call| {
            let mut here = state.instances.on_node(own);
            here.any(|(_, it)| it.function == call.function && it.cause.trigger == Trigger::Exec)
        };
        state.nodes.iter().any(|(node, _)| {
            state.calls.running_on(node).any(|(_, call)| {
                matches!(call.phase, calls::Phase::Running { since, .. } if since <= time)
                    && ScheduledCommand::of(&state, call).is_some()
                    && (node == own || is_hosted(call))
            })
        })
    }

    pub(super) async fn run_command(&self, id: CallId, call: &Call, command: ScheduledCommand) -> Attempt {
        // The command of the previous attempt may still run on a host that has failed.
        if call.attempts > call.attempts_before + 1 {
            sleep(EXEC_LEASE.to_duration() + KILLED_WITHIN).await;
        }
        let instance = match self.place(call, command.version).await {
            Ok(instance) => instance,
            Err((status, problem)) => return Attempt { not_started: true, ..ended(status, Some(problem)) },
        };
        let _stopper = Stopper(self.commands.clone(), instance);
        let words = ["/bin/sh", "-c", &command.line].map(str::to_owned);
        let mut message = ExecMessage::new(words.into(), ExecInput::default());
        message.is_logged = true;
        message.input.close_stdin = true;
        message.input.output_from = Some(0);
        let mut began = None;
        let code = loop {
            let found = self.consensus.with_state(|state| state.instances.get(instance).cloned());
            let Some(phase) = found.as_ref().map(|it| it.phase).filter(|phase| phase.is_wanted()) else {
                let is_final = found.as_ref().is_some_and(|it| it.drain_reason == Some(DrainReason::Stopped));
                let why = found.and_then(|it| it.observed.clone()).map(|why| format!(": {why}"));
                let problem = format!("the instance of the command has ended{}", why.unwrap_or_default());
                return Attempt { is_final, instance: Some(instance), ..Attempt::failed(problem) };
            };
            // A node without a quorum lets the command's lease expire, because another node will repeat the run.
            if phase == Phase::Ready && self.consensus.holds_lease() {
                if began.is_none() && !self.record_start(id, call).await {
                    return Attempt::failed("the run was given to another node".to_owned());
                }
                began.get_or_insert_with(Instant::now);
                if let Ok(output) = self.commands.exchange(instance, message.clone()).await {
                    message.input.output_from = Some(output.next_output);
                    match output.exit_code {
                        Some(code) => break code,
                        None => continue,
                    }
                }
            }
            sleep(POLL).await;
        };
        let attempt = match code {
            0 => ended(SUCCEEDED, None),
            137 => {
                ended(FAILED, Some("the command was killed, perhaps for exceeding `memory_mb`".to_owned()))
            }
            code => ended(FAILED, Some(format!("the command exited with code {code}"))),
        };
        // As in cron: half of its work may be done, and the next run comes anyway.
        Attempt {
            ran: began.map(|began| began.elapsed()),
            is_final: code != 0,
            instance: Some(instance),
            ..attempt
        }
    }

    async fn place(&self, call: &Call, number: u64) -> Result<InstanceId, (u16, String)> {
        let state = self.consensus.cluster_state();
        let name = &call.function;
        let found = state.functions.get(name.as_str()).and_then(|it| Some((&it.owner, it.version(number)?)));
        let (owner, version) = found.ok_or((FAILED, "its version was deleted".to_owned()))?;
        if state.is_out_of_budget_for_tasks(owner, self.consensus.now()) {
            return Err((LIMITED, format!("the budget or credit of the owner of `{name}` is used up")));
        }
        let node = state.node_for_exec(name, None, version, &self.silent.borrow());
        let exec = Exec {
            tenant: None,
            instance: InstanceId(random::id()),
            function: name.clone(),
            version: number,
            node: node.map_err(|why| (NO_ROOM, format!("no node can run the command: {why}")))?,
            by: owner.clone(),
            program: "sh".to_owned(),
        };
        let instance = exec.instance;
        let command = Any::Instances(instances::Command::Exec(exec));
        match RETRY.until_ok(|| self.consensus.propose(command.clone()), drop).await {
            Ok(_) => Ok(instance),
            Err(why @ (Rejection::Limit { .. } | Rejection::AccountLimit { .. })) => {
                Err((LIMITED, why.to_string()))
            }
            Err(why @ (Rejection::NoCapacity(_) | Rejection::Stale(_))) => Err((NO_ROOM, why.to_string())),
            Err(why) => Err((FAILED, why.to_string())),
        }
    }

    async fn record_start(&self, id: CallId, call: &Call) -> bool {
        let record = Any::Calls(Command::Send { call: id, attempt: call.attempts });
        !call.is_unstarted() || RETRY.until_ok(|| self.consensus.propose(record.clone()), drop).await.is_ok()
    }
}

/// The end of a run whose schedule has lost its command since. `None` for any other call without a command.
pub(super) fn removed(call: &Call, head: &RequestHead) -> Option<Attempt> {
    let had_command =
        matches!(call.kind, CallKind::Schedule { .. }) && HeaderMap::from(&head.headers).contains_key(MARK);
    had_command.then(|| ended(GONE, Some("its schedule has no command any more".to_owned())))
}

/// The output is in the function's log.
fn ended(status: u16, problem: Option<String>) -> Attempt {
    let head = AnswerHead { status, headers: Headers::default(), is_cut: false };
    Attempt { answer: Some(CallResponse { head, body: Bytes::new() }), problem, ..Attempt::default() }
}
