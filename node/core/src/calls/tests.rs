#![expect(clippy::cast_possible_truncation, reason = "the numbers are small, or only fill bytes")]

use super::*;
use crate::ids::{FunctionName, Incarnation};

const ONE: Worker = Worker { node: NodeId(1), incarnation: Incarnation(1) };
const TWO: Worker = Worker { node: NodeId(2), incarnation: Incarnation(1) };

fn new(id: u128, function: &str) -> NewCall {
    NewCall {
        id: CallId(id),
        account: "alice".parse().unwrap(),
        function: function.parse().unwrap(),
        kind: CallKind::Request,
        request: Content::Inline(Arc::from([1, 2, 3].as_slice())),
        key: None,
        worker: None,
        depth: 0,
        not_before: None,
        recipient: None,
        started_by: None,
        order: None,
        tenant: None,
        starter_tenant: None,
        authority: None,
    }
}

fn accept(calls: &mut Calls, call: &NewCall, slots: u32) -> CallId {
    calls.accept(call, slots, false, Timestamp(100)).unwrap()
}

fn ending(next: NextStep, follow_ups: &[NewCall]) -> Ending<'_> {
    static OUTCOME: Outcome = Outcome { at: Timestamp(200), status: Some(200), problem: None, answer: None };
    Ending { outcome: &OUTCOME, next, follow_ups, ran: None }
}

fn end(calls: &mut Calls, id: u128, attempt: u32, next: NextStep) -> bool {
    calls.end(CallId(id), attempt, ending(next, &[]), Timestamp(200)).is_ok()
}

/// A queue of a million calls is in every node's memory.
#[test]
fn a_waiting_call_takes_little_memory() {
    assert!(size_of::<Call>() <= 304, "{}", size_of::<Call>());
    let mut calls = Calls::default();
    let mut rng = rng(1);
    for number in 0..10_000 {
        let now = Timestamp(1_766_000_000_000 + number / 5);
        let id = CallId::new(now, u128::from(rng()) << 64 | u128::from(rng()));
        let digest = PackageDigest(std::array::from_fn(|at| (number / 200 * 31) as u8 ^ at as u8));
        let request = Content::File { digest, offset: number % 200 * 1_300, bytes: 1_300 };
        calls.accept(&NewCall { request, ..new(id.0, "f") }, 1, false, now).unwrap();
    }
    assert!(calls.all.packed_bytes() < 60 * 10_000, "{}", calls.all.packed_bytes());
    assert!(calls.all.plain_len() < blocks::PLAIN_MAX);
    check_indexes(&calls);
}

#[test]
fn contents_count_by_their_size_after_compression() {
    for is_random in [false, true] {
        let mut calls = Calls::default();
        let mut rng = rng(1);
        for id in 0..1_000 {
            let request =
                Content::Inline((0..1_000).map(|_| if is_random { rng() as u8 } else { 7 }).collect());
            accept(&mut calls, &NewCall { request, ..new(id, "f") }, 1);
        }
        calls.inline_bytes = INLINE_TOTAL_MAX + 200_000;
        assert_eq!(calls.has_inline_room(1, || calls.inline_bytes_saved()), !is_random);
    }
}

/// Accepts a call that succeeds at once.
fn run(calls: &mut Calls, number: u64, account: &str, random: u64) -> CallId {
    let now = Timestamp(1_766_000_000_000 + number);
    let id = CallId::new(now, u128::from(random) << 64);
    let call = NewCall { account: account.parse().unwrap(), worker: Some(ONE), ..new(id.0, "f") };
    calls.accept(&call, 1, false, now).unwrap();
    calls.end(id, 1, ending(NextStep::Succeeded, &[]), now).unwrap();
    id
}

#[test]
fn the_ended_calls_of_many_accounts_share_blocks_also_after_an_upgrade() {
    let mut calls = Calls::default();
    let mut rng = rng(1);
    let mut known = Vec::new();
    for number in 0..10_000 {
        if number == 4_000 {
            calls.pool_ended();
        }
        let account = if number % 4 == 0 { "busy".to_owned() } else { format!("account{}", rng() % 500) };
        known.push(run(&mut calls, number, &account, rng()));
    }
    assert!(calls.all.plain_len() < blocks::POOLED_PLAIN_MAX, "{}", calls.all.plain_len());
    assert!(calls.all.packed_bytes() < 80 * 10_000, "{}", calls.all.packed_bytes());
    assert!(calls.newest(None).map(|(id, _)| id).eq(known.iter().rev().copied()));
    check_indexes(&calls);
    let later = Timestamp(1_766_000_004_999) + KEEP_ENDED;
    while calls.has_expired(later) {
        calls.forget(later);
    }
    assert!(calls.newest(None).map(|(id, _)| id).eq(known[5_000..].iter().rev().copied()));
    check_indexes(&calls);
}

