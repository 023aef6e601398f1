//! The simulated cluster: requests, queues and instances, in virtual time in milliseconds.
//!
//! The model is the same for all policies. A request takes a free slot of a ready instance: of the least loaded one, then
//! on the node where it arrived, then of the oldest. If instances can sleep, only the age counts.
//! Without a free slot it is queued, and the policy is called. An instance becomes
//! ready after its start-up time. A draining instance finishes its requests. A sleeper gets a request only if no other
//! instance has a free slot, and always has room to wake. Nothing fails.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};

use crate::measure::ReplayMetrics;
use crate::policies::Policy;
use crate::trace::Trace;

/// The time from the first queued request until its launch, for report, plan and commit. It is the same for all policies.
pub const REACTION_MS: u64 = 5;
/// How long a request waits for a sleeper.
const WAKE_MS: u64 = 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Event {
    Ready(u64),
    Done { instance: u64 },
    Decide,
    Tick,
}

#[derive(Clone, Debug)]
pub struct Instance {
    pub function: usize,
    pub node: u64,
    pub launched_ms: u64,
    pub ready_ms: Option<u64>,
    pub draining: bool,
    pub in_flight: u32,
    /// The used slot time until the last change.
    busy_ms: u64,
    changed_ms: u64,
    /// The slot time of completed requests.
    pub ended_busy_ms: u64,
    pub completed: u64,
    /// When it completed its last request, or became ready.
    pub used_ms: u64,
    pub asleep_since_ms: Option<u64>,
    /// The time asleep before that.
    slept_ms: u64,
}

impl Instance {
    pub fn slept_ms(&self, now: u64) -> u64 {
        self.slept_ms + self.asleep_since_ms.map_or(0, |since| now.saturating_sub(since))
    }

    pub fn busy_ms(&self, now: u64) -> u64 {
        self.busy_ms + u64::from(self.in_flight) * (now - self.changed_ms)
    }

    fn change(&mut self, now: u64, in_flight: u32) {
        self.busy_ms = self.busy_ms(now);
        self.changed_ms = now;
        self.in_flight = in_flight;
    }
}

/// The demand for one function.
#[derive(Clone, Debug, Default)]
pub struct Demand {
    /// Queued invocations, by their index in the trace.
    pub waiting: VecDeque<usize>,
    /// The live instances, oldest first.
    pub instances: Vec<u64>,
    in_flight: u32,
    /// The time of all queued and running requests until the last change.
    load_ms: u64,
    changed_ms: u64,
}

impl Demand {
    pub fn load(&self) -> u64 {
        u64::from(self.in_flight) + self.waiting.len() as u64
    }

    pub fn load_ms(&self, now: u64) -> u64 {
        self.load_ms + self.load() * (now - self.changed_ms)
    }

    fn settle(&mut self, now: u64) {
        self.load_ms = self.load_ms(now);
        self.changed_ms = now;
    }
}

/// A change of an instance since the policy's last decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change {
    Ready(u64),
    Ended(u64),
    Asleep(u64),
    Awake(u64),
}

/// All functions and instances at one time.
#[derive(Debug)]
pub struct Fleet<'t> {
    pub trace: &'t Trace,
    pub now: u64,
    pub demand: Vec<Demand>,
    pub instances: BTreeMap<u64, Instance>,
    pub waiting: usize,
    pub nodes: u64,
    changes: Vec<(u64, Change)>,
    measures: ReplayMetrics,
    events: BinaryHeap<Reverse<(u64, u64, Event)>>,
    sequence: u64,
}

impl<'t> Fleet<'t> {
    fn new(trace: &'t Trace, nodes: u64) -> Self {
        Fleet {
            trace,
            now: 0,
            demand: vec![Demand::default(); trace.functions.len()],
            instances: BTreeMap::new(),
            waiting: 0,
            nodes,
            changes: Vec::new(),
            measures: ReplayMetrics::new(trace),
            events: BinaryHeap::new(),
            sequence: 0,
        }
    }

