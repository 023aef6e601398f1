//! `muster cluster backup`, and what it shares with `muster volume export`.

use std::fs;
use std::io::{Read, Write};
use std::process::Stdio;

use muster_testing::wait::holds_blocking;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

use crate::cli::fake::{FakeNode, Reply, THEN};
use crate::cli::{Run, finish, muster};

fn metadata() -> muster_client::archive::Metadata {
    muster_client::archive::Metadata {
        cluster: "c-00000000000000aa".into(),
        index: 812,
        term: 3,
        taken_at: THEN.into(),
        node: 1,
        version: "0.1.0".into(),
        counts: muster_client::archive::Counts { packages: 1, ..Default::default() },
    }
}

fn backup(content: &[u8]) -> Vec<u8> {
    let metadata = metadata();
    let mut bytes = Vec::new();
    let mut writer = muster_client::archive::Writer::new(&mut bytes, &metadata).expect("memory takes it");
    writer.write_all(content).expect("memory takes it");
    writer.finish().expect("memory takes it");
    bytes
}

fn packages() -> Value {
    json!([{"digest": format!("sha256:{}", "a".repeat(64)), "bytes": 5_000_000, "unpacked_bytes": 1, "stored_at": THEN,
        "functions": ["alpha"]}])
}

#[test]
fn only_a_complete_backup_is_renamed_to_the_target_file() {
    let good = backup(&vec![7; 600_000]);
    let mut changed = good.clone();
    changed[300_000] ^= 1;
    for (name, sent, want) in [
        ("whole", good.clone(), None),
        ("cut off", good[..good.len() - 50].to_vec(), Some("its end is missing")),
        ("changed", changed, Some("does not match its checksum")),
        ("no backup", b"{}".to_vec(), Some("not a Muster backup")),
    ] {
        let node = FakeNode::new(move |seen, _| match seen.target.as_str() {
            "/v1/packages" => Reply::json(200, &packages()),
            _ => Reply::raw(200, sent.clone()),
        });
        let dir = tempfile::tempdir().unwrap();
        // A leftover of an earlier attempt, readable by others.
        fs::write(dir.path().join("b.backup.partial"), "old").unwrap();
        let path = dir.path().join("b.backup");
        let ran = finish(muster(&node.url).args(["cluster", "backup"]).arg(&path));
        assert_eq!(node.seen()[0].line(), "GET /v1/cluster/backup", "{name}");
        assert!(!dir.path().join("b.backup.partial").exists(), "{name}: the partial file is left");
        let Some(want) = want else {
            use std::os::unix::fs::PermissionsExt as _;
            assert_eq!(ran.status, 0, "{}", ran.stderr);
            assert_eq!(fs::read(&path).unwrap(), good);
            assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
            let checked = finish(muster("not a url").args(["cluster", "backup", "--verify"]).arg(&path));
            assert!(checked.status == 0 && checked.stdout.contains("812 of term 3"), "{}", checked.stderr);
            assert!(
                ran.stderr.contains("not in the backup") && ran.stderr.contains("of alpha"),
                "{}",
                ran.stderr
            );
            continue;
        };
        assert!(ran.status == 1 && ran.stderr.contains(want), "{name}: {}", ran.stderr);
        assert!(!path.exists(), "{name}: an incomplete backup has the final name");
    }
}

fn volume(id: &str) -> Value {
    json!({"id": id, "function": "shop", "name": "data", "owner": "root", "detached": false,
        "state": "open", "size_mb": 1, "used_bytes": 0, "unsaved_ms": 0, "snapshot_due": false,
        "created_at": THEN, "snapshots": []})
}

#[test]
fn a_backup_or_export_into_a_pipe_that_closes_early_fails() {
    let id = "vol-00000000000000aa";
    // More than a pipe holds.
    let whole = backup(&vec![7; 4 << 20]);
    let sent = whole.clone();
    let node = FakeNode::new(move |seen, _| {
        if seen.target == format!("/v1/volumes/{id}") {
            Reply::json(200, &volume(id))
        } else {
            Reply::raw(200, sent.clone())
        }
    });
    for arguments in [&["cluster", "backup", "-"][..], &["volume", "export", "--snapshot", "1", id, "-"]] {
        let mut child =
            muster(&node.url).args(arguments).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        child.stdout.take().unwrap().read_exact(&mut [0; 1]).unwrap();
        let ran = Run::from(child.wait_with_output().unwrap());
        assert!(ran.status == 1 && ran.stderr.contains("the whole archive"), "{arguments:?}: {}", ran.stderr);
        let output = muster(&node.url).args(arguments).output().unwrap();
        assert!(output.status.success() && output.stdout == whole, "{arguments:?}");
    }
}

