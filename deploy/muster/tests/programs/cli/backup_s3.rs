//! `muster cluster backup` with a fake S3 server, which fails on request.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use muster_client::archive::{Counts, GapKind, Inventory, Metadata, Package, VolumeGap, Writer};
use parking_lot::Mutex;
use reqwest::Url;
use serde_json::json;

use crate::cli::fake::{ClosedPort, FakeNode, RecordedRequest, Reply, THEN};
use crate::cli::{Run, finish, muster};

const SECRET: &str = "hunter2";
const TOKEN: &str = "session-token";
/// Three parts.
const LARGE: usize = 17 << 20;

#[derive(Clone, Copy, PartialEq)]
enum Flaw {
    None,
    UnsavedVolume,
    WrongDigest,
}

fn backup(index: u64, bytes: usize, flaw: Flaw) -> Vec<u8> {
    let metadata = Metadata {
        cluster: "c-aa".into(),
        index,
        term: 3,
        taken_at: THEN.into(),
        node: 1,
        version: "1.1.0".into(),
        counts: Counts::default(),
    };
    let inventory =
        Inventory { packages: u64::from(flaw != Flaw::None), package_bytes: Some(0), ..Inventory::default() };
    let mut archive = Vec::new();
    let mut writer = Writer::with_inventory(&mut archive, &metadata, Some(inventory)).unwrap();
    writer.write_all(&vec![7; bytes]).unwrap();
    match flaw {
        Flaw::None => {}
        Flaw::UnsavedVolume => {
            let gap =
                VolumeGap::new("vol-1".into(), "shop/data".into(), GapKind::Unsaved, "is behind".into());
            writer.add_volume_gaps(&[gap]).unwrap();
        }
        Flaw::WrongDigest => {
            writer
                .begin_package(&Package { digest: format!("sha256:{}", "0".repeat(64)), bytes: 1 })
                .unwrap();
            writer.write_all(b"x").unwrap();
        }
    }
    writer.finish().unwrap();
    archive
}

#[derive(Default)]
struct Bucket {
    objects: BTreeMap<String, Vec<u8>>,
    /// The parts of the unfinished uploads, by key.
    uploads: BTreeMap<String, BTreeMap<usize, Vec<u8>>>,
}

impl Bucket {
    fn respond(&mut self, request: &RecordedRequest) -> Reply {
        // Like S3, this takes a `+` in the path for a space.
        let pairs = request.target.strip_prefix("/b/").unwrap().replacen('?', "&", 1);
        let url = Url::parse(&format!("http://s3.test/?key={pairs}")).unwrap();
        let query: BTreeMap<String, String> = url.query_pairs().into_owned().collect();
        assert_eq!(query["X-Amz-Security-Token"], TOKEN);
        let key = query["key"].clone();
        match (request.method.as_str(), query.contains_key("uploadId")) {
            ("GET", _) if key.is_empty() => self.list(&query["prefix"], query.get("continuation-token")),
            ("GET", _) => match self.objects.get(&key) {
                Some(object) => Reply::raw(200, object.clone()),
                None => error(404, "NoSuchKey"),
            },
            ("POST", false) => {
                self.uploads.insert(key, BTreeMap::new());
                Reply::raw(
                    200,
                    "<InitiateMultipartUploadResult><UploadId>a+b</UploadId></InitiateMultipartUploadResult>",
                )
            }
            ("PUT", true) => {
                let parts = self.uploads.get_mut(&key).unwrap();
                parts.insert(query["partNumber"].parse().unwrap(), request.body.to_vec());
                Reply::raw(200, "").with("etag", "\"part\"")
            }
            ("PUT", false) => {
                self.objects.insert(key, request.body.to_vec());
                Reply::raw(200, "")
            }
            ("POST", true) => {
                let parts: Vec<Vec<u8>> = self.uploads.remove(&key).unwrap().into_values().collect();
                assert_eq!(String::from_utf8_lossy(&request.body).matches("<Part>").count(), parts.len());
                // Like R2, this accepts only equal parts.
                assert!(parts.iter().rev().skip(1).all(|part| part.len() == parts[0].len()));
                self.objects.insert(key, parts.concat());
                Reply::raw(200, "<CompleteMultipartUploadResult/>")
            }
            ("DELETE", true) => {
                self.uploads.remove(&key);
                Reply::raw(204, "")
            }
            ("DELETE", false) => {
                self.objects.remove(&key);
                Reply::raw(204, "")
            }
            _ => error(400, "NotImplemented"),
        }
    }

