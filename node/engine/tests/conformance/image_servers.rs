//! What the servers of other people's images need of a sandbox.

use std::sync::Arc;
use std::time::Duration;

use muster_core::units::Millis;
use muster_engine::server_search::Search;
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

#[test(needs(SANDBOX))]
async fn the_server_is_found_where_it_listens() {
    let bench = Bench::sandbox().await;
    // The exposed ports, the variables of the fixture, the start-up timeout in seconds, and the port that is found.
    for (exposed, variables, limit, expected) in [
        ("7700/tcp", "LISTEN=0.0.0.0:7700", 3600, 7700),
        ("2222/tcp 7700/tcp", "LISTEN=0.0.0.0:7700 SSH=0.0.0.0:2222", 3600, 7700),
        ("7700/tcp", "LISTEN=0.0.0.0:7700 METRICS=0.0.0.0:3000 DELAY_MS=300", 3600, 7700),
        ("80/tcp", "LISTEN=0.0.0.0:7700 SSH=0.0.0.0:2222 METRICS=127.0.0.1:3000 DELAY_MS=300", 0, 7700),
        ("", "LISTEN=127.0.0.1:8080 METRICS=127.0.0.1:3000", 3600, 8080),
    ] {
        let ports: serde_json::Map<_, _> =
            exposed.split(' ').map(|port| (port.to_owned(), json!({}))).collect();
        let image = load(&bench, &[], |image| {
            image["config"]["ExposedPorts"] = json!(ports);
            image["config"]["Env"] = json!(variables.split(' ').collect::<Vec<_>>());
        });
        let mut launch = image.await.unwrap();
        Arc::make_mut(&mut launch.spec).startup_timeout = Millis::from_secs(limit);
        let addr = bench.engine.launch(&launch).await.unwrap();
        let mut search = Search {
            engine: &*bench.engine,
            instance: launch.instance,
            spec: &launch.spec,
            addr,
            known: None,
        };
        let server = timeout(DEADLINE, search.find(&|| true)).await.expect(variables);
        assert_eq!(server.listener.port(), expected, "{variables}");
        let boot = get(server.addr, "/boot").await;
        assert_ne!(boot, "0", "{variables}");

        // As after a restart of the node, while the instance sleeps.
        bench.engine.freeze(launch.instance).await.unwrap();
        search.known = Some(expected);
        let recalled = search.recall().await.unwrap();
        bench.engine.resume(launch.instance).await.unwrap();
        assert_eq!(get(recalled.addr, "/boot").await, boot);
    }
}

#[test(needs(SANDBOX))]
async fn the_user_of_an_image_is_found_in_its_layers() {
    let bench = Bench::sandbox().await;
    let passwd = |id: u32| {
        let text = format!("app:x:{id}:{id}::/:/bin/sh\n");
        tar_of(&[("etc/passwd", text.as_bytes(), 0o644)]).unwrap()
    };
    let layers = [passwd(1000), passwd(1001)];
    for (user, id) in [("app", Some(1001)), ("77:77", Some(77)), ("0", None), ("unknown", None)] {
        let launch = load(&bench, &layers, |image| image["config"]["User"] = json!(user));
        assert_eq!(bench.engine.image_user(&launch.await.unwrap()).await.unwrap(), id, "{user}");
    }
}
