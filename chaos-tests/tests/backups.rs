//! A backup holds everything that was acknowledged, says so if it does not, and can be restored by root for another user.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{MetadataExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use anyhow::ensure;
use http::{HeaderName, HeaderValue, Method};
use muster_api::{CallState, CreateToken, InvocationStatus, UsageDurability};
use muster_chaos::cluster::{programs, send};
use muster_chaos::{Cluster, Settings, functions};
use muster_client::archive::{self, Part, Writer};
use muster_client::{Client, Request, UsageQuery};
use muster_testing::wait::until;
use muster_testing::{Need, ROOT};
use serde_json::Value;
use sha2::{Digest, Sha256};

const NOBODY: u32 = 65534;

#[test]
async fn everything_that_was_acknowledged_is_restored() {
    let mut cluster = Cluster::start(Settings::shipped().patient()).await.unwrap();
    let client = cluster.client_at(1);
    deploy_echo(&cluster).await;
    let once = || {
        let key = HeaderName::from_static("idempotency-key");
        Request::post("once".repeat(2_000)).header(key, HeaderValue::from_static("k"))
    };
    let first = client.invoke("echo", once()).await.unwrap().body.bytes().await.unwrap();
    let done = "done".repeat(20_000);
    let dead = "dead".repeat(20_000);
    let succeeded = client.invoke_async("echo", Request::post(done.clone())).await.unwrap();
    let dead_letter =
        client.invoke_async("echo", Request::post(dead.clone()).path("?status=404")).await.unwrap();
    reaches(&client, &succeeded, CallState::Succeeded).await;
    reaches(&client, &dead_letter, CallState::Dead).await;
    let blocker = block_queue(&client).await;
    let mut waiting = Vec::new();
    for body in ["a".repeat(10), "b".repeat(3_000), "c".repeat(1 << 20)] {
        waiting.push((client.invoke_async("echo", Request::post(body.clone())).await.unwrap(), body));
    }
    let unused = upload(&cluster, "no function uses this yet").await;

    // Node 2 writes the backup, although all its copies are damaged or gone.
    let has_all = || async {
        ensure!(names(&stored(&cluster, 2)) == names(&stored(&cluster, 1)), "node 2 lacks files");
        Ok(())
    };
    until("node 2 has all files", has_all).await.unwrap();
    for (number, file) in stored(&cluster, 2).iter().enumerate() {
        if number % 2 == 0 || file.ends_with(&unused) {
            fs::write(file, "damaged").unwrap()
        } else {
            fs::remove_file(file).unwrap()
        }
    }
    let mut metered = functions::faulty("echo");
    metered.usage_durability = UsageDurability::Interval;
    client.put_function("metered", &metered).await.unwrap();
    cluster.await_applied().await.unwrap();
    for n in [1, 2, 3] {
        assert_eq!(cluster.invoke(n, cluster.root_key(), "metered", "").await.unwrap().status, 200);
    }
    let file = cluster.dir().join("all.backup");
    let backup = cluster.client_at(2).backup(true).await.unwrap().bytes().await.unwrap();
    let index = archive::read(&backup[..], |_| ()).unwrap().metadata.index;
    let end_of_span = format!(" index={index}}}");
    let sent = ["backup{id=", end_of_span.as_str(), "a backup was sent", "missing_files=0"];
    cluster.await_log_line(2, &sent).await.unwrap();
    fs::write(&file, backup).unwrap();
    succeeds(&mut verify_with_cli(&file));
    succeeds(&mut verify_with_node(&file));

    lose_everything(&cluster);
    let report = succeeds(&mut restore(&cluster, &file));
    assert!(!report.contains("does not contain") && !report.contains("decrypted"), "{report}");
    start_restored(&cluster).await;
    let query = UsageQuery { function: Some("metered".into()), ..UsageQuery::default() };
    assert_eq!(client.usage(&query).await.unwrap().iter().map(|row| row.invocations).sum::<u64>(), 3);
    assert_eq!(client.invoke("echo", once()).await.unwrap().body.bytes().await.unwrap(), first);
    assert!(echoed(&client, &succeeded).await == done);
    assert!(client.invocation_request(&dead_letter).await.unwrap().body.bytes().await.unwrap() == dead);
    assert!(stored(&cluster, 1).iter().any(|file| file.ends_with(&unused)));

    let restored = names(&stored(&cluster, 1));
    let joined =
        cluster.admit(&client.create_join_token(&CreateToken::default()).await.unwrap()).await.unwrap();
    let has_all = || async {
        ensure!(names(&stored(&cluster, joined)).is_superset(&restored), "node {joined} lacks files");
        Ok(())
    };
    until("a new node has the restored files", has_all).await.unwrap();
    client.cancel(&blocker).await.unwrap();
    for (id, body) in waiting {
        reaches(&client, &id, CallState::Succeeded).await;
        assert!(echoed(&client, &id).await == body, "the request of {} bytes differs", body.len());
    }
}

