//! Tests of the sandbox engine alone: the table in `docs/operations/security.md` as seen from inside, known escapes from containers,
//! images, and restarts of the node.

use std::collections::BTreeSet;
use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::time::Instant;

use futures_util::StreamExt;
use muster_core::functions::{ImageDigest, Program, Source};
use muster_core::ids::PackageDigest;
use muster_engine::package::StoredPackage;
use muster_engine::{EngineError, Launch, LogRead, RunState, SecretValue};
use muster_testing::Need;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tar::EntryType;

use crate::bench::{Bench, NO_GRACE, get, ready, sandbox_engine, try_get, until, wanted};
use crate::image::{Image, native, tar_of};
use crate::needs::{NETNS, SANDBOX};
use crate::program;
use crate::registry::{LOGIN, Registry};
use crate::stand_in::StandIn;
use crate::suite::ended;

/// What a shell script prints in a sandbox.
async fn shell(bench: &Bench, script: &str) -> String {
    let command = ["bash", "-c", &format!("exec 2>&1; {script}")].map(str::to_owned).to_vec();
    let launch = bench.launch_of(Program::Command(command).into(), "");
    bench.engine.launch(&launch).await.unwrap();
    ended(bench, &launch).await;
    String::from_utf8(bench.engine.output(launch.instance).await.unwrap()).unwrap()
}

fn digest(bytes: &[u8]) -> ImageDigest {
    ImageDigest(Sha256::digest(bytes).into())
}

/// A layer of entries with their content, or with the targets of their links. Paths are not checked.
fn layer(entries: &[(&str, EntryType, &str)]) -> Vec<u8> {
    let mut tar = tar::Builder::new(Vec::new());
    for (path, kind, text) in entries {
        let mut header = tar::Header::new_gnu();
        header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
        let (content, target) = if kind.is_file() { (*text, "") } else { ("", *text) };
        header.set_link_name_literal(target).unwrap();
        header.set_entry_type(*kind);
        header.set_size(content.len() as u64);
        header.set_mode(0o4600);
        header.set_cksum();
        tar.append(&header, content.as_bytes()).unwrap();
    }
    tar.into_inner().unwrap()
}

/// Loads an image in the OCI layout: the fixture, and more layers. `change` gets its configuration.
pub(crate) async fn load(
    bench: &Bench,
    more: &[Vec<u8>],
    change: impl FnOnce(&mut Value),
) -> Result<Launch, EngineError> {
    let mut blobs =
        [&[tar_of(&[("program", &fs::read(program::path()).unwrap(), 0o755)]).unwrap()], more].concat();
    let ids: Vec<String> = blobs.iter().map(|blob| digest(blob).to_string()).collect();
    let rootfs = json!({ "type": "layers", "diff_ids": ids });
    let mut config = json!({ "architecture": native(), "os": "linux", "config": { "Cmd": ["/program"] }, "rootfs": rootfs });
    change(&mut config);
    let mut add = |document: Value| {
        blobs.push(document.to_string().into());
        json!({ "digest": digest(document.to_string().as_bytes()).to_string() })
    };
    let manifest = json!({ "config": add(config), "layers": ids.iter().map(|id| json!({ "digest": id })).collect::<Vec<_>>() });
    let index = json!({ "manifests": [add(manifest)] }).to_string();
    let names: Vec<String> =
        blobs.iter().map(|blob| format!("blobs/sha256/{}", digest(blob).hex())).collect();
    let mut files: Vec<_> =
        names.iter().zip(&blobs).map(|(name, blob)| (name.as_str(), &blob[..], 0o644)).collect();
    files.extend([("index.json", index.as_bytes(), 0o644), ("oci-layout", b"{}", 0o644)]);
    let archive = tar_of(&files).unwrap();
    let file = bench.folder().join("image.tar");
    fs::write(&file, &archive).unwrap();
    let source =
        Source { program: Program::Image("a/b:1".into()), package: Some(PackageDigest(digest(&archive).0)) };
    bench
        .engine
        .take_package(&source, &StoredPackage::new(&file, 0))
        .await
        .map(|()| bench.launch_of(source, "serve"))
}

