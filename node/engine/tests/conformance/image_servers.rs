//! What the servers of other people's images need of a sandbox.

use std::time::Duration;

use muster_core::units::Millis;
use muster_testing::wait::DEADLINE;
use serde_json::json;
use tokio::time::timeout;

use crate::bench::Bench;
use crate::needs::SANDBOX;
use crate::sandbox::{load, serve};

/// A stop with this grace period returns in time only if the program exits by itself.
const ENDLESS: Millis = Millis::from_secs(3600);

#[test(needs(SANDBOX))]
async fn an_image_is_stopped_with_its_own_signal() {
    let bench = Bench::sandbox().await;
    for (signal, exits) in [(json!("SIGINT"), true), (json!(null), false)] {
        let image = load(&bench, &[], |image| image["config"]["StopSignal"] = signal).await.unwrap();
        let launch = bench.launch_of(image.spec.source.clone(), "stubborn");
        serve(&bench, &launch).await;
        let limit = if exits { DEADLINE } else { Duration::from_millis(300) };
        let stopped = timeout(limit, bench.engine.stop(launch.instance, ENDLESS)).await;
        assert_eq!(matches!(stopped, Ok(Ok(()))), exits);
    }
}