#[test]
async fn an_incomplete_backup_fails_its_checks_and_restores_the_rest() {
    let cluster = Cluster::start(Settings::shipped().patient().nodes(1)).await.unwrap();
    let client = cluster.client();
    deploy_echo(&cluster).await;
    client.set_secret("token", "value").await.unwrap();
    let without_result = client.invoke_async("echo", Request::post("r".repeat(5_000))).await.unwrap();
    reaches(&client, &without_result, CallState::Succeeded).await;
    let blocker = block_queue(&client).await;
    let without_request = client.invoke_async("echo", Request::post("q".repeat(5_000))).await.unwrap();
    let package = upload(&cluster, "lost").await;
    let old_disk = cluster.dir().join("old-disk");
    for file in stored(&cluster, 1) {
        let moved = old_disk.join(file.strip_prefix(data(&cluster, 1)).unwrap());
        fs::create_dir_all(moved.parent().unwrap()).unwrap();
        fs::rename(file, moved).unwrap();
    }
    let whole = client.invoke_async("echo", Request::post("w".repeat(5_000))).await.unwrap();

    let download = async { client.backup(true).await?.bytes().await };
    assert!(download.await.is_err(), "a client that does not read the inventory gets no backup");
    let aborted = cluster.await_log_line(1, &["backup{id=", "a backup was aborted"]).await.unwrap();
    let span = aborted.split(' ').find(|word| word.starts_with("backup{id=")).unwrap();
    cluster.await_log_line(1, &[span, "a package is missing in a backup"]).await.unwrap();
    let wanted = cluster.dir().join("b.backup");
    let file = cluster.dir().join("b.backup.incomplete");
    let report = fails(muster(&cluster).args(["cluster", "backup"]).arg(&wanted));
    assert!(report.contains("1 of the packages and 3 of the files") && !wanted.exists(), "{report}");
    assert!(fails(&mut verify_with_cli(&file)).contains("is incomplete"));
    let lines = [
        format!("invocation {without_request} of echo (unfinished): request\n"),
        format!("invocation {without_result} of echo (ended): request and result\n"),
        format!("no function: sha256:{}", package.trim_end_matches(".package")),
    ];
    let is_exact = |report: &str| lines.iter().all(|line| report.contains(line)) && !report.contains(&whole);
    let report = fails(&mut verify_with_node(&file));
    assert!(is_exact(&report), "{report}");

    let of_old_release = only_state(&file);
    for mut check in [verify_with_cli(&of_old_release), verify_with_node(&of_old_release)] {
        let report = fails(&mut check);
        assert!(report.contains(&whole), "{report}");
    }
    succeeds(verify_with_node(&file).arg("--packages").arg(&old_disk));
    fs::write(old_disk.join("packages").join(&package), "other").unwrap();
    lose_everything(&cluster);
    let report = fails(restore(&cluster, &file).arg("--packages").arg(&old_disk));
    assert!(report.contains("is damaged") && !data(&cluster, 1).exists(), "{report}");

    fs::write(
        cluster.dir().join("peer.secret"),
        "another secret of a new machine ".repeat(2).replace(' ', "-"),
    )
    .unwrap();
    let _may_not_exist = fs::remove_file(cluster.dir().join("secrets.key"));
    let report = succeeds(&mut restore(&cluster, &file));
    assert!(
        is_exact(&report) && report.contains("secret token of root") && report.contains("secrets.key"),
        "{report}"
    );
    start_restored(&cluster).await;
    let problem = reaches(&client, &without_request, CallState::Dead).await.problem.unwrap();
    assert!(problem.contains("missing from the backup"), "{problem}");
    let refused = client.invocation_result(&without_result).await.unwrap_err().to_string();
    assert!(refused.contains("missing from the backup"), "{refused}");
    client.cancel(&blocker).await.unwrap();
    reaches(&client, &whole, CallState::Succeeded).await;
    succeeds(muster(&cluster).args(["cluster", "backup"]).arg(&wanted));
}