pub(crate) async fn serve(bench: &Bench, launch: &Launch) -> SocketAddr {
    let address = bench.engine.launch(launch).await.unwrap();
    ready(address).await;
    address
}

#[test(needs(SANDBOX))]
async fn the_secrets_of_a_command_are_private_to_its_user() {
    let bench = Bench::sandbox().await;
    let script = "exec 2>&1; stat -c %a /run/secrets/key /etc/hostname; cat /run/secrets/key";
    let command = ["bash", "-c", script].map(str::to_owned).to_vec();
    let mut launch = bench.launch_of(Program::Command(command).into(), "");
    launch.secrets = [("key".parse().unwrap(), SecretValue::new(*b"value\n"))].into();
    bench.engine.launch(&launch).await.unwrap();
    ended(&bench, &launch).await;
    let output = String::from_utf8(bench.engine.output(launch.instance).await.unwrap()).unwrap();
    assert_eq!(output.lines().collect::<Vec<_>>(), ["600", "644", "value"]);
}

#[test(needs(SANDBOX))]
async fn an_image_may_reset_its_entry_point_and_override_default_variables() {
    let bench = Bench::sandbox().await;
    let launch = load(&bench, &[], |image| {
        image["config"]["Entrypoint"] = json!([""]);
        image["config"]["Env"] = json!(["LANG=de_DE.UTF-8"]);
    });
    let env = get(serve(&bench, &launch.await.unwrap()).await, "/env").await;
    assert!(env.contains("LANG=de_DE.UTF-8") && env.contains("OMP_NUM_THREADS=1"), "{env}");
}

#[test(needs(SANDBOX))]
async fn an_image_has_a_writable_layer_and_users_of_its_own() {
    let bench = Bench::sandbox().await;
    let file = EntryType::Regular;
    let files = layer(&[
        ("data/seed", file, "1"),
        ("root/a", file, ""),
        ("etc/passwd", file, "root:x:0:0::/root:\n"),
    ]);
    let first =
        load(&bench, &[files], |config| config["config"]["Volumes"] = json!({ "/data": {} })).await.unwrap();
    let second = bench.launch_of(first.spec.source.clone(), "serve");
    let first = serve(&bench, &first).await;
    let second = serve(&bench, &second).await;
    for (path, expected) in [
        ("/env", "HOME=/root\n"),
        ("/read/data/seed", "1"),
        ("/write/data/seed", "Ok"),
        ("/read/data/seed", "x"),
        ("/write/proc/sys/kernel/core_pattern", "Err"),
        ("/chown", "Ok"),
        ("/status", "CapEff:\t0000000000000000"),
        ("/write/root/a", "PermissionDenied"),
    ] {
        let answer = get(first, path).await;
        assert!(answer.contains(expected), "{path}: {answer}");
    }
    assert_eq!(get(second, "/read/data/seed").await, "1", "no other instance sees the change");
    let first_id = async |address| -> u32 {
        get(address, "/read/proc/self/uid_map").await.split_whitespace().nth(1).unwrap().parse().unwrap()
    };
    let one = first_id(first).await;
    let other = first_id(second).await;
    assert!(one.min(other) > 1_000_000 && one.abs_diff(other) >= 1 << 16, "{one} {other}");
}

#[test(needs(SANDBOX))]
async fn a_background_process_gets_the_grace_period() {
    let bench = Bench::sandbox().await;
    crate::suite::a_background_program_may_save_its_data_when_the_first_one_has_ended(&bench).await;
}

