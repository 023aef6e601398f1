//! When memory runs out, the kernel must kill an instance before its node.

use crate::bench::{Bench, get};
use crate::needs::SANDBOX;

#[test]
async fn processes_are_killed_before_the_node() {
    assert_raised(&Bench::process()).await;
}

#[test(needs(SANDBOX))]
async fn sandboxes_are_killed_before_the_node() {
    assert_raised(&Bench::sandbox().await).await;
}

async fn assert_raised(bench: &Bench) {
    let own = || std::fs::read_to_string("/proc/self/oom_score_adj").unwrap().trim().parse::<i32>().unwrap();
    let before = own();
    let (_launch, addr) = bench.serving("serve").await;
    assert_eq!(get(addr, "/read/proc/self/oom_score_adj").await.trim(), before.max(100).to_string());
    assert_eq!(own(), before, "the node keeps its score");
}
