//! Usage that is recorded while it happens, and read by the minute.

use std::collections::BTreeMap;

use muster_core::Command;
use muster_core::ids::{Incarnation, InstanceId, NodeId, UnitName};
use muster_core::instances;
use muster_core::ledger::{
    self, Access, RowDetail, STORED_RESPONSES_MAX, Selection, StoredResponse, Sums, UnitCounts, UsageRow,
};
use muster_core::units::{Millis, Timestamp};
use proptest::prelude::*;

use crate::units::{lines, place, run, sell};
use crate::world::{World, account, without_usage};

const MINUTE: u64 = 60_000;

fn tokens(count: u64) -> UnitCounts {
    [(&"tokens".parse::<UnitName>().unwrap(), count)].into_iter().collect()
}

fn row(world: &World, instance: InstanceId, count: u64, detail: RowDetail) -> UsageRow {
    let mut row = UsageRow::new(account("alice"), "f".parse().unwrap(), instance, None, world.state.clock);
    row.usage.units = tokens(count);
    row.detail = RowDetail { minute: row.detail.minute, ..detail };
    row
}

fn record(world: &mut World, rows: Vec<UsageRow>) {
    let batch = world.state.ledger.mark(NodeId(1)).map_or(0, |(_, last)| last + 1);
    let command = ledger::Command::RecordUsage { node: NodeId(1), incarnation: Incarnation(1), batch, rows };
    world.apply(world.state.clock.0, Command::Ledger(command));
}

fn used(world: &World, from: u64, to: u64) -> Option<Sums> {
    let selection = Selection { account: None, function: None, from: Timestamp(from), to: Timestamp(to) };
    let mut all = Sums::default();
    let add = |_: &_, _: &_, _, sums: &Sums| {
        all.add(sums);
        Ok::<_, ()>(())
    };
    world.state.read_usage(&selection, add).unwrap();
    selection.unaligned_bound(&world.state.ledger, world.state.clock).is_none().then_some(all)
}

/// In Alice's statement, which must agree with her usage.
fn charged(world: &World) -> u64 {
    let count = used(world, 0, u64::MAX).unwrap().usage.units.iter().map(|(_, count)| count).sum();
    let line = (count > 0).then(|| format!("f: {count} tokens = {count}"));
    assert_eq!(lines(world, "alice"), Vec::from_iter(line));
    count
}

fn shop() -> (World, InstanceId) {
    let mut world = without_usage().upgraded();
    let instance = place(&mut world, "f");
    sell(&mut world, 1);
    (world, instance)
}

fn fail(world: &mut World, instance: InstanceId) {
    let generation = world.state.instances.get(instance).unwrap().generation;
    let reason = "it has crashed".to_owned();
    run(
        world,
        Command::Instances(instances::Command::MarkFailed { instance, generation, reason, observed: None }),
    );
}

#[test]
fn a_running_request_is_charged_until_its_last_row_replaces_that() {
    for (is_settled, last, expected) in [(false, 50, 50), (false, 7, 7), (true, 50, 50), (true, 7, 30)] {
        let (mut world, instance) = shop();
        let step = |world: &mut World, before, running, units| {
            let detail =
                RowDetail { withdrawn: tokens(before), running: tokens(running), ..RowDetail::default() };
            let rows = vec![row(world, instance, units, detail)];
            record(world, rows);
            charged(world)
        };
        assert_eq!(step(&mut world, 0, 10, 0), 10);
        if is_settled {
            fail(&mut world, instance);
            assert_eq!(world.state.ledger.usage().values().next().unwrap().units, tokens(10));
        }
        assert_eq!(step(&mut world, 10, 30, 0), 30);
        assert_eq!(step(&mut world, 30, 0, last), expected, "{is_settled} {last}");
    }
}