    pub fn launch(&mut self, id: u64, function: usize, node: u64) {
        let now = self.now;
        let instance = Instance {
            function,
            node,
            launched_ms: now,
            ready_ms: None,
            draining: false,
            in_flight: 0,
            busy_ms: 0,
            changed_ms: now,
            ended_busy_ms: 0,
            completed: 0,
            used_ms: now,
            asleep_since_ms: None,
            slept_ms: 0,
        };
        let known = self.instances.insert(id, instance);
        assert!(known.is_none(), "an id names one instance");
        self.demand[function].instances.push(id);
        self.measures.launched(now, function);
        self.at(now + self.trace.functions[function].startup_ms, Event::Ready(id));
    }

    /// Sends no more requests to the instance. It ends after its running requests.
    pub fn drain(&mut self, id: u64) {
        let Some(instance) = self.instances.get_mut(&id) else { return };
        instance.draining = true;
        if instance.in_flight == 0 {
            self.end(id);
        }
    }

    /// Puts an instance to sleep, unless it has requests.
    pub fn sleep(&mut self, id: u64) {
        let Some(instance) = self.instances.get_mut(&id) else { return };
        if instance.in_flight == 0 {
            instance.asleep_since_ms = Some(self.now);
        }
        self.changes
            .push((self.now, if instance.in_flight == 0 { Change::Asleep(id) } else { Change::Awake(id) }));
    }

    /// Returns whether the instance was asleep.
    pub fn wake(&mut self, id: u64) -> bool {
        let Some(instance) = self.instances.get_mut(&id).filter(|i| i.asleep_since_ms.is_some()) else {
            return false;
        };
        instance.slept_ms = instance.slept_ms(self.now);
        instance.asleep_since_ms = None;
        self.changes.push((self.now, Change::Awake(id)));
        true
    }

    /// Each with its time.
    pub fn take_changes(&mut self) -> Vec<(u64, Change)> {
        std::mem::take(&mut self.changes)
    }

    /// The node where an invocation arrives. The nodes take turns.
    pub fn entry(&self, invocation: usize) -> u64 {
        invocation as u64 % self.nodes + 1
    }

    /// The numbers of starting and of ready instances of a function.
    pub fn instance_counts(&self, function: usize) -> (u32, u32) {
        let mut count = (0, 0);
        for id in &self.demand[function].instances {
            match &self.instances[id] {
                Instance { draining: true, .. } => {}
                Instance { ready_ms: None, .. } => count.0 += 1,
                _ => count.1 += 1,
            }
        }
        count
    }

    fn at(&mut self, when: u64, event: Event) {
        self.sequence += 1;
        self.events.push(Reverse((when, self.sequence, event)));
    }

    fn end(&mut self, id: u64) {
        let instance = self.instances.remove(&id).expect("it is live");
        self.demand[instance.function].instances.retain(|known| *known != id);
        self.measures.ended(self.now, &instance);
        self.changes.push((self.now, Change::Ended(id)));
    }

    /// Starts or queues an invocation. Returns whether it was queued.
    fn arrive(&mut self, invocation: usize, packs: bool) -> bool {
        let function = self.trace.invocations[invocation].function;
        let entry = self.entry(invocation);
        let slots = self.trace.functions[function].concurrency;
        let free = self.demand[function].instances.iter().filter(|id| {
            let instance = &self.instances[id];
            instance.ready_ms.is_some() && !instance.draining && instance.in_flight < slots
        });
        let rank = |id: &&u64| {
            let instance = &self.instances[*id];
            let load = (!packs).then_some((instance.in_flight, instance.node != entry));
            (instance.asleep_since_ms.is_some(), load, **id)
        };
        match free.min_by_key(rank).copied() {
            Some(id) => {
                self.serve(id, invocation);
                false
            }
            None => {
                self.demand[function].settle(self.now);
                self.demand[function].waiting.push_back(invocation);
                self.waiting += 1;
                true
            }
        }
    }