#[test(needs(SANDBOX, Need::program("mkfs.ext4")))]
async fn scratch_space_on_disk_may_exceed_the_memory_and_has_a_limit() {
    let bench = Bench::sandbox().await;
    for mut launch in [bench.launch("serve"), load(&bench, &[], |_| ()).await.unwrap()] {
        for (size, expected) in [(64, "Ok"), (40, "StorageFull")] {
            launch.instance.0 = crate::bench::random();
            std::sync::Arc::make_mut(&mut launch.spec).hosting.disk_mb = Some(size);
            let answer = get(serve(&bench, &launch).await, "/fill").await;
            assert!(answer.contains(expected), "{size}: {answer}");
        }
    }
    let mut greedy = bench.launch("serve");
    std::sync::Arc::make_mut(&mut greedy.spec).hosting.disk_mb = Some(1 << 20);
    assert!(bench.engine.launch(&greedy).await.unwrap_err().reason().contains("`engine.disk_max_mb`"));
}

#[test(needs(SANDBOX, Need::program("perl")))]
async fn a_function_has_no_privileges_and_sees_nothing_of_its_host() {
    let bench = Bench::sandbox().await;
    let data = format!("ls {}", bench.folder().display());
    for (script, expected) in [
        ("grep -c '^Cap.*\t0*$' /proc/self/status", "5\n"),
        ("grep NoNewPrivs /proc/self/status", "1\n"),
        ("id -u; id -G", "65534\n65534\n"),
        ("read _ host _ </proc/self/uid_map; echo $((host > 1000000))", "1\n"),
        ("ulimit -Hn; ulimit -Hc", "4096\n0\n"),
        ("cd /proc; echo :[0-9]* [0-9]*", "* 2\n"),
        ("touch /x /usr/x /dev/x /etc/x 2>&1 | grep -c Read-only", "4\n"),
        ("head -c 17M /dev/zero >/tmp/x", "No space left on device\n"),
        ("head -c 17M /dev/zero >/dev/shm/x", "No space left on device\n"),
        ("cat /sys/fs/cgroup/{cpu/cpu.cfs_quota_us,cpu.max} 2>/dev/null | cut -c1-5", "50000\n"),
        ("echo hello >/dev/stdout", "hello\n"),
        ("exec 3<>/dev/ptmx; ls /dev/pts", "0\nptmx\n"),
        ("grep -cx $HOSTNAME /etc/hostname", "1\n"),
        ("cat /sys/fs/cgroup/memory{/memory.kmem.tcp.limit_in_bytes,.max} 2>&- | grep -cxE [0-9]{8}", "1\n"),
        (&data, "No such file or directory\n"),
        ("ls /etc/shadow /home /var/lib /run /sys/kernel 2>&1 | grep -c 'No such'", "5\n"),
        // CVE-2024-21626: an open folder of the host. The fourth file is the one that is listed.
        ("cd /proc/self/fd; echo *", "0 1 2 3\n"),
        // CVE-2019-5736: the runtime's own program.
        ("echo x >>/proc/1/exe", "No such file or directory\n"),
        // CVE-2025-31133, CVE-2025-52881: files with which the kernel runs programs, or stops.
        ("test -w /proc/sys/kernel/core_pattern -o -w /proc/sysrq-trigger || echo refused", "refused\n"),
        ("cat /proc/kcore /proc/keys /proc/timer_list 2>/dev/null | wc -c | sed s/^/=/", "=0\n"),
        // SCTP and MPTCP.
        ("perl -e 'socket(S, 2, 5, 0) or print $!, $/'", "Operation not permitted\n"),
        ("perl -e 'socket(S, 2, 1, 262) or print $!, $/'", "Operation not permitted\n"),
        // Netlink: for the audit log, which `su` tries, and for the firewall.
        ("perl -e 'socket(S, 16, 3, 9) or print $!, $/'", "Protocol not supported\n"),
        ("perl -e 'socket(S, 16, 3, 12) or print $!, $/'", "Operation not permitted\n"),
        // CVE-2022-0492, CVE-2022-0185: capabilities in a new user namespace.
        ("unshare --user true", "Operation not permitted\n"),
        ("find /sys/fs/cgroup -writable | wc -l | sed s/^/=/", "=0\n"),
    ] {
        let output = shell(&bench, script).await;
        assert!(output.ends_with(expected), "{script}: {output}");
    }
    for kind in ["user", "pid", "mnt", "net", "ipc", "uts", "cgroup"] {
        let file = format!("/proc/self/ns/{kind}");
        let inside = shell(&bench, &format!("readlink {file}")).await;
        assert!(
            inside.starts_with(kind) && fs::read_link(file).unwrap().as_os_str() != inside.trim(),
            "{inside}"
        );
    }
    let refused = bench.engine.launch(&Launch { by_admin: false, ..bench.launch("serve") }).await;
    assert!(
        matches!(refused, Err(EngineError::NoSuchProgram { .. })),
        "only admins choose any file: {refused:?}"
    );
}