#[test]
async fn the_last_node_writes_a_backup_and_shows_logs_after_its_lease_has_ended() {
    let cluster = Cluster::start(Settings::shipped()).await.unwrap();
    deploy_echo(&cluster).await;
    cluster.others(1).into_iter().for_each(|n| cluster.kill(n).unwrap());
    let has_no_lease = || async {
        let problem = cluster.invoke(1, cluster.root_key(), "echo", "").await?.problem;
        ensure!(
            problem.as_ref().is_some_and(|why| why.detail.contains("cannot check permissions")),
            "{problem:?}"
        );
        Ok(())
    };
    until("the lease has ended", has_no_lease).await.unwrap();
    let dir = cluster.dir().join("backups");
    fs::create_dir(&dir).unwrap();
    for options in [&[][..], &["--no-packages"]] {
        let backup = ["cluster", "backup", "--consistency", "local", "--keep", "1"];
        succeeds(muster(&cluster).args(backup).arg(&dir).args(options));
    }
    assert_eq!(entries(&dir).len(), 2, "a backup without packages displaces no full one");
    for file in entries(&dir) {
        assert!(succeeds(&mut verify_with_node(&file)).contains("1 functions"));
    }
    succeeds(muster(&cluster).args(["logs", "echo", "--consistency", "local"]));
}

#[test]
#[ignore = "left to .ci/full: restarts the whole cluster several times"]
async fn a_damaged_package_never_runs_and_is_repaired_by_an_upload() {
    let cluster = Cluster::start(Settings::shipped()).await.unwrap();
    let dir = cluster.dir();
    let package = cluster.dir().join("price.tar");
    fs::write(dir.join("run.sh"), "echo price=100").unwrap();
    let settings = "name = 'price'\ncommand = ['sh', 'run.sh']\nprotocol = 'stdio'\nscaling = { min = 3 }\n";
    fs::write(dir.join("price.toml"), settings).unwrap();
    succeeds(Command::new("tar").arg("-cf").arg(&package).arg("-C").arg(dir).arg("run.sh"));
    let deploy = || {
        succeeds(muster(&cluster).arg("deploy").arg(dir.join("price.toml")).arg("--package").arg(&package))
    };
    let intact = fs::read(&package).unwrap();
    let all_are_intact = || async {
        for n in cluster.numbers() {
            let files = stored(&cluster, n);
            ensure!(files.len() == 1 && fs::read(&files[0])? == intact, "node {n} has {files:?}");
        }
        Ok(())
    };
    deploy();
    until("all nodes have the package", all_are_intact).await.unwrap();

    let damaged = String::from_utf8(intact.clone()).unwrap().replace("price=100", "price=900");
    for (nodes, needs_upload) in [(vec![1], false), (cluster.numbers(), true)] {
        cluster.kill_all().unwrap();
        nodes.iter().for_each(|n| fs::write(&stored(&cluster, *n)[0], &damaged).unwrap());
        cluster.start_all().await.unwrap();
        if needs_upload {
            assert!(!deploy().contains("already has"));
        }
        until("all copies are repaired", all_are_intact).await.unwrap();
        for n in cluster.numbers() {
            let served = || async {
                let answer = cluster.invoke(n, cluster.root_key(), "price", "").await?;
                ensure!(answer.status == 200, "{answer:?}");
                Ok(answer.body)
            };
            assert_eq!(until("the function serves", served).await.unwrap(), "price=100\n");
        }
    }
}

#[test(needs(ROOT))]
async fn commands_of_root_leave_the_files_to_the_user_of_the_node() {
    let cluster = Cluster::start(Settings::shipped().patient()).await.unwrap();
    upload(&cluster, "code").await;
    let file = cluster.dir().join("b.backup");
    succeeds(muster(&cluster).args(["cluster", "backup"]).arg(&file));
    cluster.kill_all().unwrap();
    let of_root = |dir: &Path| -> Vec<PathBuf> {
        tree(dir).into_iter().filter(|path| fs::symlink_metadata(path).unwrap().uid() != NOBODY).collect()
    };

    let survivor = data(&cluster, 1);
    tree(&survivor).iter().for_each(|path| chown(path, Some(NOBODY), Some(NOBODY)).unwrap());
    let link = survivor.join("link");
    symlink(&file, &link).unwrap();
    let mut recover = program("muster-node");
    recover.args(["recover", "--config"]).arg(cluster.config_file(1));
    assert!(fails(&mut recover).contains("Nothing was changed"));
    assert_eq!(of_root(&survivor), std::slice::from_ref(&link));
    succeeds(recover.arg("--accept-data-loss"));
    assert_eq!((of_root(&survivor), fs::metadata(&file).unwrap().uid()), (vec![link], 0));

    // As `muster-node install` leaves a host, on which root then copies the key for secrets and perhaps creates `data_dir`.
    for (name, data_dir, exists) in [("a", "data", false), ("b", "data", true), ("c", "new/data", false)] {
        let home = cluster.dir().join(name);
        fs::create_dir_all(if exists { home.join(data_dir) } else { home.clone() }).unwrap();
        chown(&home, Some(NOBODY), Some(NOBODY)).unwrap();
        fs::copy(cluster.dir().join("secrets.key"), home.join("secrets.key")).unwrap();
        let config = cluster.dir().join(format!("{name}.toml"));
        let text = format!(
            "node_id = 1\ndata_dir = \"{name}/{data_dir}\"\nsecrets.key_file = \"{name}/secrets.key\"\n\
             http.listen = \"127.0.0.1:1\"\npeer.listen = \"127.0.0.1:2\"\npeer.secret_file = \"peer.secret\"\n"
        );
        fs::write(&config, text).unwrap();
        succeeds(
            program("muster-node").args(["restore", "--archive"]).arg(&file).arg("--config").arg(config),
        );
        assert_eq!(of_root(&home), [] as [PathBuf; 0]);
    }
}

