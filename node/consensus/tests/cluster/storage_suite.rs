//! Runs openraft's storage test suite with the real store and the real state machine.

use muster_consensus::{Machine, TypeConfig, Versions};
use muster_core::ids::{Incarnation, NodeId};
use muster_storage::{LogStore, Options, Store};
use openraft::StorageError;
use openraft::testing::{StoreBuilder, Suite};
use tempfile::TempDir;

struct Builder;

/// Closes the store before the directory is deleted.
struct Guard {
    _dir: TempDir,
    store: Store,
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.store.close();
    }
}

impl StoreBuilder<TypeConfig, LogStore<TypeConfig>, Machine, Guard> for Builder {
    async fn build(&self) -> Result<(Guard, LogStore<TypeConfig>, Machine), StorageError<NodeId>> {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let store = Store::open(dir.path(), Options::default()).expect("a fresh store opens");
        let machine =
            Machine::open(NodeId(1), Incarnation(1), store.snapshots(), Versions::of_release()).await?;
        let log = store.log::<TypeConfig>().expect("a fresh log opens");
        Ok((Guard { _dir: dir, store }, log, machine))
    }
}

#[test]
#[ignore = "left to .ci/full: openraft's suite sleeps for 11 s"]
fn openrafts_storage_suite_passes() {
    // Without optimization, the suite keeps many copies of the state machine on the stack.
    let thread = std::thread::Builder::new().stack_size(16 << 20);
    let suite = thread.spawn(|| Suite::test_all(Builder).expect("openraft's storage suite"));
    suite.unwrap().join().unwrap();
}
