//! Files that are deleted, replaced or overwritten under an open store.

use std::fs;
use std::path::Path;

use muster_core::integrity::WrongData::{Damaged, Vanished};
use muster_testing::wait::holds_blocking;

use super::open;

fn replace(dir: &Path) {
    fs::copy(dir.join("db"), dir.join("copy")).unwrap();
    fs::rename(dir.join("copy"), dir.join("db")).unwrap();
}

#[test]
fn no_write_is_acknowledged_into_a_lost_file() {
    type Fault = fn(&Path);
    let faults: [(&str, Fault, _); 6] = [
        ("directory deleted", |dir| fs::remove_dir_all(dir).unwrap(), Vanished),
        ("directory moved", |dir| fs::rename(dir, dir.with_extension("moved")).unwrap(), Vanished),
        ("file deleted", |dir| fs::remove_file(dir.join("db")).unwrap(), Vanished),
        ("file replaced", replace, Vanished),
        ("file cut", |dir| fs::write(dir.join("db"), "x").unwrap(), Damaged),
        ("marker overwritten", |dir| fs::write(dir.join("durability_marker"), [0; 640]).unwrap(), Damaged),
    ];
    for (name, fault, want) in faults {
        let parent = tempfile::tempdir().unwrap();
        let store = open(&parent.path().join("data"));
        store.begin_incarnation().unwrap();
        fault(store.dir());
        assert!(store.begin_incarnation().is_err(), "{name}");
        assert_eq!(*store.lost().borrow(), Some(want), "{name}");
    }
}

#[test]
fn an_idle_store_notices_that_its_file_is_gone() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path());
    store.begin_incarnation().unwrap();
    fs::remove_file(dir.path().join("db")).unwrap();
    holds_blocking(|| *store.lost().borrow() == Some(Vanished));
}