#[test(needs(SANDBOX))]
async fn memory_processes_and_output_are_limited() {
    let bench = Bench::sandbox().await;
    let growing = bench.launch("grow");
    bench.engine.launch(&growing).await.unwrap();
    assert!(ended(&bench, &growing).await.oom_killed);
    crate::suite::logs_lack_of_memory(&bench, &growing).await;
    let mut roomy = bench.launch("serve");
    std::sync::Arc::make_mut(&mut roomy.spec).memory_mb = 256;
    assert_eq!(get(serve(&bench, &roomy).await, "/threads").await, "511");
    let began = Instant::now();
    let (_, address) = bench.serving("flood").await;
    until("50,000 lines", async || {
        get(address, "/written").await.parse::<u64>().ok().filter(|lines| *lines >= 50_000)
    })
    .await;
    assert!(
        began.elapsed().as_millis() >= 1000,
        "the pipe holds 32,768 lines, and 10,000 are read in a second"
    );
}

#[test(needs(SANDBOX, NETNS))]
async fn a_function_reaches_other_hosts_but_not_its_host_nodes_or_instances() {
    let bench = Bench::sandbox().await;
    let (_, own) = bench.serving("serve").await;
    let (_, other) = bench.serving("serve").await;
    let connect = async |to: SocketAddr| get(own, &format!("/connect/{to}")).await == "connected";
    let listener = TcpListener::bind("0.0.0.0:0").unwrap();
    let host =
        SocketAddr::new(bench.engine.host_address().await.unwrap(), listener.local_addr().unwrap().port());
    assert!(
        !connect(host).await && !connect(other).await && !connect(([127, 0, 0, 1], host.port()).into()).await
    );
    bench.engine.open_port(host).await;
    assert!(connect(host).await);

    let remote = StandIn::remote();
    assert!(connect(remote.address).await);
    bench.engine.close_ports([remote.address.to_string()].into()).await;
    assert!(!connect(remote.address).await);
}

#[test(needs(SANDBOX))]
async fn layers_are_stacked_shared_and_removed() {
    let bench = Bench::sandbox().await;
    let file = EntryType::Regular;
    let lower = layer(&[
        ("gone", file, "1"),
        ("again/old", file, "4"),
        ("link", EntryType::Symlink, "../dir"),
        ("dir/old", file, "2"),
        ("etc/passwd", file, "app:x:70:71::/:\n"),
    ]);
    let upper = layer(&[
        (".wh.gone", file, ""),
        (".wh.again", file, ""),
        ("again", EntryType::Directory, ""),
        ("dir/.wh..wh..opq", file, ""),
        ("dir/new", file, "3"),
    ]);
    let settings = |config: &mut Value| {
        config["config"] = json!({ "Entrypoint": ["/program"], "User": "app", "WorkingDir": "/absent" });
        config["config"]["Volumes"] = json!({ "/data": {}, "/link/volume": {} });
    };
    let launch = load(&bench, &[lower.clone(), upper.clone(), upper], settings).await.unwrap();
    let address = serve(&bench, &launch).await;
    for (path, expected) in [
        ("/read/gone", "NotFound"),
        ("/read/dir/old", "NotFound"),
        ("/read/dir/new", "3"),
        ("/read/again/old", "NotFound"),
        ("/read/link/new", "3"),
        ("/write/link/volume/x", "Ok"),
        ("/write/dir/new", "PermissionDenied"),
        ("/write/data/x", "Ok"),
        ("/status", "Gid:\t71"),
    ] {
        assert!(get(address, path).await.contains(expected), "{path}");
    }
    let layers = || {
        fs::read_dir(bench.folder().join("own/images"))
            .unwrap()
            .flatten()
            .filter(|it| it.path().is_dir())
            .count()
    };
    load(&bench, std::slice::from_ref(&lower), |_| ()).await.unwrap();
    let claim = |config: &mut Value| config["rootfs"]["diff_ids"][1] = digest(&lower).to_string().into();
    assert!(load(&bench, &[layer(&[])], claim).await.is_err(), "to know a digest is not enough");
    bench.engine.retain_packages(&BTreeSet::new()).await.unwrap();
    assert_eq!(layers(), 3);
    bench.engine.stop(launch.instance, NO_GRACE).await.unwrap();
    bench.engine.retain_packages(&BTreeSet::new()).await.unwrap();
    assert_eq!(layers(), 0);
}