/// Installs a node below `root`, and returns the backup service with its drop-in.
fn install_backup_service(root: &Path, port: &str) -> String {
    let install = [
        "install",
        "--address",
        "127.0.0.1",
        "--engine=process",
        "--plain-http",
        "--http-port",
        port,
        "--root",
    ];
    succeeds(program("muster-node").args(install).arg(root));
    let units = root.join("etc/systemd/system");
    ["muster-backup.service", "muster-backup.service.d/node.conf"]
        .map(|name| fs::read_to_string(units.join(name)).unwrap())
        .concat()
}

#[test]
async fn the_installed_service_writes_backups_and_keeps_the_newest() {
    let cluster = Cluster::start(Settings::shipped().patient().nodes(1)).await.unwrap();
    let root = cluster.dir().join("host");
    let port = cluster.address(1).rsplit_once(':').unwrap().1;
    let unit = install_backup_service(&root, port);

    // The values of a setting, with their paths below `root`.
    let values = |setting: &'static str| {
        let below_root = |word: &str| {
            if word.starts_with('/') {
                format!("{}{word}", root.display())
            } else {
                word.replace("=/", &format!("={}/", root.display()))
            }
        };
        unit.lines()
            .filter_map(move |line| line.strip_prefix(setting))
            .flat_map(str::split_whitespace)
            .map(below_root)
            .collect::<Vec<_>>()
    };
    let variables = values("Environment=");
    let variables: BTreeMap<&str, &str> = variables.iter().filter_map(|pair| pair.split_once('=')).collect();
    let expand = |word: &String| {
        word.strip_prefix("${").map_or(word.as_str(), |name| variables[name.trim_end_matches('}')]).to_owned()
    };
    let words: Vec<String> = values("ExecStart=").iter().map(expand).collect();
    let mut service = Command::new(&words[0]);
    service.args(&words[1..]).env_clear().envs(&variables);
    let dir = root.join("var/lib").join(&values("StateDirectory=")[0]);
    fs::create_dir(&dir).unwrap();

    assert!(fails(&mut service).contains("backup.key"));
    let create = ["accounts", "create", "backup", "--role", "operator", "--key-file"];
    succeeds(muster(&cluster).args(create).arg(root.join("etc/muster/backup.key")));
    let keep: usize = variables["MUSTER_BACKUP_KEEP"].parse().unwrap();
    let mut written = Vec::new();
    for _ in 0..=keep {
        succeeds(&mut service);
        let new: Vec<PathBuf> = entries(&dir).into_iter().filter(|file| !written.contains(file)).collect();
        written.extend(new);
    }
    assert_eq!(entries(&dir), written[1..].iter().cloned().collect());
    succeeds(&mut verify_with_node(&written[keep]));
}

#[test(needs(Need::program("systemd-analyze")))]
fn systemd_accepts_the_backup_units() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().join("host");
    let unit = install_backup_service(&root, "8080");
    // The paths in the unit must exist on this host.
    let copies = dir.path().join("units");
    fs::create_dir(&copies).unwrap();
    fs::write(
        copies.join("muster-backup.service"),
        unit.replace("ExecStart=", &format!("ExecStart={}", root.display())),
    )
    .unwrap();
    fs::copy(root.join("etc/systemd/system/muster-backup.timer"), copies.join("muster-backup.timer"))
        .unwrap();
    let checked = Command::new("systemd-analyze").arg("verify").args(entries(&copies)).output().unwrap();
    assert!(checked.status.success() && !text(&checked).contains("muster-backup"), "{}", text(&checked));
}