    /// Each page has one object.
    fn list(&self, prefix: &str, after: Option<&String>) -> Reply {
        let mut rest = self.objects.iter().filter(|(key, _)| key.starts_with(prefix) && Some(*key) > after);
        let page = rest.next().map(|(key, object)| {
            format!(
                "<Contents><Key>{key}</Key><Size>{}</Size><LastModified>{THEN}</LastModified></Contents>\
                 <IsTruncated>true</IsTruncated><NextContinuationToken>{key}</NextContinuationToken>",
                object.len()
            )
        });
        Reply::raw(200, format!("<ListBucketResult>{}</ListBucketResult>", page.unwrap_or_default()))
    }
}

fn error(status: u16, code: &str) -> Reply {
    Reply::raw(status, format!("<?xml version=\"1.0\"?>\n <Error><Code>{code}</Code></Error>"))
}

struct Store {
    bucket: Arc<Mutex<Bucket>>,
    server: FakeNode,
}

impl Store {
    /// `fault` may respond in the bucket's place.
    fn new(fault: impl Fn(&RecordedRequest) -> Option<Reply> + Send + Sync + 'static) -> Store {
        let bucket = Arc::new(Mutex::new(Bucket::default()));
        let own = Arc::clone(&bucket);
        let server =
            FakeNode::new(move |request, _| fault(request).unwrap_or_else(|| own.lock().respond(request)));
        Store { bucket, server }
    }

    /// Runs `muster cluster backup` with a node that sends `sent`. No upload may be left.
    fn run(&self, sent: &[u8], arguments: &[&str]) -> Run {
        let sent = sent.to_vec();
        let node = FakeNode::new(move |request, _| match request.target.as_str() {
            "/v1/cluster/backup" => Reply::raw(200, sent.clone()),
            _ => Reply::json(200, &json!([])),
        });
        let ran = finish(command(&node.url, &self.server.url).args(arguments));
        assert!(self.bucket.lock().uploads.is_empty(), "{}", ran.stderr);
        assert!(
            [SECRET, TOKEN, "X-Amz-Signature"].iter().all(|it| !ran.stderr.contains(it)),
            "{}",
            ran.stderr
        );
        ran
    }

    fn put(&self, key: &str, object: &[u8]) {
        self.bucket.lock().objects.insert(key.to_owned(), object.to_vec());
    }

    fn has(&self, key: &str, object: &[u8]) -> bool {
        self.bucket.lock().objects.get(key).is_some_and(|found| found == object)
    }

    fn keys(&self) -> Vec<String> {
        self.bucket.lock().objects.keys().cloned().collect()
    }
}

fn command(node: &str, endpoint: &str) -> Command {
    let mut command = muster(node);
    command.args(["cluster", "backup"]).env_remove("AWS_CA_BUNDLE").envs([
        ("AWS_ENDPOINT_URL_S3", endpoint),
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", SECRET),
        ("AWS_SESSION_TOKEN", TOKEN),
        ("AWS_REGION", "us-east-1"),
    ]);
    command
}

fn is_completion(request: &RecordedRequest) -> bool {
    request.method == "POST" && request.target.contains("uploadId=")
}

#[test]
fn a_backup_survives_passing_failures_and_displaces_only_its_own_kind() {
    let part_has_failed = AtomicBool::new(false);
    let completion_has_failed = AtomicBool::new(false);
    let store = Store::new(move |request| {
        if request.target.contains("partNumber=2") && !part_has_failed.swap(true, Ordering::Relaxed) {
            return Some(error(503, "SlowDown"));
        }
        let fails = is_completion(request) && !completion_has_failed.swap(true, Ordering::Relaxed);
        fails.then(|| error(200, "InternalError"))
    });
    let names =
        ["c-aa-1.node-2.backup", "c-aa-10.backup", "c-aa-11.backup", "c-aa-9.backup", "c-bb-1.backup"];
    let keys = names.map(|name| format!("a b+c/muster-{name}"));
    keys.iter().filter(|key| **key != keys[2]).for_each(|key| store.put(key, b"old"));
    let sent = backup(11, LARGE, Flaw::None);
    let ran = store.run(&sent, &["s3://b/a b+c/", "--keep", "2"]);
    assert_eq!(ran.status, 0, "{}", ran.stderr);
    assert!(store.has(&keys[2], &sent));
    assert_eq!(store.keys(), [0, 1, 2, 4].map(|place| keys[place].clone()));

    store.bucket.lock().objects.remove(&keys[4]);
    let verified = store.run(b"", &["--verify", "s3://b/a b+c/"]);
    assert!(verified.status == 0 && verified.stdout.contains("11 of term 3"), "{}", verified.stderr);
    let verified = store.run(b"", &["--verify", &format!("s3://b/{}", keys[1])]);
    assert!(verified.status == 1 && verified.stderr.contains("not a valid backup"), "{}", verified.stderr);
}

