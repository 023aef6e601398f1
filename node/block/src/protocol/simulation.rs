//! One epoch under lost and late messages, stale states, restarts, power cuts, a wiped host, checkpoints and new followers.
//! After each step, every majority that could respond to a seal must still have all that was acknowledged.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use muster_core::ids::{CopyId, NodeId};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::{Append, Epoch, Primary, Storage, take};
use crate::Position;
use crate::record::{HEADER_BYTES, Record};

const HOST: NodeId = NodeId(0);
const EPOCH: CopyId = CopyId(1);
const NODES: u64 = 6;

#[derive(Clone, Copy, Debug)]
enum Step {
    Write,
    SyncHost,
    Send,
    Deliver,
    Respond,
    Lose,
    Learn,
    Restart,
    CutPower,
    Wipe,
    ProposeCheckpoint,
    BeginChange,
    ProposeChange,
    EndChange,
    Decide,
    Seal,
    AnswerSeal,
}

const WEIGHTS: [(Step, usize); 17] = [
    (Step::Write, 12),
    (Step::SyncHost, 12),
    (Step::Send, 30),
    (Step::Deliver, 30),
    (Step::Respond, 30),
    (Step::Lose, 4),
    (Step::Learn, 12),
    (Step::Restart, 3),
    (Step::CutPower, 4),
    (Step::Wipe, 1),
    (Step::ProposeCheckpoint, 3),
    (Step::BeginChange, 3),
    (Step::ProposeChange, 8),
    (Step::EndChange, 2),
    (Step::Decide, 8),
    (Step::Seal, 1),
    (Step::AnswerSeal, 12),
];

/// Keeps only positions: the checksums show that a record is the one for its place.
#[derive(Clone, Copy, Debug, Default)]
struct Disk {
    start: Position,
    end: Position,
    synced: Position,
}

impl Storage for Disk {
    fn end(&self) -> Position {
        self.end
    }

    fn skip_to(&mut self, position: Position) -> io::Result<()> {
        *self = Disk { start: position, end: position, synced: position };
        Ok(())
    }

    fn append(&mut self, records: &[u8]) -> io::Result<()> {
        self.end += records.len() as u64;
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        self.synced = self.end;
        Ok(())
    }
}

#[derive(Debug, Default)]
struct Node {
    disk: Disk,
    /// The index of its state in the history. `None` from a restart until it has caught up.
    applied: Option<usize>,
    /// A wiped host returns under another id.
    is_gone: bool,
    /// The number of the request whose response the host waits for.
    awaited: Option<usize>,
}

#[derive(Debug)]
enum Proposal {
    Checkpoint(Position),
    Followers(BTreeSet<NodeId>),
}

#[derive(Debug)]
struct Message<T> {
    node: NodeId,
    number: usize,
    body: T,
}

#[derive(Debug)]
struct World {
    /// What Raft has committed.
    history: Vec<Epoch>,
    proposals: Vec<Proposal>,
    nodes: BTreeMap<NodeId, Node>,
    /// `None` once the host has lost its server.
    primary: Option<Primary>,
    next_followers: Option<BTreeSet<NodeId>>,
    requests: Vec<Message<Append>>,
    responses: Vec<Message<Position>>,
    sent: usize,
    acknowledged: Position,
    seal_answers: BTreeMap<NodeId, Position>,
}

impl World {
    fn new(members: u64) -> World {
        let followers = (1..members).map(NodeId).collect();
        let epoch = Epoch { id: EPOCH, host: HOST, followers, checkpoint: 0, is_sealed: false };
        World {
            primary: Some(Primary::new(epoch.clone(), 0)),
            history: vec![epoch],
            proposals: Vec::new(),
            nodes: (0..NODES).map(|id| (NodeId(id), Node { applied: Some(0), ..Node::default() })).collect(),
            next_followers: None,
            requests: Vec::new(),
            responses: Vec::new(),
            sent: 0,
            acknowledged: 0,
            seal_answers: BTreeMap::new(),
        }
    }

    fn committed(&self) -> &Epoch {
        self.history.last().unwrap()
    }

    fn node(&mut self, id: NodeId) -> &mut Node {
        self.nodes.get_mut(&id).unwrap()
    }

