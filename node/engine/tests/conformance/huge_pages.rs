//! The node's allocator turns huge pages off for its process. Functions must not inherit that.

use std::path::Path;

use muster_testing::Need;
use nix::sys::prctl::set_thp_disable;

use crate::bench::{Bench, get};
use crate::needs::SANDBOX;

const HUGE_PAGES: Need = Need::new("huge-pages", || {
    let exists = Path::new("/sys/kernel/mm/transparent_hugepage").exists();
    (!exists).then(|| "the kernel has no transparent huge pages".to_owned())
});

#[test(needs(HUGE_PAGES))]
async fn processes_may_use_huge_pages() {
    set_thp_disable(true).unwrap();
    assert_enabled(&Bench::process()).await;
}

#[test(needs(HUGE_PAGES, SANDBOX))]
async fn sandboxes_may_use_huge_pages() {
    set_thp_disable(true).unwrap();
    assert_enabled(&Bench::sandbox().await).await;
}

async fn assert_enabled(bench: &Bench) {
    let (_launch, addr) = bench.serving("serve").await;
    let status = get(addr, "/status").await;
    assert!(status.contains("THP_enabled:\t1"), "{status}");
}
