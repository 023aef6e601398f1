//! `muster cluster status` with a node of an earlier release, which does not report the quorum.

use serde_json::json;

use crate::cli::fake::{FakeNode, Reply};
use crate::cli::run;

#[test]
fn the_quorum_of_an_earlier_release_is_taken_from_its_readiness() {
    for (readyz, leader, has_quorum) in [(200, Some(1), true), (503, Some(1), false), (503, None, false)] {
        let node = FakeNode::new(move |seen, _| match seen.target.as_str() {
            "/readyz" => Reply::raw(readyz, "\n"),
            _ => {
                let member = json!({"id": 1, "address": "n1:8081", "role": "leader", "condition": "ready"});
                Reply::json(
                    200,
                    &json!({"cluster_id": "c-1", "leader": leader, "term": 4, "nodes": [member]}),
                )
            }
        });
        let ran = run(&node, "cluster status");
        let shown = (ran.status == 0, !ran.stdout.starts_with("no quorum"), ran.stdout.contains("leader"));
        assert_eq!(shown, (has_quorum, has_quorum, has_quorum), "{readyz}: {}", ran.stdout);
        assert_eq!(ran.stdout.contains("ready"), has_quorum, "{readyz}: {}", ran.stdout);
        assert_eq!(run(&node, "cluster status -o json").status, i32::from(!has_quorum));
    }
}