    fn step(&mut self, step: Step, choice: usize) {
        let id = NodeId(choice as u64 % NODES);
        let choice = choice >> 8;
        match step {
            Step::Write => {
                if let Some(primary) = &mut self.primary {
                    let disk = &mut self.nodes.get_mut(&HOST).unwrap().disk;
                    disk.end += HEADER_BYTES as u64;
                    primary.note_written(disk.end);
                }
            }
            Step::SyncHost => self.node(HOST).disk.sync().unwrap(),
            Step::Send => self.send(choice),
            Step::Deliver => self.deliver(choice),
            Step::Respond => self.respond(choice),
            // The request may still arrive.
            Step::Lose => self.node(id).awaited = None,
            Step::Learn => self.learn(id, choice),
            Step::Restart => self.restart(id),
            Step::CutPower | Step::Wipe if id == HOST && !choice.is_multiple_of(4) => {}
            Step::CutPower | Step::Wipe => {
                let has_wiped = self.nodes.values().any(|node| node.is_gone);
                let node = self.node(id);
                node.disk.end = node.disk.synced;
                node.applied = None;
                node.is_gone |= matches!(step, Step::Wipe) && !has_wiped;
                self.primary.take_if(|_| id == HOST);
            }
            Step::ProposeCheckpoint => {
                self.proposals.extend(self.primary.as_ref().map(|it| Proposal::Checkpoint(it.end())))
            }
            Step::BeginChange => {
                if let Some(primary) = &mut self.primary
                    && self.next_followers.is_none()
                {
                    let followers: BTreeSet<_> =
                        (1..NODES).filter(|id| choice >> id & 1 == 1).map(NodeId).collect();
                    primary.begin_change(followers.clone());
                    self.next_followers = Some(followers);
                }
            }
            Step::ProposeChange => {
                if self.primary.as_ref().is_some_and(Primary::may_propose_change) {
                    self.proposals.extend(self.next_followers.clone().map(Proposal::Followers));
                }
            }
            Step::EndChange => {
                self.pass_barrier(choice);
                self.next_followers = None;
                self.primary.as_mut().map(Primary::end_change);
            }
            Step::Decide => self.decide(choice),
            Step::Seal => self.history.push(Epoch { is_sealed: true, ..self.committed().clone() }),
            Step::AnswerSeal => {
                let known = self.nodes[&id].applied.map(|at| &self.history[at]);
                if let Some(end) = self.answer_of(id)
                    && known.is_some_and(|known| known.is_sealed)
                {
                    self.seal_answers.entry(id).or_insert(end);
                }
            }
        }
        if let Some(replicated) = self.primary.as_ref().and_then(Primary::replicated) {
            self.acknowledged = self.acknowledged.max(replicated.min(self.nodes[&HOST].disk.synced));
        }
    }

    fn send(&mut self, choice: usize) {
        let Some(primary) = &self.primary else { return };
        let receivers: Vec<_> = primary.receivers().into_iter().collect();
        let Some(&node) = receivers.get(choice % receivers.len().max(1)) else { return };
        let Some(due) = primary.due(node) else { return };
        if self.nodes[&node].awaited.is_some() {
            return;
        }
        // The simulated host sometimes sends only its newest record, which no follower may count with a gap before it.
        let start = if choice.is_multiple_of(7) { due.end - HEADER_BYTES as u64 } else { due.start };
        let positions = (start..due.end).step_by(HEADER_BYTES).take(1 + (choice >> 4) % 4);
        let records = positions.flat_map(|at| Record { blocks: 0..1, data: &[] }.encode(EPOCH, at)).collect();
        let body = Append { epoch: EPOCH, checkpoint: primary.epoch().checkpoint, start, records };
        self.sent += 1;
        self.node(node).awaited = Some(self.sent);
        self.requests.push(Message { node, number: self.sent, body });
    }

    fn deliver(&mut self, choice: usize) {
        let Some(Message { node: id, number, body }) = pick(&mut self.requests, choice) else { return };
        let node = self.nodes.get_mut(&id).unwrap();
        let known = node.applied.map(|at| &self.history[at]);
        match take(known, &mut node.disk, &body).unwrap() {
            Ok(body) if !node.is_gone => self.responses.push(Message { node: id, number, body }),
            _ => drop(node.awaited.take_if(|awaited| *awaited == number)),
        }
    }

    fn respond(&mut self, choice: usize) {
        let Some(Message { node, number, body }) = pick(&mut self.responses, choice) else { return };
        if self.node(node).awaited.take_if(|awaited| *awaited == number).is_some()
            && let Some(primary) = &mut self.primary
        {
            primary.note_synced(node, body);
        }
    }

    fn learn(&mut self, id: NodeId, choice: usize) {
        let newest = self.history.len() - 1;
        let at = self.nodes[&id].applied.map_or(newest, |at| newest.min(at + 1 + choice % 2));
        self.apply(id, at);
    }

