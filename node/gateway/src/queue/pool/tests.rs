use futures_util::FutureExt;
use muster_core::functions::UsageDurability;
use muster_core::ids::{FunctionName, Generation, InstanceId};
use muster_core::ledger::UsageRow;
use muster_core::units::Timestamp;

use super::*;
use crate::config::Config;
use crate::deps::{BoxFuture, Meter, MeterError};
use crate::error::ErrorKind;
use crate::messages::{SlotResponse, SlotTokens};
use crate::queue::instances::{Instances, ReadyInstance};

struct NoMeter;

impl Meter for NoMeter {
    fn now(&self) -> Timestamp {
        Timestamp(0)
    }

    fn record(&self, _: UsageRow, _: UsageDurability) -> Option<BoxFuture<'static, Result<(), MeterError>>> {
        None
    }
}

fn instances() -> (Instances, Arc<Pool>) {
    let instances = Instances::new(&Config::default(), Arc::new(NoMeter), Arc::default(), None);
    let pool = instances.pool(&FunctionName::new("f").unwrap().into());
    (instances, Arc::clone(&pool))
}

fn add(instances: &Instances, id: u64, concurrency: u32) {
    instances.add(ReadyInstance {
        traffic: muster_core::functions::Traffic::default(),
        instance: InstanceId(id),
        generation: Generation(id),
        callee: FunctionName::new("f").unwrap().into(),
        version: 1,
        addr: "127.0.0.1:9".parse().unwrap(),
        concurrency,
        memory_mb: 1,
        adopted: false,
        maybe_paused: false,
        protocol: muster_core::functions::Protocol::Http1,
        connection_token: None,
    });
}

fn account(name: &str) -> AccountName {
    AccountName::new(name).unwrap()
}

fn granted(ticket: &mut Ticket<Grant>) -> Option<SlotGuard> {
    match ticket.grant.try_recv() {
        Ok(Ok(Slot::Local(slot))) => Some(slot),
        _ => None,
    }
}

#[tokio::test]
async fn slots_are_taken_from_the_least_loaded_instance() {
    let (instances, pool) = instances();
    add(&instances, 1, 1);
    add(&instances, 2, 3);
    let slots: Vec<_> = std::iter::from_fn(|| pool.try_take()).collect();
    let order: Vec<_> = slots.iter().map(|slot| slot.instance.id.0).collect();
    assert_eq!(order, [1, 2, 2, 2]);
    assert_eq!(pool.metrics.in_flight.get(), 4);
    drop(slots);
    assert_eq!(pool.metrics.in_flight.get(), 0);
    assert!(pool.loads().iter().all(|load| load.in_flight == 0));
}

#[tokio::test]
async fn requests_and_polls_are_served_by_age() {
    let (instances, pool) = instances();
    add(&instances, 1, 1);
    let held = pool.try_take().unwrap();
    let now = Instant::now();
    let ago = |ms| now.checked_sub(Duration::from_millis(ms)).unwrap();
    let mut young = pool.queue(&account("a"), ago(1), None).unwrap();
    let mut poll = pool.queue_poll(&account("c"), 5, ago(2)).unwrap();
    let mut old = pool.queue(&account("b"), ago(3), None).unwrap();
    assert_eq!(pool.queued(), 2);
    assert!(pool.try_take().is_none(), "the queue comes first");
    drop(held);
    let slot = granted(&mut old).expect("the oldest is first");
    assert!(poll.grant.try_recv().is_err());
    drop(slot);
    let slots = poll.grant.try_recv().expect("then the poll");
    assert_eq!(slots.len(), 1);
    assert!(granted(&mut young).is_none());
    drop(slots);
    assert!(granted(&mut young).is_some());
    assert_eq!(pool.queued(), 0);
}

#[tokio::test]
async fn a_request_that_leaves_the_queue_frees_its_slot() {
    let (instances, pool) = instances();
    add(&instances, 1, 1);
    let held = pool.try_take().unwrap();
    let now = Instant::now();
    let first = pool.queue(&account("a"), now, None).unwrap();
    let second = pool.queue(&account("a"), now, None).unwrap();
    let mut third = pool.queue(&account("b"), now, None).unwrap();
    assert!(pool.queue(&account("b"), now, Some(3)).is_none(), "the queue is full");
    let load = pool.queue_load().unwrap();
    assert_eq!((load.waiting, load.accounts), (3, vec![(account("a"), 2), (account("b"), 1)]));
    drop(first);
    drop(held);
    // The second was granted the slot and has not received it yet.
    drop(second);
    assert!(granted(&mut third).is_some());
    assert_eq!(pool.metrics.waiting.load(Relaxed), 0);
}