#[test]
fn an_interrupted_backup_or_export_leaves_only_the_old_file() {
    let id = "vol-00000000000000aa";
    let volume = volume(id);
    let volume_path = format!("/v1/volumes/{id}");
    let stalling = FakeNode::stalling(&volume_path, &volume);
    let healthy = FakeNode::new(move |seen, _| {
        if seen.target == volume_path {
            Reply::json(200, &volume)
        } else {
            Reply::raw(200, backup(b"content"))
        }
    });
    for arguments in [&["cluster", "backup"][..], &["volume", "export", "--snapshot", "1", id]] {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("out");
        fs::write(&file, "old").unwrap();
        for signal in [Signal::SIGINT, Signal::SIGTERM] {
            let child =
                muster(&stalling.url).args(arguments).arg(&file).stderr(Stdio::piped()).spawn().unwrap();
            holds_blocking(|| dir.path().join("out.partial").exists());
            kill(Pid::from_raw(child.id().try_into().unwrap()), signal).unwrap();
            let ran = Run::from(child.wait_with_output().unwrap());
            assert!(ran.status == 1 && ran.stderr.contains("interrupted"), "{signal}: {}", ran.stderr);
            assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1, "{arguments:?}, {signal}");
            assert_eq!(fs::read(&file).unwrap(), b"old");
        }
        let ran = finish(muster(&healthy.url).args(arguments).arg(&file));
        assert_eq!(ran.status, 0, "{arguments:?}: {}", ran.stderr);
        assert_eq!(fs::read(&file).unwrap(), backup(b"content"));
    }
}

#[test]
fn a_backup_follows_a_link_and_replaces_only_a_regular_file() {
    let node = FakeNode::new(move |_, _| Reply::raw(200, backup(b"content")));
    let dir = tempfile::tempdir().unwrap();
    let [file, link, socket] = ["file", "link", "socket"].map(|name| dir.path().join(name));
    std::os::unix::fs::symlink(&file, &link).unwrap();
    std::os::unix::net::UnixListener::bind(&socket).unwrap();

    // The link leads nowhere yet.
    for target in [&link, &socket] {
        let refused = finish(muster(&node.url).args(["cluster", "backup"]).arg(target));
        assert!(refused.status == 1 && refused.stderr.contains("not a regular file"), "{}", refused.stderr);
        assert!(!target.is_file());
    }
    for target in [&link, &file] {
        fs::write(&file, "old").unwrap();
        let ran = finish(muster(&node.url).args(["cluster", "backup"]).arg(target));
        assert_eq!(ran.status, 0, "{}", ran.stderr);
        assert_eq!(fs::read(&file).unwrap(), backup(b"content"));
        assert!(link.is_symlink());
    }
}

#[test]
fn backups_go_to_stdout_or_to_a_default_name() {
    let node = FakeNode::new(move |_, _| Reply::raw(200, backup(b"content")));
    let output = muster(&node.url).args(["cluster", "backup", "-"]).output().unwrap();
    assert!(output.status.success() && output.stdout == backup(b"content"));
    let dir = tempfile::tempdir().unwrap();
    let ran = finish(muster(&node.url).current_dir(dir.path()).args([
        "--consistency",
        "local",
        "cluster",
        "backup",
    ]));
    assert_eq!(ran.status, 0, "{}", ran.stderr);
    assert!(dir.path().join("muster-c-00000000000000aa-812.backup").exists(), "{}", ran.stderr);
    assert!(
        node.lines().contains(&"GET /v1/cluster/backup?consistency=local".to_owned()),
        "{:?}",
        node.lines()
    );
    let bad = dir.path().join("bad");
    fs::write(&bad, &backup(b"content")[..80]).unwrap();
    let checked = finish(muster("not a url").args(["cluster", "backup", "--verify"]).arg(&bad));
    assert!(checked.status == 1 && checked.stderr.contains("cut off after 80 bytes"), "{}", checked.stderr);
}

#[test]
fn a_restore_does_not_choose_between_the_backups_of_two_clusters() {
    let node = FakeNode::new(|_, _| Reply::raw(404, ""));
    let dir = tempfile::tempdir().unwrap();
    let names = ["muster-c-aa-812.backup", "muster-c-bb-3.backup"];
    for name in names {
        fs::write(dir.path().join(name), backup(b"content")).unwrap();
    }
    let restore = || finish(muster(&node.url).args(["restore", "--app", "shop"]).arg(dir.path()));
    let refused = restore();
    assert!(refused.status == 1 && refused.stderr.contains("several clusters"), "{}", refused.stderr);
    assert!(names.iter().all(|name| refused.stderr.contains(name)), "{}", refused.stderr);
    assert!(node.lines().iter().all(|line| line.starts_with("GET ")), "{:?}", node.lines());
    let checked = finish(muster("not a url").args(["cluster", "backup", "--verify"]).arg(dir.path()));
    assert!(checked.status == 0 && checked.stderr.contains("of another cluster"), "{}", checked.stderr);

    fs::remove_file(dir.path().join(names[1])).unwrap();
    let sent = restore();
    assert!(sent.stderr.contains("cannot restore `shop` from"), "{}", sent.stderr);
}