#[test(needs(SANDBOX))]
async fn a_hostile_image_changes_and_reads_nothing_outside() {
    use EntryType::{Fifo, Link, Regular, Symlink};
    let bench = Bench::sandbox().await;
    let outside = tempfile::tempdir().unwrap();
    let folder = outside.path().to_str().unwrap();
    let victim = &format!("{folder}/victim");
    fs::write(victim, "private").unwrap();
    // CVE-2025-47290, CVE-2021-32760: paths and links in layers.
    for entries in [
        &[("../victim", Regular, "x")][..],
        &[("a", Symlink, folder), ("a/victim", Regular, "x")],
        &[("a", Symlink, folder), ("b", Link, "a/victim")],
        &[("b", Link, victim)],
    ] {
        assert!(load(&bench, &[layer(entries)], |_| ()).await.is_err(), "{entries:?}");
    }
    // CVE-2019-16884, CVE-2022-23648: volumes.
    for volume in ["/proc", "/../../etc"] {
        assert!(
            load(&bench, &[], |config| config["config"]["Volumes"] = json!({ volume: {} })).await.is_err()
        );
    }
    // CVE-2021-30465, CVE-2023-27561, CVE-2024-45310: links in place of mount points.
    let links =
        layer(&["proc", "dev", "sys", "tmp", "run", "var", "data"].map(|path| (path, Symlink, folder)));
    let files = layer(&[
        ("a", Symlink, victim),
        ("a", Regular, "x"),
        ("etc/hosts", Symlink, victim),
        ("etc/passwd", Fifo, ""),
    ]);
    let as_root = |config: &mut Value| {
        (config["config"]["User"], config["config"]["Volumes"]) = (json!("0"), json!({ "/data/x": {} }))
    };
    let mut launch = load(&bench, &[links, files], as_root).await.unwrap();
    launch.secrets = [("victim".parse().unwrap(), SecretValue::new(*b"secret"))].into();
    let address = serve(&bench, &launch).await;
    assert_eq!(get(address, "/read/var/openfaas/secrets/victim").await, "secret");
    let status = get(address, "/status").await;
    assert!(
        status.contains("Uid:\t0") && status.contains("CapEff:\t00000000a80425fb"),
        "only over its own ids: {status}"
    );
    // CVE-2024-21626: the working folder.
    for path in (3..10).map(|fd| format!("/proc/self/fd/{fd}")).chain(["/proc/1/cwd".into()]) {
        std::sync::Arc::make_mut(&mut launch.spec).container.working_dir = Some(path);
        launch.instance.0 = crate::bench::random();
        assert!(bench.engine.launch(&launch).await.unwrap_err().reason().contains("working directory"));
    }
    assert_eq!(
        (fs::read_to_string(victim).unwrap().as_str(), fs::read_dir(folder).unwrap().count()),
        ("private", 1)
    );
}