#[tokio::test]
async fn a_poll_gets_several_slots_only_if_the_queue_is_empty() {
    let (instances, pool) = instances();
    let mut alone = pool.queue_poll(&account("b"), 3, Instant::now()).unwrap();
    add(&instances, 1, 2);
    let held = alone.grant.try_recv().unwrap();
    assert_eq!(held.len(), 2);
    let mut poll = pool.queue_poll(&account("b"), 2, Instant::now()).unwrap();
    let mut request = pool.queue(&account("a"), Instant::now(), None).unwrap();
    add(&instances, 2, 2);
    let slots = poll.grant.try_recv().unwrap();
    assert_eq!((slots.len(), granted(&mut request).is_some()), (1, true));
}

#[tokio::test]
async fn queued_requests_can_be_failed_and_unused_pools_removed() {
    let (instances, pool) = instances();
    let mut ticket = pool.queue(&account("a"), Instant::now(), None).unwrap();
    let error = InvocationError::not_started(ErrorKind::NoFunction, "deleted");
    pool.fail_queued(&error);
    assert!(matches!(ticket.grant.try_recv(), Ok(Err(received)) if received == error));
    drop(ticket);
    instances.remove_unused_pools(|_| false);
    assert_eq!(instances.pools().len(), 1, "it is in use");
    drop(pool);
    instances.remove_unused_pools(|_| true);
    assert_eq!(instances.pools().len(), 1, "its function exists");
    instances.remove_unused_pools(|_| false);
    assert_eq!(instances.pools().len(), 0);
}

/// Each text has the accounts of waiting requests by age. A capital letter is a request of this account at another
/// node.
#[tokio::test]
async fn accounts_take_turns() {
    for (waiting, order) in [
        ("aaa", "aaa"),
        ("aaab", "abaa"),
        ("aaaabbc", "abcabaa"),
        ("aaaaBc", "aBcaaa"),
        ("AAAAb", "AbAAA"),
        ("aAbA", "abAA"),
    ] {
        let (instances, pool) = instances();
        add(&instances, 1, 1);
        let mut held = pool.try_take();
        let now = Instant::now();
        let mut requests = Vec::new();
        let mut polls = Vec::new();
        for name in waiting.chars() {
            let of = account(&name.to_lowercase().to_string());
            if name.is_lowercase() {
                requests.push((name, pool.queue(&of, now, None).unwrap()))
            } else {
                polls.push((name, pool.queue_poll(&of, 1, now).unwrap()))
            }
        }
        let mut served = String::new();
        while held.take().is_some() {
            let request = requests.iter_mut().find_map(|(name, ticket)| Some((*name, granted(ticket)?)));
            let poll = || {
                let granted = |ticket: &mut Ticket<Vec<SlotGuard>>| ticket.grant.try_recv().ok()?.pop();
                polls.iter_mut().find_map(|(name, ticket)| Some((*name, granted(ticket)?)))
            };
            let Some((name, slot)) = request.or_else(poll) else { break };
            served.push(name);
            held = Some(slot);
        }
        assert_eq!(served, order, "{waiting}");
    }
}

/// An account that sends its next request only after the last one was served gets every second slot, not all.
#[tokio::test]
async fn an_account_is_served_once_in_a_round() {
    let (instances, pool) = instances();
    add(&instances, 1, 1);
    let held = pool.try_take().unwrap();
    let now = Instant::now();
    let mut busy: Vec<_> = (0..3).map(|_| pool.queue(&account("busy"), now, None).unwrap()).collect();
    let mut quiet = pool.queue(&account("quiet"), Instant::now(), None).unwrap();
    drop(held);
    for next in &mut busy {
        let slot = granted(next).expect("it is the busy account's turn");
        drop(slot);
        let slot = granted(&mut quiet).expect("it is the quiet account's turn");
        quiet = pool.queue(&account("quiet"), Instant::now(), None).unwrap();
        drop(slot);
    }
}