#[test]
fn a_bucket_with_object_lock_gets_a_signed_checksum_with_each_upload() {
    let store = Store::new(|request| {
        let is_signed = request.target.contains("X-Amz-SignedHeaders=content-md5");
        let has_checksum = request.header("content-md5").is_some_and(|sum| sum.len() == 24);
        (request.method == "PUT" && !(is_signed && has_checksum)).then(|| error(400, "InvalidRequest"))
    });
    for bytes in [1, LARGE] {
        let sent = backup(11, bytes, Flaw::None);
        let ran = store.run(&sent, &["s3://b/locked.backup"]);
        assert!(ran.status == 0 && store.has("locked.backup", &sent), "{}", ran.stderr);
    }
}

#[test]
fn in_a_bucket_that_forbids_deletion_only_complete_backups_count() {
    let store = Store::new(|request| (request.method == "DELETE").then(|| error(403, "AccessDenied")));
    for (index, flaw, status) in [(1, Flaw::None, 0), (2, Flaw::None, 0), (3, Flaw::UnsavedVolume, 1)] {
        let ran = store.run(&backup(index, LARGE, flaw), &["s3://b/d/"]);
        assert_eq!(ran.status, status, "{}", ran.stderr);
    }
    let ran = store.run(b"", &["--verify", "s3://b/d/"]);
    assert!(ran.status == 0 && ran.stdout.contains("2 of term 3"), "{}", ran.stderr);
    assert!(ran.stderr.contains("3.backup.incomplete is newer"), "{}", ran.stderr);
}

#[test]
fn old_backups_go_with_their_markers_although_newer_ones_are_retained() {
    let store = Store::new(|request| {
        (request.method == "DELETE" && !request.target.contains("aa-1.")).then(|| error(403, "AccessDenied"))
    });
    for name in ["1.backup", "1.backup.unverified", "1.backup.verified", "2.backup"] {
        store.put(&format!("muster-c-aa-{name}"), b"old");
    }
    let ran = store.run(&backup(3, 9, Flaw::None), &["s3://b", "--keep", "1"]);
    assert!(ran.status == 1 && ran.stderr.contains("cannot delete old backups"), "{}", ran.stderr);
    let left = ["2.backup", "3.backup", "3.backup.unverified", "3.backup.verified"];
    assert_eq!(store.keys(), left.map(|name| format!("muster-c-aa-{name}")));
}

#[test]
fn a_backup_that_fails_or_is_not_read_back_replaces_nothing() {
    type Fault = fn(&RecordedRequest) -> Option<Reply>;
    fn is_download(request: &RecordedRequest) -> bool {
        request.method == "GET" && !request.target.contains("list-type")
    }
    let faults: [(Fault, &str); 4] = [
        (|it| (it.method == "PUT").then(|| error(403, "AccessDenied")), "must be allowed"),
        (|it| is_completion(it).then(|| error(400, "InvalidPart")), "InvalidPart"),
        (|it| is_download(it).then(|| Reply::raw(200, "garbage")), "cannot be read back"),
        (|it| is_download(it).then(|| Reply::raw(200, backup(1, 9, Flaw::None))), "not what was written"),
    ];
    for (fault, want) in faults {
        let store = Store::new(fault);
        let old = "muster-c-aa-1.backup";
        store.put(old, b"old");
        for arguments in [&["s3://b", "--keep", "1"][..], &["s3://b/muster-c-aa-1.backup"]] {
            let ran = store.run(&backup(2, 9, Flaw::None), arguments);
            assert!(ran.status == 1 && ran.stderr.contains(want), "{want}: {}", ran.stderr);
            assert!(store.has(old, b"old") && store.keys() == [old], "{want}: {:?}", store.keys());
        }
    }
}

#[test]
fn a_backup_counts_only_after_it_was_read_back_and_a_newer_incomplete_one_is_named() {
    let may_read = Arc::new(AtomicBool::new(false));
    let allowed = Arc::clone(&may_read);
    // As if the command was killed: it can neither read the object back nor delete it.
    let store = Store::new(move |request| {
        let is_download = request.method == "GET" && !request.target.contains("list-type");
        let is_refused = (is_download || request.method == "DELETE") && !allowed.load(Ordering::Relaxed);
        is_refused.then(|| error(403, "AccessDenied"))
    });
    store.put("d/muster-c-aa-1.backup", &backup(1, 9, Flaw::None));
    store.put("d/muster-c-aa-2.backup.incomplete", &backup(2, 9, Flaw::UnsavedVolume));
    assert_eq!(store.run(&backup(3, 9, Flaw::None), &["s3://b/d/"]).status, 1);
    assert!(store.has("d/muster-c-aa-3.backup", &backup(3, 9, Flaw::None)));
    may_read.store(true, Ordering::Relaxed);

    for url in ["s3://b/d/", "s3://b/d"] {
        let ran = store.run(b"", &["--verify", url]);
        assert!(ran.status == 0 && ran.stdout.contains("1 of term 3"), "{}", ran.stderr);
        assert!(ran.stderr.contains("2.backup.incomplete is newer"), "{}", ran.stderr);
    }
    let ran = store.run(&backup(4, 9, Flaw::None), &["s3://b/d/", "--keep", "2"]);
    assert!(ran.status == 0 && !ran.stderr.contains("deleted"), "{}", ran.stderr);
}

