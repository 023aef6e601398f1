//! What the servers of other people's images need of a sandbox.

use std::time::Duration;

use muster_core::units::Millis;
use muster_testing::wait::DEADLINE;
use serde_json::json;
use tokio::time::timeout;

use crate::bench::{Bench, get, try_get};
use crate::image::tar_of;
use crate::needs::SANDBOX;
use crate::program;
use crate::sandbox::{load, serve};
use crate::suite::ended;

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

#[test(needs(SANDBOX))]
async fn only_an_init_system_is_process_one() {
    let bench = Bench::sandbox().await;
    let layers = [tar_of(&[("init", &std::fs::read(program::path()).unwrap(), 0o755)]).unwrap()];
    for (entrypoint, pid) in [("/init", 1), ("/program", 2)] {
        let image = load(&bench, &layers, |image| image["config"]["Entrypoint"] = json!([entrypoint]));
        let exiting = image.await.unwrap();
        let stopped = bench.launch_of(exiting.spec.source.clone(), "supervise");
        let address = serve(&bench, &stopped).await;
        bench.engine.freeze(stopped.instance).await.unwrap();
        bench.engine.resume(stopped.instance).await.unwrap();
        let status = get(address, "/status").await;
        assert!(status.contains(&format!("\nPid:\t{pid}\n")), "{status}");
        assert_eq!(get(address, "/read/proc/cmdline").await, "", "the host stays hidden");
        timeout(DEADLINE, bench.engine.stop(stopped.instance, ENDLESS)).await.unwrap().unwrap();

        let _no_response = try_get(serve(&bench, &exiting).await, "/exit").await;
        assert_eq!(ended(&bench, &exiting).await.code, Some(7));
    }
}