#[tokio::test]
async fn one_account_cannot_fill_the_queue() {
    let (_instances, pool) = instances();
    let queue = |name: &str| pool.queue(&account(name), Instant::now(), Some(4));
    let mut busy: Vec<_> = (0..4).map(|_| queue("busy").expect("alone it may use the whole queue")).collect();
    assert!(queue("busy").is_none());
    let first = queue("quiet").expect("it takes the place of another account's request");
    let error = busy[3].grant.try_recv().unwrap().err().expect("the newest request lost its place");
    assert_eq!(error.kind, ErrorKind::QueueFull);
    let second = queue("quiet").expect("the other account still has more");
    assert!(queue("quiet").is_none() && queue("busy").is_none(), "both have the same number");
    assert_eq!((pool.queued(), pool.metrics.waiting.load(Relaxed)), (4, 4));
    drop((busy, first, second));
    assert_eq!((pool.queued(), pool.metrics.waiting.load(Relaxed)), (0, 0));
}

#[test]
fn polls_work_with_nodes_that_know_only_tokens() {
    let response: SlotResponse = serde_json::from_str(r#"{"tokens":["a"]}"#).unwrap();
    let earlier: SlotTokens = serde_json::from_slice(&serde_json::to_vec(&response).unwrap()).unwrap();
    assert_eq!(earlier.tokens, ["a"]);
}

#[tokio::test]
async fn other_nodes_are_polled_for_each_account() {
    let (_instances, pool) = instances();
    let mut waiting = Vec::new();
    for name in ["a", "a", "b"] {
        waiting.push(pool.queue(&account(name), Instant::now(), None).unwrap());
    }
    let next = |previous: Option<&str>| {
        let waiting = pool.next_poll(NodeId(2), previous.map(account).as_ref())?;
        Some((waiting.account.to_string(), waiting.requests))
    };
    assert_eq!(next(None), Some(("a".into(), 2)));
    assert_eq!(next(None), Some(("b".into(), 1)));
    assert_eq!(next(None), None, "both are polled for");
    assert_eq!(next(Some("b")), Some(("b".into(), 1)));
    waiting.pop();
    assert_eq!(next(Some("b")), None);
    waiting.clear();
    assert_eq!(next(Some("a")), None);
    assert!(pool.is_unused());
}

#[tokio::test]
async fn a_job_that_was_assigned_ahead_is_demand_and_yields_to_later_requests() {
    let (instances, pool) = instances();
    let alice = account("alice");
    add(&instances, 1, 1);
    let taken = pool.try_take();
    let mut job = Box::pin(pool.spare_slot(&alice));
    assert!(job.as_mut().now_or_never().is_none());
    assert!(pool.spare_slot(&alice).now_or_never().is_none(), "this one gives up");
    let mut request = pool.queue(&alice, Instant::now(), Some(1)).unwrap();
    assert_eq!(pool.queue_load().unwrap().accounts, [(alice.clone(), 2)]);
    drop(taken);
    drop(granted(&mut request).unwrap());
    assert!(job.now_or_never().flatten().is_some());
    assert_eq!(pool.metrics.waiting.load(Relaxed), 0);
}

/// A lost wake-up would leave a waiter in the queue for ever.
#[test]
fn threads_never_exceed_the_slots_and_no_waiter_is_forgotten() {
    use super::choice::Scope;
    use super::flight::Ending;

    let (instances, pool) = instances();
    (1..=2).for_each(|id| add(&instances, id, 1));
    let pool = instances.pool(&pool.callee);
    let running = [(); 2].map(|()| AtomicU32::new(0));
    let cluster = Arc::default();
    let work = async || {
        let own = match Pool::choose(&pool, || Arc::clone(&cluster), NodeId(1), Scope::Anywhere, |_| false) {
            Some((choice::Choice::Local(slot), mut flight)) => {
                flight.ending = Ending::Served;
                Some(slot)
            }
            _ => None,
        };
        let slot = match own {
            Some(slot) => slot,
            None => match pool.queue(&account("a"), Instant::now(), None).unwrap().granted().await {
                Some(Ok(Slot::Local(slot))) => slot,
                _ => panic!("no slot"),
            },
        };
        let running = &running[usize::from(slot.instance.id.0 == 2)];
        assert_eq!(running.fetch_add(1, Relaxed), 0);
        std::thread::yield_now();
        running.fetch_sub(1, Relaxed);
    };
    std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| {
                let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
                (0..1_000).for_each(|_| runtime.block_on(muster_testing::wait::done(work())));
            });
        }
    });
    assert_eq!((pool.metrics.in_flight.get(), pool.queued()), (0, 0));
}
