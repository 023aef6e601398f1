//! What a killed process leaves in shared memory.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use muster_core::ids::{Incarnation, InstanceId, StoreId};
use muster_core::ledger::{ROWS_PER_BATCH_MAX, UnitCounts};

use super::*;

fn process(store: u64, incarnation: u64) -> Identity {
    Identity { node: NodeId(1), store: StoreId(store), incarnation: Incarnation(incarnation) }
}

fn add(drafts: &mut Drafts, instance: u64) -> Cell {
    let mut row =
        UsageRow::new("a".parse().unwrap(), "f".parse().unwrap(), InstanceId(instance), None, Timestamp(0));
    row.usage.invocations = 1;
    drafts.add(row.clone(), Some(&key_of(row)))
}

/// For each batch its incarnation, its number, its rows and their invocations.
fn contents(drafts: &[Draft]) -> Vec<(u64, u64, usize, u64)> {
    let batches = drafts.iter().map(Draft::batch);
    let invocations = |batch: &journal::Batch| batch.rows.iter().map(|row| row.usage.invocations).sum();
    batches.map(|it| (it.incarnation.0, it.number, it.rows.len(), invocations(&it))).collect()
}

#[test]
fn the_next_process_finds_the_batches_that_were_not_durable() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("memory");
    let (mut first, left) = Drafts::open(process(1, 1), Some(&path));
    assert!(left.is_empty());
    add(&mut first, 0);
    let durable = first.open.pop().unwrap();
    first.release(durable);
    add(&mut first, 0).add([9, 0, 0, 0, 0, 0, 0, 0]);
    (0..=ROWS_PER_BATCH_MAX as u64).for_each(|instance| drop(add(&mut first, instance)));
    let expected = [(1, 2, ROWS_PER_BATCH_MAX, ROWS_PER_BATCH_MAX as u64 + 10), (1, 3, 1, 1)];
    assert_eq!(contents(&first.open), expected);

    let (mut second, left) = Drafts::open(process(1, 2), Some(&path));
    assert_eq!(contents(&left), expected);
    add(&mut second, 0);
    let (_, left) = Drafts::open(process(1, 3), Some(&path));
    assert_eq!(contents(&left), [&expected[..], &[(2, 1, 1, 1)]].concat(), "the second was killed too");
}

#[test]
fn nothing_is_taken_from_another_store_a_later_process_or_another_user() {
    for (next, mode, batches) in [
        (process(1, 6), 0o600, 1),
        (process(2, 6), 0o600, 0),
        (process(1, 5), 0o600, 0),
        (process(1, 6), 0o666, 0),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("memory");
        add(&mut Drafts::open(process(1, 5), Some(&path)).0, 0);
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        assert_eq!(Drafts::open(next, Some(&path)).1.len(), batches, "{next:?} {mode:o}");
    }
}

#[test]
fn the_largest_row_fits_a_cell_and_is_never_added_to_another() {
    let names: Vec<_> = (0..8).map(|number| format!("u{number:031}").parse().unwrap()).collect();
    let units: UnitCounts = names.iter().map(|name| (name, u64::MAX)).collect();
    let [account, function, tenant] = [63, 64, 256].map(|length| "a".repeat(length));
    let tenant = Some(tenant.parse().unwrap());
    let mut row = UsageRow::new(
        account.parse().unwrap(),
        function.parse().unwrap(),
        InstanceId(u64::MAX),
        tenant,
        Timestamp(0),
    );
    row.usage.counters_mut().into_iter().for_each(|counter| *counter = u64::MAX);
    row.usage.units = units.clone();
    row.detail.withdrawn = units;
    let (mut drafts, _) = Drafts::open(process(1, 1), None);
    drafts.add(row.clone(), None);
    drafts.add(row.clone(), None);
    assert_eq!(drafts.open[0].batch().rows, [row.clone(), row]);
}