#[test]
fn a_new_price_leaves_what_a_running_request_has_used() {
    let (mut world, instance) = shop();
    let detail = RowDetail { running: tokens(10), ..RowDetail::default() };
    let rows = vec![row(&world, instance, 0, detail)];
    record(&mut world, rows);
    sell(&mut world, 3);
    let detail = RowDetail { withdrawn: tokens(10), ..RowDetail::default() };
    let rows = vec![row(&world, instance, 15, detail)];
    record(&mut world, rows);
    assert_eq!(lines(&world, "alice"), ["f: 10 tokens = 10", "f: 5 tokens = 15"]);
}

#[test]
fn so_does_a_new_owner() {
    let (mut world, instance) = shop();
    let detail = RowDetail { running: tokens(10), ..RowDetail::default() };
    let rows = vec![row(&world, instance, 0, detail)];
    record(&mut world, rows);
    let transfer =
        muster_core::functions::Command::SetOwner { name: "f".parse().unwrap(), owner: account("bob") };
    run(&mut world, Command::Functions(transfer));
    run(&mut world, Command::SetPaused { paused: false });
    assert_eq!(world.state.instances.get(instance).unwrap().owner, account("bob"));
    assert_eq!(lines(&world, "alice"), ["f: 10 tokens = 10"]);
}

#[test]
fn a_stored_response_is_charged_once() {
    use Access::{Creation, Read, ReadOfPaid};
    let (mut world, instance) = shop();
    let of = |world: &World, key, access, count| {
        row(
            world,
            instance,
            count,
            RowDetail {
                stored: Some(StoredResponse { key, access, is_by_customer: true }),
                ..RowDetail::default()
            },
        )
    };
    for (key, access, count, cost) in [
        (1, ReadOfPaid, 10, 0),
        (2, Read, 10, 10),
        (2, Read, 10, 0),
        (2, Read, 15, 5),
        // Its stream broke, or it runs in the background.
        (3, Creation, 4, 4),
        (3, ReadOfPaid, 10, 6),
        (3, ReadOfPaid, 10, 0),
        (3, Creation, 10, 10),
    ] {
        let before = charged(&world);
        let rows = vec![of(&world, key, access, count)];
        record(&mut world, rows);
        assert_eq!(charged(&world) - before, cost, "{key} {access:?}");
    }
    let before = charged(&world);
    let newer = (10..).take(STORED_RESPONSES_MAX - 1).map(|key| of(&world, key, Creation, 0));
    let rows = newer.chain([of(&world, 3, Read, 10), of(&world, 2, Read, 15)]).collect();
    record(&mut world, rows);
    assert_eq!(charged(&world) - before, 15, "only the oldest is forgotten");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_range_has_exactly_its_usage_or_is_refused(pauses in prop::collection::vec(0..40 * MINUTE, 1..20), ends: bool, bounds in prop::collection::vec((0..60_u64, 0..60_u64), 20)) {
        let (mut world, instance) = shop();
        let placed_at = world.state.instances.get(instance).unwrap().placed_at.0;
        let mut times = BTreeMap::new();
        for pause in pauses {
            world.apply(world.state.clock.0 + pause, Command::SetPaused { paused: false });
            let mut row = row(&world, instance, 0, RowDetail::default());
            row.usage.invocations = 1;
            record(&mut world, vec![row]);
            *times.entry(world.state.clock.0).or_insert(0) += 1;
        }
        if ends {
            fail(&mut world, instance);
        }
        let now = world.state.clock.0;
        for (start, length) in bounds {
            let from = Timestamp(placed_at).floor(Millis(60 * MINUTE)).0 + start * 10 * MINUTE;
            let to = from + length * 5 * MINUTE;
            let is_known = |at: u64| at + 180 * MINUTE >= now || at.is_multiple_of(30 * MINUTE);
            let sums = used(&world, from, to);
            prop_assert!(sums.is_some() || !is_known(from) || !is_known(to));
            let Some(sums) = sums else { continue };
            prop_assert_eq!(sums.usage.invocations, times.range(from..to).map(|(_, count)| count).sum::<u64>());
            prop_assert_eq!(sums.time.millis, to.min(now).saturating_sub(from.max(placed_at)));
        }
    }
}