    fn apply(&mut self, id: NodeId, at: usize) {
        self.node(id).applied = Some(at);
        let epoch = &self.history[at];
        let disk = &mut self.nodes.get_mut(&id).unwrap().disk;
        disk.start = disk.start.max(epoch.checkpoint.min(disk.synced));
        if let Some(primary) = &mut self.primary
            && id == HOST
        {
            primary.observe(Some(epoch));
        }
    }

    /// The server of the host outlives its node.
    fn restart(&mut self, id: NodeId) {
        self.node(id).applied = None;
        if id == HOST && self.primary.is_some() {
            self.pass_barrier(0);
            self.primary = Some(Primary::new(self.committed().clone(), self.nodes[&HOST].disk.end));
            self.next_followers = None;
            self.nodes.values_mut().for_each(|node| node.awaited = None);
        }
    }

    /// The host commits something, after which its earlier proposals are decided, and it has applied them.
    fn pass_barrier(&mut self, choice: usize) {
        while !self.proposals.is_empty() {
            self.decide(choice);
        }
        self.apply(HOST, self.history.len() - 1);
    }

    fn decide(&mut self, choice: usize) {
        let mut epoch = self.committed().clone();
        match pick(&mut self.proposals, 0) {
            Some(_) if epoch.is_sealed || choice % 5 == 1 => return,
            Some(Proposal::Checkpoint(position)) => epoch.checkpoint = epoch.checkpoint.max(position),
            Some(Proposal::Followers(followers)) => epoch.followers = followers,
            None => return,
        }
        self.history.push(epoch);
    }

    /// What a node would say after a power cut, if the epoch were sealed now.
    fn answer_of(&self, id: NodeId) -> Option<Position> {
        let node = &self.nodes[&id];
        let checkpoint = self.committed().checkpoint;
        (!node.is_gone).then_some(if node.disk.start <= checkpoint { node.disk.synced } else { checkpoint })
    }

    fn check(&self) {
        let sealed = Epoch { is_sealed: true, ..self.committed().clone() };
        let answer = |id: NodeId| Some((id, self.seal_answers.get(&id).copied().or(self.answer_of(id))?));
        let mut answers: Vec<_> = sealed.members().filter_map(answer).collect();
        // The members with the shortest logs are the worst that could respond first.
        answers.sort_by_key(|(_, end)| *end);
        let suffices = |count: &usize| sealed.is_covered_by(&answers[..*count].iter().copied().collect());
        let worst =
            (1..=answers.len()).find(suffices).map(|count| answers[count - 1].1.max(sealed.checkpoint));
        assert!(worst.is_none_or(|end| end >= self.acknowledged), "what was acknowledged is lost: {self:#?}");
    }

    /// Without faults, the host must get all of its log acknowledged, unless it has lost its epoch or its majority.
    fn heal_and_check(&mut self) {
        self.step(Step::EndChange, 0);
        let epoch = self.committed().clone();
        let left = epoch.members().filter(|id| !self.nodes[id].is_gone).count();
        if self.primary.is_none() || epoch.is_sealed || 2 * left <= epoch.members().count() {
            return;
        }
        for id in (0..NODES).map(NodeId) {
            self.apply(id, self.history.len() - 1);
        }
        self.step(Step::SyncHost, 0);
        let end = self.nodes[&HOST].disk.end;
        for round in 0..2_000 {
            if self.acknowledged == end {
                return;
            }
            for step in [Step::Send, Step::Deliver, Step::Respond] {
                self.step(step, round << 8);
            }
        }
        panic!("the log is not acknowledged: {self:#?}");
    }
}

fn pick<T>(from: &mut Vec<T>, choice: usize) -> Option<T> {
    (!from.is_empty()).then(|| from.remove(choice % from.len()))
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 2_000,
        max_shrink_iters: 200,
        rng_seed: RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn no_sealed_majority_lacks_what_was_acknowledged(
        members in prop::sample::select(vec![1, 2, 3, 3, 3, 3, 5]),
        steps in prop::collection::vec(any::<(u16, u32)>(), 200),
    ) {
        #[cfg(feature = "mutants")]
        muster_core::mutants::choose(std::env::var("MUSTER_MUTANT").ok());
        let kinds: Vec<_> = WEIGHTS.into_iter().flat_map(|(step, weight)| std::iter::repeat_n(step, weight)).collect();
        let mut world = World::new(members);
        for (kind, choice) in steps {
            world.step(kinds[usize::from(kind) % kinds.len()], choice as usize);
            world.check();
        }
        world.heal_and_check();
        world.check();
    }
}
