//! Packs commands into log entries and sends one entry at a time to the leader, until it is applied on this node.
//!
//! While one entry is in progress, new commands gather for the next. So a single command is sent at once, and entries
//! grow under load.
//!
//! A proposal keeps its id when it is sent again, and replicas apply each id once, so it can safely be sent again to a
//! new leader. A proposal that this node has given up can still be applied, but only until this node's next proposal is.
//!
//! Commands that are submitted together are applied in their order, and none is applied without those before it: if the
//! result of an entry is not known, later entries with commands of the same group are not sent. Callers that number
//! their commands rely on this.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use muster_core::version::{self, Step, Version};
use muster_core::{Command, CommandResult, ProposalId, mutant};
use muster_net::tasks::Tasks;
use muster_storage::codec;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use crate::applied_state::SharedState;
use crate::endpoints::PROPOSE;
use crate::error::ProposeError;
use crate::machine::{PendingProposal, ProposalOutcome};
use crate::messages::{Proposal, ProposeResponse};
use crate::replica::Replica;
use crate::transport::CallError;
use crate::versions::Versions;

/// The maximum number of queued commands in one entry.
const COMMANDS_MAX: usize = 256;
/// The maximum size of an entry's commands: a log record must stay below 64 KiB.
const BYTES_MAX: usize = 48 * 1024;
/// The maximum number of waiting commands. Further ones are refused.
const QUEUE_MAX: usize = 10_000;
/// The pause before a proposal is sent again.
const RESEND_AFTER: Duration = Duration::from_millis(20);
/// The time limit of one attempt, enough for a commit on slow disks. An attempt also ends when the leader changes.
const ATTEMPT_LIMIT: Duration = Duration::from_secs(3);

type AnswerSender = oneshot::Sender<Result<CommandResult, ProposeError>>;
type AnswerReceiver = oneshot::Receiver<Result<CommandResult, ProposeError>>;

struct QueuedCommand {
    /// Commands that come before `command` in the same entry. Nobody gets their results.
    preceding: Vec<Command>,
    command: Command,
    bytes: usize,
    group: Group,
    answer: AnswerSender,
}

/// Commands that were submitted together. Set to failed once one of them has no known result.
#[derive(Clone, Debug, Default)]
struct Group(Arc<AtomicBool>);