#[test]
#[ignore = "left to .ci/full: computes for a long time"]
fn an_account_with_too_many_pooled_calls_loses_only_its_own_oldest() {
    let mut calls = Calls::default();
    let mut rng = rng(2);
    let mut known = Vec::new();
    calls.pool_ended();
    for number in 0..3_000 {
        known.push(run(&mut calls, number, if number % 3 == 0 { "alice" } else { "bob" }, rng()));
    }
    calls.shares[&"alice".parse::<AccountName>().unwrap()].kept = ENDED_PER_ACCOUNT_MAX;
    run(&mut calls, 3_000, "alice", rng());
    let lost = known.iter().enumerate().filter(|(_, id)| calls.get(**id).is_none()).map(|(number, _)| number);
    assert!(lost.eq((0..=blocks::BLOCK_LENGTH).map(|turn| 3 * turn)));
}

/// A generator of numbers that look random.
fn rng(seed: u64) -> impl FnMut() -> u64 {
    let mut state = seed;
    move || {
        state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (state ^ state >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ mixed >> 31
    }
}

/// Blocks save memory and change nothing else.
#[test]
#[ignore = "left to .ci/full: computes for a long time"]
fn long_queues_behave_like_short_ones() {
    for seed in 0..4 {
        let mut calls = Calls::default();
        let mut rng = rng(seed);
        let mut known = Vec::new();
        for step in 0..12_000u64 {
            if step == [0, 7_000, u64::MAX, u64::MAX][seed as usize] {
                calls.pool_ended();
            }
            let now = Timestamp(1_000 + step);
            let any =
                |known: &Vec<CallId>, number: u64| known.get(number as usize % known.len().max(1)).copied();
            match rng() % 100 {
                0..60 => {
                    let account = ["alice", "bob"][usize::from(rng().is_multiple_of(9))].parse().unwrap();
                    let order = rng().is_multiple_of(50).then_some(KeyDigest(7));
                    let id = CallId::new(now, u128::from(rng()) << 64);
                    let new = NewCall { account, order, ..new(id.0, "f") };
                    known.push(calls.accept(&new, 1, true, now).unwrap());
                }
                // More than are accepted, in the second half.
                60..95 => {
                    let most = if step < 6_000 { 1 } else { 4 };
                    let found = calls.startable(now, most, |_| most as u32);
                    assert_eq!(found, unpacked_startable(&calls, now, most, step));
                    calls.assign(ONE, &found, |_| most as u32, now);
                    for id in found {
                        let attempt = calls.get(id).unwrap().attempts;
                        let next = match rng() % 4 {
                            0 => NextStep::Dead,
                            1 => NextStep::Retry { due: Timestamp(now.0 + rng() % 5_000) },
                            _ => NextStep::Succeeded,
                        };
                        calls.end(id, attempt, ending(next, &[]), now).unwrap();
                    }
                }
                95..97 => drop(any(&known, rng()).map(|id| calls.cancel(id, now))),
                97..99 => drop(any(&known, rng()).map(|id| calls.redrive(id, None, now))),
                _ => calls.forget(Timestamp(now.0 + KEEP_ENDED.0 - rng() % 3_000)),
            }
        }
        // Two accounts, each with a queue and with ended calls.
        let plain = calls.all.plain_len();
        assert!(plain < 4 * blocks::PLAIN_MAX && plain < calls.len(), "{plain} of {}", calls.len());
        check_indexes(&calls);
        let middle = known[known.len() / 2];
        let before: Vec<CallId> = calls.newest(Some(middle)).map(|(id, _)| id).collect();
        let all = calls.newest(None).map(|(id, _)| id).filter(|id| *id < middle);
        assert!(before.is_sorted_by(|a, b| a > b) && before.iter().copied().eq(all));
        assert!(before.iter().all(|id| calls.get(*id).is_some()));
    }
}

/// What may begin if no call is in a block. Computed at some steps only, because it takes long.
fn unpacked_startable(calls: &Calls, now: Timestamp, max: usize, step: u64) -> Vec<CallId> {
    let plain = if step.is_multiple_of(40) { &unpacked(calls) } else { calls };
    plain.startable(now, max, |_| max as u32)
}

/// The same calls without blocks.
fn unpacked(calls: &Calls) -> Calls {
    let mut plain = Calls { is_pooled: calls.is_pooled, ..Calls::default() };
    for (id, call) in calls.newest(None) {
        plain.index(id, &call, true);
        plain.all.insert(id, call);
    }
    plain
}

/// Everything derived must be as if it were computed again.
fn check_indexes(calls: &Calls) {
    let mut calls = calls.clone();
    while let Some(block) = calls.all.any_block() {
        calls.unpack(block);
    }
    let fresh = unpacked(&calls);
    assert_eq!((calls.all.len(), calls.counts()), (fresh.all.len(), fresh.counts()));
    assert!(calls.newest(None).eq(fresh.newest(None)));
    assert_eq!(Calls { all: Store::default(), ..calls }, Calls { all: Store::default(), ..fresh });
}

#[test]
fn a_call_is_tried_until_it_ends() {
    let mut calls = Calls::default();
    accept(&mut calls, &new(1, "f"), 1);
    let phase = |calls: &Calls| calls.get(CallId(1)).unwrap().phase;
    assert_eq!(calls.startable(Timestamp(100), 9, |_| 1), [CallId(1)]);
    calls.assign(ONE, &[CallId(1)], |_| 1, Timestamp(100));
    assert_eq!(phase(&calls), Phase::Running { on: ONE, since: Timestamp(100) });
    assert_eq!(calls.running_on(NodeId(1)).count(), 1);
    calls.assign(TWO, &[CallId(1)], |_| 9, Timestamp(100));
    assert_eq!(phase(&calls), Phase::Running { on: ONE, since: Timestamp(100) }, "it is taken");
    assert!(end(&mut calls, 1, 1, NextStep::Retry { due: Timestamp(300) }));
    assert_eq!(
        (calls.startable(Timestamp(299), 9, |_| 1).len(), calls.next_due()),
        (0, Some(Timestamp(300)))
    );
    calls.assign(TWO, &[CallId(1)], |_| 1, Timestamp(299));
    assert_eq!(phase(&calls), Phase::Waiting { due: Timestamp(300) }, "it is not due");
    calls.assign(TWO, &[CallId(1)], |_| 1, Timestamp(300));
    assert!(!end(&mut calls, 1, 1, NextStep::Succeeded), "the report is about the first attempt");
    assert!(end(&mut calls, 1, 2, NextStep::Succeeded) && !end(&mut calls, 1, 2, NextStep::Dead));
    assert_eq!((phase(&calls), calls.get(CallId(1)).unwrap().tries()), (Phase::Succeeded, 2));
    check_indexes(&calls);
    let kept = Timestamp(200) + KEEP_ENDED;
    calls.forget(Timestamp(kept.0 - 1));
    assert_eq!(calls.len(), 1);
    assert!(calls.has_expired(kept));
    calls.forget(kept);
    assert_eq!(calls, Calls::default());
}

#[test]
fn refused_attempts_do_not_count() {
    let mut calls = Calls::default();
    accept(&mut calls, &NewCall { worker: Some(ONE), ..new(1, "f") }, 1);
    for attempt in 1..=3 {
        assert!(end(&mut calls, 1, attempt, NextStep::Postpone { due: Timestamp(200) }));
        assert!(!end(&mut calls, 1, attempt, NextStep::Dead), "the report is repeated");
        calls.assign(ONE, &[CallId(1)], |_| 1, Timestamp(200));
    }
    let call = calls.get(CallId(1)).unwrap();
    assert_eq!((call.attempts, call.refused, call.tries()), (4, 3, 1));
    check_indexes(&calls);
}

#[test]
fn lanes_take_turns_within_their_slots() {
    let mut calls = Calls::default();
    for id in 1..=4 {
        accept(&mut calls, &new(id, "f"), 2);
    }
    accept(&mut calls, &new(5, "g"), 2);
    let ids = |calls: &Calls, max| {
        calls.startable(Timestamp(100), max, |_| 2).into_iter().map(|id| id.0).collect::<Vec<_>>()
    };
    assert_eq!(ids(&calls, 9), [1, 5, 2]);
    assert_eq!(ids(&calls, 2), [1, 5]);
    let all: Vec<CallId> = (1..=5).map(CallId).collect();
    calls.assign(ONE, &all, |_| 2, Timestamp(100));
    assert_eq!(calls.running().map(|(id, _)| id.0).collect::<Vec<_>>(), [1, 2, 5]);
    // An accepted call begins at once only if nothing waits before it.
    let at_once = |id, function| NewCall { worker: Some(ONE), ..new(id, function) };
    accept(&mut calls, &at_once(6, "f"), 9);
    accept(&mut calls, &at_once(7, "g"), 2);
    accept(&mut calls, &at_once(8, "g"), 2);
    accept(&mut calls, &NewCall { kind: CallKind::Awaited, ..at_once(9, "f") }, 2);
    assert_eq!(calls.running().map(|(id, _)| id.0).collect::<Vec<_>>(), [1, 2, 5, 7, 9]);
    check_indexes(&calls);
}

#[test]
fn accounts_take_turns_in_a_lane() {
    let mut calls = Calls::default();
    for id in 1..=40 {
        accept(&mut calls, &new(id, "f"), 2);
    }
    calls.assign(ONE, &[CallId(1), CallId(2)], |_| 2, Timestamp(100));
    let of_bob = |id| NewCall { account: "bob".parse().unwrap(), ..new(id, "f") };
    accept(&mut calls, &of_bob(50), 2);
    accept(&mut calls, &of_bob(51), 2);
    let next = |now, slots| {
        calls.startable(Timestamp(now), 9, |_| slots).into_iter().map(|id| id.0).collect::<Vec<_>>()
    };
    assert_eq!(next(100, 5)[..2], [50, 51], "the account without running calls goes first");
    assert_eq!(next(100, 5).len(), 3);
    let firsts = (100..110).map(|now| next(now, 5)[2]);
    assert!(firsts.clone().all(|id| id == 3), "bob has no third call: {:?}", firsts.collect::<Vec<_>>());
    assert!(end(&mut calls, 1, 1, NextStep::Succeeded) && end(&mut calls, 2, 1, NextStep::Succeeded));
    let firsts: Vec<u128> = (200..210).map(|now| calls.startable(Timestamp(now), 1, |_| 1)[0].0).collect();
    assert!(firsts.contains(&3) && firsts.contains(&50), "neither is always the first: {firsts:?}");
    check_indexes(&calls);
}

#[test]
fn an_idempotency_key_returns_the_first_call_until_it_is_removed() {
    let mut calls = Calls::default();
    let with_key = |id| NewCall { key: Some(KeyDigest(7)), worker: Some(ONE), ..new(id, "f") };
    assert_eq!(accept(&mut calls, &with_key(1), 1), CallId(1));
    assert_eq!(accept(&mut calls, &with_key(2), 1), CallId(1));
    assert!(end(&mut calls, 1, 1, NextStep::Succeeded));
    assert_eq!(accept(&mut calls, &with_key(3), 1), CallId(1));
    calls.redrive(CallId(1), None, Timestamp(300)).unwrap();
    calls.assign(ONE, &[CallId(1)], |_| 1, Timestamp(300));
    assert!(end(&mut calls, 1, 2, NextStep::Remove));
    assert_eq!((calls.len(), accept(&mut calls, &with_key(4), 1)), (0, CallId(4)));
}

#[test]
fn dead_calls_can_be_sent_again_and_others_cancelled() {
    let mut calls = Calls::default();
    accept(&mut calls, &NewCall { worker: Some(ONE), ..new(1, "f") }, 1);
    assert!(end(&mut calls, 1, 1, NextStep::Dead));
    assert!(calls.cancel(CallId(1), Timestamp(300)).is_err());
    calls.redrive(CallId(1), None, Timestamp(300)).unwrap();
    let call = calls.get(CallId(1)).unwrap();
    assert_eq!((call.phase, call.tries()), (Phase::Waiting { due: Timestamp(300) }, 0));
    calls.cancel(CallId(1), Timestamp(301)).unwrap();
    calls.cancel(CallId(1), Timestamp(302)).unwrap();
    assert_eq!(calls.get(CallId(1)).unwrap().ended_at, Timestamp(301));
    assert!(
        calls.cancel(CallId(2), Timestamp(1)).is_err()
            && calls.redrive(CallId(2), None, Timestamp(1)).is_err()
    );
    check_indexes(&calls);
}

#[test]
fn a_failed_call_is_no_dead_letter_if_its_client_has_the_answer() {
    let mut calls = Calls::default();
    accept(&mut calls, &NewCall { kind: CallKind::Awaited, worker: Some(ONE), ..new(1, "f") }, 1);
    assert!(calls.send(CallId(1), 2).is_err() && !calls.get(CallId(1)).unwrap().is_sent);
    calls.send(CallId(1), 1).unwrap();
    assert!(calls.get(CallId(1)).unwrap().is_sent);
    assert!(end(&mut calls, 1, 1, NextStep::Dead));
    assert_eq!(calls.counts().dead, 0);
    assert!(calls.redrive(CallId(1), None, Timestamp(300)).is_err());
    check_indexes(&calls);
}

#[test]
fn calls_with_an_ordering_key_run_in_the_order_of_acceptance() {
    let mut calls = Calls::default();
    let with_key = |id, key| NewCall { order: Some(KeyDigest(key)), worker: Some(ONE), ..new(id, "f") };
    // Ids of different nodes are not in the order of acceptance.
    for (id, key) in [(5, 1), (3, 1), (4, 1), (9, 2), (1, 1)] {
        accept(&mut calls, &with_key(id, key), 9);
    }
    let running = |calls: &Calls| calls.running().map(|(id, _)| id.0).collect::<Vec<_>>();
    let next = |calls: &mut Calls, now| {
        let found = calls.startable(Timestamp(now), 9, |_| 9);
        calls.assign(ONE, &found, |_| 9, Timestamp(now));
        check_indexes(calls);
        running(calls)
    };
    assert_eq!(next(&mut calls, 100), [5, 9]);
    assert!(end(&mut calls, 5, 1, NextStep::Retry { due: Timestamp(300) }));
    assert_eq!(next(&mut calls, 299), [9], "the others wait for the first one's next attempt");
    assert_eq!(next(&mut calls, 300), [5, 9]);
    calls.cancel(CallId(3), Timestamp(300)).unwrap();
    assert_eq!(next(&mut calls, 300), [5, 9]);
    assert!(end(&mut calls, 5, 2, NextStep::Dead));
    assert_eq!(next(&mut calls, 300), [4, 9]);
    calls.redrive(CallId(5), None, Timestamp(300)).unwrap();
    for (ended, then) in [(4, [1, 9]), (1, [5, 9])] {
        assert!(end(&mut calls, ended, 1, NextStep::Succeeded));
        assert_eq!(next(&mut calls, 300), then, "what is sent again comes last");
    }
}

#[test]
fn answers_are_delivered_and_slow_receivers_hold_back_only_their_account() {
    let mut calls = Calls::default();
    let callback = |id| NewCall { kind: CallKind::Callback, ..new(id, "f") };
    for of in 1..=2 {
        accept(&mut calls, &NewCall { worker: Some(ONE), ..new(of, "f") }, 9);
    }
    let both = [callback(3), callback(4)];
    calls.end(CallId(1), 1, ending(NextStep::Succeeded, &both), Timestamp(200)).unwrap();
    let of_bob = [NewCall { account: "bob".parse().unwrap(), ..callback(5) }];
    calls.end(CallId(2), 1, ending(NextStep::Succeeded, &of_bob), Timestamp(200)).unwrap();
    assert_eq!(*calls.get(CallId(1)).unwrap().follow_ups, [CallId(3), CallId(4)]);
    assert_eq!(calls.startable(Timestamp(200), 9, |_| 1), [CallId(3), CallId(5)]);
    check_indexes(&calls);
}

#[test]
fn unfinished_calls_have_limits_and_ended_ones_make_room() {
    let mut calls = Calls::default();
    let share = Share { open: CALLS_PER_ACCOUNT_MAX, ..Share::default() };
    calls.shares.insert("alice".parse().unwrap(), share);
    assert!(calls.accept(&new(1, "f"), 1, false, Timestamp(1)).is_err());
    calls.accept(&new(1, "f"), 1, true, Timestamp(1)).unwrap();
    let key = LaneKey::from(FunctionName::new("f").unwrap());
    calls.lanes.get_mut(&key).unwrap().open = CALLS_PER_FUNCTION_MAX;
    assert!(calls.accept(&new(2, "f"), 1, true, Timestamp(1)).is_err());
}

#[test]
fn the_requests_and_answers_of_an_account_have_a_limit() {
    let mut calls = Calls::default();
    let large = |id, account: &str| {
        let request =
            Content::File { digest: PackageDigest([1; 32]), offset: 0, bytes: BYTES_PER_ACCOUNT_MAX / 2 };
        NewCall { request, worker: Some(ONE), account: account.parse().unwrap(), ..new(id, "f") }
    };
    for id in 1..=2 {
        accept(&mut calls, &large(id, "alice"), 9);
    }
    let before = calls.clone();
    assert!(calls.accept(&large(3, "alice"), 9, false, Timestamp(100)).is_err());
    assert_eq!(calls, before);
    accept(&mut calls, &large(4, "bob"), 9);
    assert!(end(&mut calls, 2, 1, NextStep::Dead) && end(&mut calls, 1, 1, NextStep::Succeeded));
    accept(&mut calls, &large(3, "alice"), 9);
    assert!(calls.get(CallId(1)).is_none(), "what would be kept the shortest makes room");
    assert_eq!(calls.counts(), Counts { waiting: 0, running: 2, dead: 1 });
    check_indexes(&calls);
}