#[test]
fn only_a_complete_backup_gets_the_name_that_was_given() {
    let store = Store::new(|_| None);
    for (bytes, flaw, want) in [
        (LARGE, Flaw::UnsavedVolume, "volume shop/data (vol-1) is behind"),
        (9, Flaw::WrongDigest, "digests are wrong"),
    ] {
        let sent = backup(2, bytes, flaw);
        for arguments in [&["s3://b/key"][..], &["--verify", "s3://b/key.incomplete"]] {
            let ran = store.run(&sent, arguments);
            assert!(ran.status == 1 && ran.stderr.contains(want), "{}", ran.stderr);
        }
        assert!(store.has("key.incomplete", &sent) && store.keys().len() == 1, "{:?}", store.keys());
    }
    store.put("key", b"old");
    let cut_off = store.run(&backup(3, LARGE, Flaw::None)[..LARGE], &["s3://b/key"]);
    assert!(cut_off.status == 1 && store.has("key", b"old"), "{}", cut_off.stderr);
    let sent = backup(3, 9, Flaw::None);
    let ran = store.run(&sent, &["s3://b/key"]);
    assert!(ran.status == 0 && store.has("key", &sent), "{}", ran.stderr);
    assert_eq!(store.keys(), ["key", "key.incomplete"]);
}

#[test]
fn errors_of_s3_name_their_remedy_and_no_secret() {
    for (status, code, region, want) in [
        (403, "InvalidAccessKeyId", "us-east-1", "check AWS_ACCESS_KEY_ID"),
        (403, "SignatureDoesNotMatch", "us-east-1", "check AWS_SECRET_ACCESS_KEY"),
        (404, "NoSuchBucket", "us-east-1", "create the bucket"),
        (301, "PermanentRedirect", "eu-west-1", "set AWS_REGION to eu-west-1"),
    ] {
        let store = Store::new(move |request| {
            let quoted = request.target.replace('&', "&amp;");
            let body = format!("<Error><Code>{code}</Code><Message>{quoted}</Message></Error>");
            Some(Reply::raw(status, body).with("x-amz-bucket-region", region))
        });
        let ran = store.run(b"", &["s3://b/"]);
        assert!(ran.status == 1 && ran.stderr.contains(want), "{}", ran.stderr);
    }
    let store = Store::new(|_| None);
    assert!(store.run(b"", &["s3://id:hunter2@b/"]).stderr.contains("must be `s3://BUCKET/KEY`"));
    let closed = ClosedPort::new();
    let ran = finish(command(&closed.url, &store.server.url).env_remove("AWS_ACCESS_KEY_ID").arg("s3://b/"));
    assert!(ran.stderr.contains("AWS_ACCESS_KEY_ID must be set"), "{}", ran.stderr);
    assert!(store.server.seen().is_empty());
}

#[test]
fn a_private_authority_is_trusted() {
    let dir = tempfile::tempdir().unwrap();
    let server = FakeNode::secured(dir.path(), |_, _| Reply::raw(200, backup(1, 9, Flaw::None)));
    let mut verify = command("not a url", &server.url);
    let ran =
        finish(verify.env("AWS_CA_BUNDLE", dir.path().join("cert.pem")).args(["--verify", "s3://b/key"]));
    assert_eq!(ran.status, 0, "{}", ran.stderr);
}

#[test]
fn a_download_continues_where_it_broke_off() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let server = std::thread::spawn(move || {
        let object = backup(1, 1_000, Flaw::None);
        // Each attempt gets further, so their number has no limit.
        for attempt in 0..=12 {
            let status = if attempt == 0 { 200 } else { 206 };
            let (mut stream, _) = listener.accept().unwrap();
            let lines = BufReader::new(&stream).lines().map(Result::unwrap);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let range = head.iter().find_map(|line| line.strip_prefix("range: bytes=")?.strip_suffix('-'));
            let rest = &object[range.map_or(0, |offset| offset.parse::<usize>().unwrap())..];
            let head = format!("HTTP/1.1 {status} OK\r\ncontent-length: {}\r\n\r\n", rest.len());
            let sent = if attempt < 12 { &rest[..50] } else { rest };
            stream.write_all(&[head.as_bytes(), sent].concat()).unwrap();
        }
    });
    let ran = finish(command("not a url", &endpoint).args(["--verify", "s3://b/a.backup"]));
    assert_eq!(ran.status, 0, "{}", ran.stderr);
    server.join().unwrap();
}