#[test(needs(SANDBOX))]
async fn an_image_is_pulled_with_credentials_for_permitted_accounts() {
    let mut bench = Bench::sandbox().await;
    let image = Image { tag: "", architecture: native(), user: "", entrypoint: &["/program"] };
    let (config, layer) = image.parts(&fs::read(program::path()).unwrap()).unwrap();
    let registry = Registry::start("team/app", "1", config, layer).await;
    let name = format!("{}/team/app:1", registry.addr);
    assert!(bench.engine.pull(&wanted(&name, "root"), &|_| ()).await.is_err(), "it has no credentials");
    let file = bench.folder().join("auth.json");
    fs::write(&file, json!({ "auths": { registry.addr.to_string(): { "auth": LOGIN } } }).to_string())
        .unwrap();
    bench.engine =
        sandbox_engine(&bench.folder().join("own"), |settings| settings.images.admins_auth_file = Some(file))
            .await;
    let pinned = Some(bench.engine.pull(&wanted(&name, "root"), &|_| ()).await.unwrap());
    drop(registry);
    let find = async |account| {
        bench.engine.find_image(&muster_engine::WantedImage { pinned, ..wanted(&name, account) }).await
    };
    assert_eq!(find("root").await.unwrap(), pinned);
    assert!(matches!(find("alice").await, Err(EngineError::ImageNotAllowed { .. })));
    let launch = Launch {
        image: pinned.map(|it| it.id),
        ..bench.launch_of(Program::Image(name.clone()).into(), "serve")
    };
    serve(&bench, &launch).await;
    bench.engine.stop(launch.instance, NO_GRACE).await.unwrap();
    bench.engine.retain_images(&BTreeSet::new()).await.unwrap();
    assert!(matches!(find("root").await, Err(EngineError::NoSuchImage { .. })));
}

#[test(needs(SANDBOX))]
async fn instances_and_their_output_outlive_the_engine() {
    let mut bench = Bench::sandbox().await;
    let (running, address) = bench.serving("serve").await;
    let (exiting, exiting_at) = bench.serving("serve").await;
    let lines = async |bench: &Bench, count| {
        let read = async || {
            bench.engine.logs(&running.function, running.instance, LogRead::default()).await.unwrap()
        };
        until("all lines", async || (read().await.count().await == count).then_some(())).await;
    };
    lines(&bench, 1).await;
    bench.engine = sandbox_engine(&bench.folder().join("other"), |_| ()).await;
    get(address, "/say/meanwhile").await;
    let _no_answer = try_get(exiting_at, "/exit").await;

    bench.engine = sandbox_engine(&bench.folder().join("own"), |_| ()).await;
    assert_eq!(ended(&bench, &exiting).await.code, Some(7));
    assert_eq!(bench.state(running.instance).await, Some(RunState::Running { addr: address }));
    lines(&bench, 3).await;
    for launch in [&running, &exiting] {
        bench.engine.stop(launch.instance, NO_GRACE).await.unwrap();
    }
    assert_eq!(fs::read_dir(bench.folder().join("own/sandboxes-1")).unwrap().count(), 0);
}

#[test(needs(SANDBOX))]
async fn a_killed_spawner_is_replaced_and_its_sandboxes_stay() {
    let spawners = || -> Vec<i32> {
        let threads = fs::read_dir("/proc/self/task").unwrap().flatten();
        let children: String =
            threads.flat_map(|it| fs::read_to_string(it.path().join("children"))).collect();
        let is_spawner =
            |pid: &i32| fs::read(format!("/proc/{pid}/comm")).is_ok_and(|it| it == b"muster-spawner\n");
        children.split_whitespace().flat_map(str::parse::<i32>).filter(is_spawner).collect()
    };
    let bench = Bench::sandbox().await;
    let (_, earlier) = bench.serving("serve").await;
    let [first] = spawners()[..] else { panic!("{:?}", spawners()) };
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(first), nix::sys::signal::SIGKILL).unwrap();
    assert_eq!(shell(&bench, "readlink /proc/self/fd/0").await, "/dev/null\n");
    assert!(get(earlier, "/status").await.contains("Seccomp:\t2"));
    assert!(matches!(spawners()[..], [second] if second != first));
    bench.engine.retire().await;
    assert!(spawners().is_empty());
}