    fn serve(&mut self, id: u64, invocation: usize) {
        let now = self.now;
        let asked = self.trace.invocations[invocation];
        let has_woken = self.wake(id);
        self.measures.wakes += u64::from(has_woken);
        let starts_ms = if has_woken { now + WAKE_MS } else { now };
        let instance = self.instances.get_mut(&id).expect("it is live");
        instance.change(now, instance.in_flight + 1);
        let ready_ms = instance.ready_ms.expect("only a ready instance serves");
        self.demand[asked.function].settle(now);
        self.demand[asked.function].in_flight += 1;
        self.measures.served(invocation, starts_ms - asked.at_ms, ready_ms > asked.at_ms);
        self.at(starts_ms + asked.duration_ms, Event::Done { instance: id });
    }

    /// Assigns the instance's free slots to queued invocations.
    fn offer(&mut self, id: u64) {
        while let Some(instance) = self.instances.get(&id)
            && !instance.draining
            && instance.in_flight < self.trace.functions[instance.function].concurrency
        {
            let function = instance.function;
            self.demand[function].settle(self.now);
            let Some(invocation) = self.demand[function].waiting.pop_front() else { return };
            self.waiting -= 1;
            self.serve(id, invocation);
        }
    }

    fn ready(&mut self, id: u64) {
        let now = self.now;
        let Some(instance) = self.instances.get_mut(&id) else { return };
        instance.ready_ms = Some(now);
        instance.used_ms = now;
        self.changes.push((self.now, Change::Ready(id)));
        self.offer(id);
    }

    fn done(&mut self, id: u64) {
        let now = self.now;
        let instance = self.instances.get_mut(&id).expect("it serves, so it is live");
        instance.change(now, instance.in_flight - 1);
        instance.completed += 1;
        instance.used_ms = now;
        instance.ended_busy_ms = instance.busy_ms;
        let function = instance.function;
        let over = instance.draining && instance.in_flight == 0;
        self.demand[function].settle(now);
        self.demand[function].in_flight -= 1;
        if over {
            self.end(id);
        } else {
            self.offer(id);
        }
    }
}

/// Replays a trace with a policy.
///
/// # Panics
/// If invocations are still queued a day after the trace, because the policy does not work.
pub fn replay(trace: &Trace, policy: &mut dyn Policy, nodes: u64) -> ReplayMetrics {
    let mut fleet = Fleet::new(trace, nodes);
    let mut next = 0;
    let mut deciding = false;
    let mut next_tick = 0;
    fleet.at(next_tick, Event::Tick);
    loop {
        let arrival = trace.invocations.get(next).map_or(u64::MAX, |invocation| invocation.at_ms);
        let event = fleet.events.peek().map_or(u64::MAX, |Reverse((when, _, _))| *when);
        let over = fleet.measures.all_served() && arrival.min(event) > trace.end_ms;
        if over {
            break;
        }
        // Completed requests are processed first, so that their slots are free for arrivals at the same time.
        if arrival < event {
            fleet.now = arrival;
            let waits = fleet.arrive(next, policy.packs());
            if waits && !deciding && policy.reacts(&fleet, trace.invocations[next].function) {
                deciding = true;
                fleet.at(arrival + REACTION_MS, Event::Decide);
            }
            next += 1;
            continue;
        }
        let Some(Reverse((when, _, event))) = fleet.events.pop() else { break };
        assert!(when < trace.end_ms + 86_400_000, "{} leaves {} waiting", policy.name(), fleet.waiting);
        fleet.now = when;
        match event {
            Event::Ready(id) => fleet.ready(id),
            Event::Done { instance } => fleet.done(instance),
            Event::Decide => {
                deciding = false;
                policy.decide(&mut fleet);
                // The next decision may have been planned for an empty queue, which is too late now.
                let soon = when + policy.tick_ms(fleet.waiting > 0);
                if fleet.waiting > 0 && soon < next_tick {
                    next_tick = soon;
                    fleet.at(next_tick, Event::Tick);
                }
            }
            // It was replaced by an earlier one.
            Event::Tick if when != next_tick => {}
            Event::Tick => {
                policy.decide(&mut fleet);
                next_tick = when + policy.tick_ms(fleet.waiting > 0);
                fleet.at(next_tick, Event::Tick);
            }
        }
    }
    for instance in std::mem::take(&mut fleet.instances).values() {
        fleet.measures.ended(fleet.now.max(trace.end_ms), instance);
    }
    fleet.measures
}
