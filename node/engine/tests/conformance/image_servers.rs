//! What the servers of other people's images need of a sandbox.

use std::time::Duration;

use muster_core::units::Millis;
use muster_testing::wait::DEADLINE;
use serde_json::json;
use tokio::time::timeout;

use crate::bench::{Bench, get};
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

#[test(needs(SANDBOX))]
async fn a_declared_volume_is_writable_and_stays_private_if_it_belongs_to_the_server() {
    let bench = Bench::sandbox().await;
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(tar::EntryType::Directory);
    header.set_size(0);
    header.set_mode(0o755);
    header.set_uid(999);
    header.set_gid(999);
    let mut layer = tar::Builder::new(Vec::new());
    layer.append_data(&mut header, "data", std::io::empty()).unwrap();
    let layers = [layer.into_inner().unwrap()];
    for (user, mode) in [("999", "755"), ("root", "755"), ("1000", "777")] {
        let launch = load(&bench, &layers, |image| {
            image["config"]["User"] = json!(user);
            image["config"]["Volumes"] = json!({ "/data": {} });
        });
        let address = serve(&bench, &launch.await.unwrap()).await;
        assert_eq!(get(address, "/mode/data").await, mode, "{user}");
        assert_eq!(get(address, "/write/data/file").await, "Ok(())", "{user}");
    }
}