/// A function that runs one async invocation at a time.
async fn deploy_echo(cluster: &Cluster) {
    let mut spec = functions::faulty("echo");
    spec.concurrency = 8;
    spec.timeout_ms = 600_000;
    spec.background.concurrency = Some(1);
    cluster.client().put_function("echo", &spec).await.unwrap();
    cluster.await_applied().await.unwrap();
}

/// Starts an invocation behind which the others wait until it is cancelled.
async fn block_queue(client: &Client) -> String {
    let id = client.invoke_async("echo", Request::get().path("?work_ms=600000")).await.unwrap();
    reaches(client, &id, CallState::Running).await;
    id
}

async fn reaches(client: &Client, id: &str, state: CallState) -> InvocationStatus {
    let reached = || async {
        let found = client.invocation(id).await?;
        ensure!(found.state == state, "{found:?}");
        Ok(found)
    };
    until("the invocation has its state", reached).await.unwrap()
}

/// The body that the function saw, from its result.
async fn echoed(client: &Client, id: &str) -> String {
    let result = client.invocation_result(id).await.unwrap().body.bytes().await.unwrap();
    serde_json::from_slice::<Value>(&result).unwrap()["body"].as_str().unwrap().to_owned()
}

/// Uploads a package, and returns the name of its file.
async fn upload(cluster: &Cluster, content: &'static str) -> String {
    let digest: String = Sha256::digest(content).iter().map(|byte| format!("{byte:02x}")).collect();
    let request =
        cluster.request(1, Method::PUT, &format!("/v1/packages/sha256:{digest}"), Some(cluster.root_key()));
    assert_eq!(send(request.body(content)).await.unwrap().status, 201);
    format!("{digest}.package")
}

/// A copy of a backup without its files and its inventory, as release d51ae4f writes it.
fn only_state(file: &Path) -> PathBuf {
    let mut state = Vec::new();
    let keep = |part: Part<'_>| {
        if let Part::State(bytes) = part {
            state.extend_from_slice(bytes);
        }
    };
    let summary = archive::read(File::open(file).unwrap(), keep).unwrap();
    let copy = file.with_extension("old");
    let mut writer = Writer::new(File::create(&copy).unwrap(), &summary.metadata).unwrap();
    writer.write_all(&state).unwrap();
    writer.finish().unwrap();
    copy
}

fn lose_everything(cluster: &Cluster) {
    cluster.kill_all().unwrap();
    cluster.numbers().into_iter().for_each(|n| cluster.set_data_aside(n).unwrap());
}

async fn start_restored(cluster: &Cluster) {
    cluster.begin(1).unwrap();
    cluster.await_ready(1).await.unwrap();
}

fn data(cluster: &Cluster, n: u64) -> PathBuf {
    cluster.dir().join(format!("node{n}"))
}

/// The packages and bodies on a node.
fn stored(cluster: &Cluster, n: u64) -> Vec<PathBuf> {
    let all = ["packages", "calls"].into_iter().flat_map(|dir| entries(&data(cluster, n).join(dir)));
    all.filter(|file| file.extension().is_some_and(|extension| extension == "package")).collect()
}

fn names(files: &[PathBuf]) -> BTreeSet<String> {
    files.iter().map(|file| file.file_name().unwrap().to_str().unwrap().to_owned()).collect()
}

fn entries(dir: &Path) -> BTreeSet<PathBuf> {
    fs::read_dir(dir).into_iter().flatten().map(|entry| entry.unwrap().path()).collect()
}

/// A path and everything below it.
fn tree(path: &Path) -> Vec<PathBuf> {
    entries(path).iter().flat_map(|entry| tree(entry)).chain([path.to_owned()]).collect()
}

fn program(name: &str) -> Command {
    Command::new(programs::built().join(name))
}

fn muster(cluster: &Cluster) -> Command {
    let mut command = program("muster");
    command.env("MUSTER_URL", cluster.url(1)).env("MUSTER_KEY", cluster.root_key());
    command
}

fn verify_with_cli(file: &Path) -> Command {
    let mut command = program("muster");
    command.args(["cluster", "backup", "--verify"]).arg(file);
    command
}

fn verify_with_node(file: &Path) -> Command {
    let mut command = program("muster-node");
    command.args(["verify", "--archive"]).arg(file);
    command
}

fn restore(cluster: &Cluster, file: &Path) -> Command {
    let mut command = program("muster-node");
    command.args(["restore", "--archive"]).arg(file).arg("--config").arg(cluster.config_file(1));
    command
}

#[track_caller]
fn succeeds(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", text(&output));
    text(&output)
}

#[track_caller]
fn fails(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(!output.status.success(), "{}", text(&output));
    text(&output)
}

fn text(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}