impl Group {
    fn fail(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    fn has_failed(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// Queues commands for the proposing task.
#[derive(Clone, Debug)]
pub(crate) struct Proposer {
    queue: mpsc::Sender<QueuedCommand>,
    version_check: VersionCheck,
}

impl Proposer {
    pub(crate) fn spawn(
        replica: Replica,
        pending: Arc<PendingProposal>,
        timeout: Duration,
        tasks: &Tasks,
    ) -> Self {
        let (queue, commands) = mpsc::channel(QUEUE_MAX);
        let version_check =
            VersionCheck { state: Arc::clone(&replica.state), versions: replica.versions.clone() };
        tasks.spawn_detached("proposer", ProposeTask { replica, pending, timeout }.run(commands));
        Proposer { queue, version_check }
    }

    /// Refuses a command that some member does not understand.
    pub(crate) fn check(&self, command: &Command) -> Result<(), ProposeError> {
        self.version_check.check(command)
    }

    /// Queues a group of commands. Each answer arrives after this node has applied the command's entry.
    pub(crate) fn submit(&self, commands: Vec<Command>) -> Result<Vec<AnswerReceiver>, ProposeError> {
        let mut sized = Vec::with_capacity(commands.len());
        for command in commands {
            self.check(&command)?;
            let bytes = codec::encoded_len(&command).unwrap_or(usize::MAX);
            if bytes > BYTES_MAX {
                return Err(ProposeError::TooLarge { bytes, max: BYTES_MAX });
            }
            sized.push((command, bytes));
        }
        let permits = self.queue.try_reserve_many(sized.len()).map_err(not_queued)?;
        let group = Group::default();
        let queue = |((command, bytes), permit): (_, mpsc::Permit<'_, QueuedCommand>)| {
            let (answer, receiver) = oneshot::channel();
            permit.send(QueuedCommand {
                preceding: Vec::new(),
                command,
                bytes,
                group: group.clone(),
                answer,
            });
            receiver
        };
        Ok(sized.into_iter().zip(permits).map(queue).collect())
    }

    /// Queues the commands that raise the cluster version to `to`. They share one entry, and the answer is that of the last.
    pub(crate) fn submit_raise(&self, to: Version) -> Result<AnswerReceiver, ProposeError> {
        let in_effect = self.version_check.state.load().state.version;
        let preceding: Vec<Command> = version::raises(in_effect, to.previous()).collect();
        let command = Command::Version(version::Command::Raise { to });
        let bytes = codec::encoded_len(&(&preceding, &command)).expect("version numbers can be encoded");
        let permit = self.queue.try_reserve().map_err(not_queued)?;
        let (answer, receiver) = oneshot::channel();
        permit.send(QueuedCommand { preceding, command, bytes, group: Group::default(), answer });
        Ok(receiver)
    }
}

fn not_queued(error: mpsc::error::TrySendError<()>) -> ProposeError {
    match error {
        mpsc::error::TrySendError::Full(()) => ProposeError::Overloaded,
        mpsc::error::TrySendError::Closed(()) => ProposeError::Stopping,
    }
}

/// Refuses commands that are newer than the cluster version in effect, and all commands below the floor.
#[derive(Clone, Debug)]
struct VersionCheck {
    state: SharedState,
    versions: Versions,
}

impl VersionCheck {
    /// Uses the version that this node has applied. Versions only grow, so a node that lags may refuse a valid command
    /// for a moment, but never accepts an invalid one.
    fn check(&self, command: &Command) -> Result<(), ProposeError> {
        let since = command.required_version().max(self.versions.floor());
        let in_effect = self.state.load().state.version;
        if since <= in_effect || mutant!("newer-commands-proposed") {
            return Ok(());
        }
        let by = match version::next(in_effect, &self.versions.last_report()) {
            Step::Held { by, .. } => by,
            Step::Newest | Step::Raise { .. } => BTreeMap::new(),
        };
        Err(ProposeError::TooNew { since, in_effect, by })
    }
}

struct ProposeTask {
    replica: Replica,
    pending: Arc<PendingProposal>,
    timeout: Duration,
}

impl ProposeTask {
    async fn run(self, mut queue: mpsc::Receiver<QueuedCommand>) {
        let own = self.replica.identities.own();
        let mut sequence = 0;
        let mut left_over = None;
        loop {
            let first = match left_over.take() {
                Some(command) => command,
                None => match queue.recv().await {
                    Some(command) => command,
                    None => return,
                },
            };
            let (batch, next) = gather(first, &mut queue);
            left_over = next;
            let batch = refuse_failed_groups(batch);
            if batch.is_empty() {
                continue;
            }
            sequence += 1;
            let id = ProposalId { node: own.node, incarnation: own.incarnation, sequence };
            self.propose(id, batch).await;
        }
    }

    /// Proposes one entry and distributes the answers.
    async fn propose(&self, id: ProposalId, batch: Vec<QueuedCommand>) {
        let groups: Vec<Group> = batch.iter().map(|queued| queued.group.clone()).collect();
        let mut commands = Vec::with_capacity(batch.len());
        // For each command, who waits for its result.
        let mut senders = Vec::with_capacity(batch.len());
        for queued in batch {
            commands.extend(queued.preceding);
            senders.resize_with(commands.len(), || None);
            commands.push(queued.command);
            senders.push(Some(queued.answer));
        }
        let error = match self.deliver(Arc::new(Proposal { id, commands: commands.into() })).await {
            Ok(ProposalOutcome::Answers(answers)) => {
                assert_eq!(answers.len(), senders.len(), "one result for each command");
                for (sender, answer) in senders.into_iter().zip(answers) {
                    let Some(sender) = sender else { continue };
                    // Fails if the caller was cancelled. Its command was applied anyway.
                    let _cancelled = sender.send(Ok(answer));
                }
                return;
            }
            Ok(ProposalOutcome::AnswersLost) => ProposeError::Unknown,
            Err(error) => error,
        };
        groups.iter().for_each(Group::fail);
        refuse(senders.into_iter().flatten(), &error);
    }

    /// Sends a proposal to the leader, repeatedly if necessary, until this node has applied it or the timeout expires.
    async fn deliver(&self, proposal: Arc<Proposal>) -> Result<ProposalOutcome, ProposeError> {
        let deadline = Instant::now() + self.timeout;
        let mut outcome = self.pending.expect(proposal.id);
        let mut may_be_appended = false;
        while Instant::now() < deadline {
            let sending = timeout_at(deadline, self.send(&proposal, deadline));
            tokio::select! {
                biased;
                outcome = &mut outcome => return outcome.map_err(|_| ProposeError::Stopping),
                // A leader without a quorum does not answer, but what it has appended may still be committed.
                response = sending => match response.unwrap_or(ProposeResponse::Unknown) {
                    ProposeResponse::Committed => {
                        let applied = timeout_at(deadline, &mut outcome).await;
                        self.pending.forget();
                        return match applied {
                            Ok(outcome) => outcome.map_err(|_| ProposeError::Stopping),
                            Err(_elapsed) => Err(ProposeError::Unknown),
                        };
                    }
                    ProposeResponse::Unknown => may_be_appended = true,
                    ProposeResponse::NotLeader => {}
                },
            }
            // The entry may be applied at any moment, also during the pause.
            if let Ok(outcome) = timeout(RESEND_AFTER, &mut outcome).await {
                return outcome.map_err(|_| ProposeError::Stopping);
            }
        }
        self.pending.forget();
        Err(if may_be_appended { ProposeError::Unknown } else { ProposeError::NoLeader })
    }

    /// Sends a proposal to the leader once.
    async fn send(&self, proposal: &Arc<Proposal>, deadline: Instant) -> ProposeResponse {
        let Some((leader, member)) = self.replica.leader() else { return ProposeResponse::NotLeader };
        if leader == self.replica.node() {
            return self.replica.propose(Proposal::clone(proposal)).await;
        }
        let Some(member) = member else { return ProposeResponse::NotLeader };
        let limit = deadline.saturating_duration_since(Instant::now()).min(ATTEMPT_LIMIT);
        let peers = self.replica.peers.clone();
        let proposal = Proposal::clone(proposal);
        // In a separate task, which is not cancelled. This node often applies the entry before the leader's response
        // arrives, and a cancelled call would close its connection.
        let call =
            tokio::spawn(async move { peers.call(leader, &member.peer, &PROPOSE, proposal, limit).await });
        let Some(called) = self.replica.while_leader(leader, call).await else {
            return ProposeResponse::Unknown;
        };
        match called {
            Ok(Ok(response)) => response,
            Ok(Err(CallError::Unreachable(_))) => ProposeResponse::NotLeader,
            Ok(Err(error)) => {
                tracing::debug!(%error, %leader, "the leader did not respond to a proposal");
                ProposeResponse::Unknown
            }
            Err(_panicked) => ProposeResponse::Unknown,
        }
    }
}

/// Takes waiting commands from the queue, up to the limits of one entry. Also returns the command that did not fit.
fn gather(
    first: QueuedCommand,
    queue: &mut mpsc::Receiver<QueuedCommand>,
) -> (Vec<QueuedCommand>, Option<QueuedCommand>) {
    let mut bytes = first.bytes;
    let mut batch = vec![first];
    while batch.len() < COMMANDS_MAX {
        let Ok(next) = queue.try_recv() else { break };
        if bytes + next.bytes > BYTES_MAX {
            return (batch, Some(next));
        }
        bytes += next.bytes;
        batch.push(next);
    }
    (batch, None)
}

/// Refuses the commands whose group has failed, and returns the others.
fn refuse_failed_groups(batch: Vec<QueuedCommand>) -> Vec<QueuedCommand> {
    let (failed, others): (Vec<_>, Vec<_>) = batch.into_iter().partition(|queued| queued.group.has_failed());
    refuse(failed.into_iter().map(|queued| queued.answer), &ProposeError::NoLeader);
    others
}

fn refuse(senders: impl IntoIterator<Item = AnswerSender>, error: &ProposeError) {
    for sender in senders {
        let _cancelled = sender.send(Err(error.clone()));
    }
}

#[cfg(test)]
mod tests {
    use muster_core::accounts::{self, Role};
    use muster_core::ids::{AccountName, Incarnation, NodeId};
    use muster_core::version::{Obstacle, Support};

    use super::*;
    use crate::applied_state::AppliedState;

    fn version_check() -> VersionCheck {
        let own = Support { range: version::SUPPORTED, holds: false };
        VersionCheck { state: Arc::default(), versions: Versions::new(own, Version::FIRST) }
    }

    #[test]
    fn a_command_of_a_later_cluster_version_is_refused() {
        #[cfg(feature = "mutants")]
        muster_core::mutants::choose(std::env::var("MUSTER_MUTANT").ok());
        let raise = |to| Command::Version(version::Command::Raise { to: Version(to) });
        let support = Support { range: version::NEXT_RELEASE, holds: false };
        let version_check =
            VersionCheck { versions: Versions::new(support, Version::FIRST), ..version_check() };
        assert!(version_check.check(&raise(2)).is_ok(), "raising version 1 needs only version 1");
        let refused = version_check.check(&raise(3)).expect_err("it needs version 2").to_string();
        assert!(refused.contains("still at version 1") && refused.contains("needs version 2"), "{refused}");
        assert!(refused.contains("does not know at the moment"), "{refused}");

        version_check.versions.note(Version::FIRST, [(NodeId(1), Some(support)), (NodeId(2), None)].into());
        let refused = version_check.check(&raise(3)).expect_err("it needs version 2");
        assert!(
            refused.to_string().contains("node 2 did not report which versions it supports"),
            "{refused}"
        );
        let ProposeError::TooNew { by, .. } = refused else { panic!("{refused}") };
        assert_eq!(by, BTreeMap::from([(NodeId(2), Obstacle::Silent)]));

        let mut applied = AppliedState::default();
        let raised = muster_core::Entry {
            at: muster_core::units::Timestamp(1),
            proposal: ProposalId { node: NodeId(1), incarnation: Incarnation(1), sequence: 1 },
            commands: [raise(2)].into(),
        };
        Arc::make_mut(&mut applied.state).apply(&raised);
        version_check.state.store(Arc::new(applied));
        assert!(version_check.check(&raise(3)).is_ok(), "version 2 is in effect now");
    }

    #[test]
    fn commands_after_a_failed_command_of_their_group_are_not_sent() {
        let (queue, mut commands) = mpsc::channel(10);
        let proposer = Proposer { queue, version_check: version_check() };
        let create = |name: &str| {
            let name = AccountName::new(name).expect("a valid name");
            Command::Accounts(accounts::Command::Create { name, role: Role::User })
        };
        let mut first = proposer.submit(vec![create("a"), create("b")]).expect("there is room");
        let mut second = proposer.submit(vec![create("c")]).expect("there is room");
        let queued: Vec<QueuedCommand> = std::iter::from_fn(|| commands.try_recv().ok()).collect();
        queued[0].group.fail();
        let sent = refuse_failed_groups(queued).into_iter().map(|queued| queued.command);
        assert_eq!(sent.collect::<Vec<_>>(), [create("c")]);
        assert!(matches!(first[1].try_recv(), Ok(Err(ProposeError::NoLeader))));
        assert!(second[0].try_recv().is_err(), "the second group was not refused");
    }
}
