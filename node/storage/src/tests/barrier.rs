//! Checks the order of system calls: before an append is acknowledged, there must be an `fdatasync` of sled's `db` file
//! that began after the append's last write had ended. A test that kills the process cannot detect a missing sync,
//! since the kernel keeps what was written.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use muster_testing::Need;
use tempfile::TempDir;

use super::{CHILD_DIR, Log, append, as_child, block_on, open, say};
use crate::database::SyncPolicy;
use crate::{Options, Store};

const APPENDS: u64 = 12;

#[test(needs(Need::program("strace")))]
fn an_append_is_synced_before_it_is_acknowledged() {
    if let Some(dir) = std::env::var_os(CHILD_DIR) {
        return append_and_acknowledge(open(Path::new(&dir)));
    }
    let (trace, dir) = trace("an_append_is_synced_before_it_is_acknowledged");
    check(&trace, &dir).unwrap();
}

#[test(needs(Need::program("strace")))]
fn a_small_append_is_one_write_to_the_database_file() {
    let (trace, dir) = trace("an_append_is_synced_before_it_is_acknowledged");
    let (_, after_first) = trace.split_once("\"ack 0").unwrap();
    let (appends, _) = after_first.rsplit_once("\"ack ").unwrap();
    let is_write = |line: &&str| line.contains("pwrite64(") && line.contains(&format!("<{dir}/db>"));
    assert_eq!(appends.lines().filter(is_write).count() as u64, APPENDS - 1);
}

/// Proves that the check above can fail.
#[test(needs(Need::program("strace")))]
fn a_missing_sync_is_detected() {
    if let Some(dir) = std::env::var_os(CHILD_DIR) {
        let options = Options { sync: SyncPolicy::FlushOnly, ..Options::default() };
        return append_and_acknowledge(Store::open(Path::new(&dir), options).unwrap());
    }
    let (trace, dir) = trace("a_missing_sync_is_detected");
    let violation = check(&trace, &dir).unwrap_err();
    assert!(violation.contains("no fdatasync"), "{violation}");
}

fn append_and_acknowledge(store: Store) {
    let mut log: Log = store.log().unwrap();
    block_on(async {
        for index in 0..APPENDS {
            append(&mut log, index..index + 1).await;
            say(&format!("ack {index}"));
        }
    });
}

/// Runs a test of this module under strace. Returns its system calls and the store's directory.
fn trace(test: &str) -> (String, String) {
    let dir = TempDir::new().unwrap();
    let out = dir.path().join("trace");
    let store = dir.path().join("store");
    let mut command = Command::new("strace");
    command.args([
        "-f",
        "-y",
        "-s",
        "16",
        "-e",
        "trace=fsync,fdatasync,sync_file_range,pwrite64,write",
        "-o",
    ]);
    command.arg(&out).arg(std::env::current_exe().unwrap());
    as_child(&mut command, &format!("tests::barrier::{test}"), &store);
    let status = command.stdout(Stdio::null()).stderr(Stdio::null()).status().unwrap();
    assert!(status.success(), "the traced child failed: {status}");
    (fs::read_to_string(out).unwrap(), store.to_str().unwrap().to_owned())
}

/// One system call, with the lines of the trace where it began and ended.
#[derive(Debug)]
struct Call<'a> {
    text: &'a str,
    began: usize,
    ended: usize,
}

/// Checks every acknowledgement in the trace.
fn check(trace: &str, dir: &str) -> Result<(), String> {
    let calls = parse(trace);
    let is = |call: &Call, name: &str, file: &str| {
        call.text.starts_with(&format!("{name}(")) && call.text.contains(&format!("<{file}>"))
    };
    let db = format!("{dir}/db");
    let mut previous = 0;
    for index in 0..APPENDS {
        let marker = calls
            .iter()
            .find(|call| {
                call.text.starts_with("write(1<") && call.text.contains(&format!("\"ack {index}\\n\""))
            })
            .ok_or(format!("append {index} was never acknowledged"))?;
        let writes = calls.iter().filter(|call| is(call, "pwrite64", &db));
        let write = writes
            .filter(|call| previous < call.began && call.began < marker.began)
            .max_by_key(|call| call.ended)
            .ok_or(format!("append {index} wrote nothing"))?;
        let synced = calls
            .iter()
            .any(|call| is(call, "fdatasync", &db) && write.ended < call.began && call.ended < marker.began);
        if !synced {
            return Err(format!("no fdatasync between the write of append {index} and its acknowledgement"));
        }
        previous = marker.began;
    }
    let first = calls.iter().find(|call| call.text.contains("\"ack 0\\n\"")).map_or(0, |call| call.began);
    if !calls.iter().any(|call| is(call, "fsync", dir) && call.ended < first) {
        return Err("the directory was not synced before the first acknowledgement".into());
    }
    Ok(())
}

/// The calls of all threads. If strace reports another thread's call in between, a call has two lines:
/// `7 name(… <unfinished ...>` and `7 <... name resumed>…`.
fn parse(trace: &str) -> Vec<Call<'_>> {
    let mut calls: Vec<Call> = Vec::new();
    let mut unfinished: Vec<(&str, usize)> = Vec::new();
    for (line, text) in trace.lines().enumerate() {
        let Some((thread, text)) = text.split_once(' ') else { continue };
        let text = text.trim_start();
        if text.starts_with("<... ") {
            let position = unfinished.iter().position(|(waiting, _)| *waiting == thread);
            let (_, call) = unfinished.remove(position.expect("only an unfinished call is resumed"));
            calls[call].ended = line;
        } else {
            let ended = if text.ends_with("<unfinished ...>") {
                unfinished.push((thread, calls.len()));
                usize::MAX
            } else {
                line
            };
            calls.push(Call { text, began: line, ended });
        }
    }
    calls
}
