//! Collects rows in [cells](super::cells), as the batches that they will be.
//!
//! **Invariant.** A row gets the number of its batch when it is recorded, and its cell is released only once that batch is durable.
//! So the next process finds the same batch again, or a part of one that the ledger gets first and counts only once.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use muster_consensus::Identity;
use muster_core::ids::{AccountName, FunctionName, Incarnation, InstanceId, TenantId};
use muster_core::ledger::{ROWS_PER_BATCH_MAX, UsageRow};
use muster_core::units::Hour;
use muster_storage::{RECORD_MAX, codec};

use super::cells::{Cell, Cells};
use super::journal::{Batch, FORMAT};

/// What the plain rows that are added up have in common.
pub(super) type SumKey = (InstanceId, AccountName, FunctionName, Hour, Option<u8>, Option<TenantId>);

pub(super) fn key_of(row: UsageRow) -> SumKey {
    (row.instance, row.account, row.function, row.hour, row.detail.minute, row.tenant)
}

/// A batch that is only in cells. Each has the batch with one row, to whose usage its counters are added.
#[derive(Debug, Default)]
pub(super) struct Draft {
    cells: Vec<Cell>,
    keys: BTreeSet<SumKey>,
    /// Several workers have cells for one row.
    rows: usize,
}

#[derive(Debug)]
pub(super) struct Drafts {
    pub(super) cells: Cells,
    incarnation: Incarnation,
    last_number: u64,
    /// Those that have not been taken. The last one has `last_number`.
    pub(super) open: Vec<Draft>,
}

impl Drafts {
    /// Also returns what earlier processes have left in the shared memory at `path`, in order.
    pub(super) fn open(own: Identity, path: Option<&Path>) -> (Drafts, Vec<Draft>) {
        let opened = path.and_then(|path| {
            let warn = |error: &_| {
                let path = path.display();
                tracing::warn!(%path, %error, "shared memory cannot be used, so a crash of this node could lose 100 ms of usage");
            };
            Cells::open(path, own.store).inspect_err(warn).ok()
        });
        let (mut cells, left) = opened.unwrap_or_else(|| (Cells::private(own.store), Vec::new()));
        let mut earlier = BTreeMap::<_, Draft>::new();
        for cell in left {
            match read(&cell) {
                // A later one is from before the store was rolled back, and would make the ledger skip this process's batches.
                Some(batch) if batch.incarnation < own.incarnation => {
                    earlier.entry((batch.incarnation, batch.number)).or_default().cells.push(cell);
                }
                _ => cells.release(vec![cell]),
            }
        }
        let drafts = Drafts { cells, incarnation: own.incarnation, last_number: 0, open: Vec::new() };
        (drafts, earlier.into_values().collect())
    }

    /// Returns the row's cell, to which more can be added until its draft is taken. `key` is that of a plain row.
    pub(super) fn add(&mut self, row: UsageRow, key: Option<&SumKey>) -> Cell {
        let has_row = |draft: &Draft| key.is_some_and(|key| draft.keys.contains(key));
        if self.open.last().is_none_or(|last| last.rows >= ROWS_PER_BATCH_MAX && !has_row(last)) {
            self.open.push(Draft::default());
            self.last_number += 1;
        }
        let draft = self.open.last_mut().expect("one was added");
        if key.is_none_or(|key| draft.keys.insert(key.clone())) {
            draft.rows += 1;
        }
        let batch = Batch { incarnation: self.incarnation, number: self.last_number, rows: vec![row] };
        let cell = self.cells.fill(&codec::encode(FORMAT, &batch).expect("a row is encodable"));
        draft.cells.push(cell.clone());
        cell
    }

    /// For a draft that is durable.
    pub(super) fn release(&mut self, draft: Draft) {
        self.cells.release(draft.cells);
    }
}

impl Draft {
    pub(super) fn batch(&self) -> Batch {
        let mut cells = self.cells.iter().map(|cell| read(cell).expect("the cells of a draft are readable"));
        let mut batch = cells.next().expect("a draft has a cell");
        let rows = std::mem::take(&mut batch.rows).into_iter().chain(cells.flat_map(|other| other.rows));
        let mut places = BTreeMap::new();
        for row in rows {
            let end = batch.rows.len();
            let place = if row.is_plain() { *places.entry(key_of(row.clone())).or_insert(end) } else { end };
            match batch.rows.get_mut(place) {
                Some(sum) => sum.usage.add(&row.usage),
                None => batch.rows.push(row),
            }
        }
        batch
    }
}

fn read(cell: &Cell) -> Option<Batch> {
    let mut batch: Batch = codec::decode(&[FORMAT], RECORD_MAX, &cell.record()).ok()?;
    let counters = batch.rows.first_mut()?.usage.counters_mut();
    counters.into_iter().zip(cell.counters()).for_each(|(counter, more)| *counter += more);
    Some(batch)
}
