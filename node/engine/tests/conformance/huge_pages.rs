//! The node's allocator turns huge pages off for its process. Functions must not inherit that.

use std::path::Path;

use nix::sys::prctl::set_thp_disable;

use crate::bench::{Bench, get};

#[tokio::test(flavor = "multi_thread")]
async fn functions_may_use_huge_pages() {
    if !Path::new("/sys/kernel/mm/transparent_hugepage").exists() {
        eprintln!("skipped: the kernel has no transparent huge pages");
        return;
    }
    set_thp_disable(true).unwrap();
    for bench in [Some(Bench::process()), Bench::sandbox().await].into_iter().flatten() {
        let (_launch, addr) = bench.serving("serve").await;
        let status = get(addr, "/status").await;
        assert!(status.contains("THP_enabled:\t1"), "{status}");
    }
}
