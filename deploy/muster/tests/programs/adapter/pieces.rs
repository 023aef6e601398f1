//! Responses that a user's own `lines` program sends in pieces, and requests that wait for their turn.

use std::fs;
use std::io::{BufRead, BufReader};

use super::{Adapter, read};

/// The body of a request says how its response goes on. `finish` makes it wait for the file `$GATE` before its last line.
const PROGRAM: &str = r#"
    piece() { echo "{\"id\":$id,\"body\":\"piece\\u000a\",\"more\":true}"; }
    while read -r line; do
        id=${line#*:}; id=${id%%,*}
        case $line in
            *'"next":false'*) echo stopped >&2; until [ -e "$GATE" ]; do sleep 0.01; done; echo "{\"id\":$id}" ;;
            *'"next":true'*) case $kind in
                *complete*) echo "{\"id\":$id,\"body\":\"last\"}" ;;
                *failing*) echo "{\"id\":$id,\"error\":\"the reason\"}" ;;
                *exiting*) exit 1 ;;
                *endless*) piece ;;
            esac ;;
            *invalid*) echo "{\"id\":$id,\"status\":\"fine\",\"more\":true}" ;;
            *raising*) echo "{\"id\":$id,\"error\":\"trace\",\"exception\":{\"type\":\"Odd\",\"message\":\"why\"}}" ;;
            *counted*) count=$((count + 1)); echo "{\"id\":$id,\"body\":$count}" ;;
            *) kind=$line; piece ;;
        esac
    done"#;

fn start() -> (Adapter, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let gate = dir.path().join("gate");
    (Adapter::start("lines", &["sh", "-c", PROGRAM], &[("GATE", gate.to_str().unwrap())]).ready(), dir)
}

#[test]
fn only_a_stream_that_reaches_its_last_line_is_complete() {
    let (adapter, dir) = start();
    let (status, body) = adapter.post("complete");
    assert_eq!((status, body.as_str()), (200, "6\r\npiece\n\r\n4\r\nlast\r\n0\r\n\r\n"));
    for kind in ["failing", "exiting"] {
        assert_eq!(adapter.post(kind), (200, "6\r\npiece\n\r\n".to_owned()), "{kind}");
    }
    adapter.logged("the reason");

    fs::write(dir.path().join("gate"), "").unwrap();
    assert_eq!(adapter.post("invalid").0, 502);
    adapter.logged("stopped");
    assert_eq!(adapter.post("counted"), (200, "1".to_owned()));
}

#[test]
fn an_abandoned_stream_frees_the_program_and_no_request_starts_after_its_deadline() {
    for kind in ["endless", "silent"] {
        let (adapter, dir) = start();
        let caller = BufReader::new(adapter.send("POST /", "", kind.as_bytes()));
        assert!(caller.lines().any(|line| line.unwrap() == "piece"));
        adapter.logged("stopped");
        assert_eq!(adapter.ask("POST /", "Muster-Left-Ms: 50\r\n", b"counted").0, 504);
        let patient = adapter.send("POST /", "Connection: close\r\n", b"counted");
        fs::write(dir.path().join("gate"), "").unwrap();
        assert_eq!(read(patient).2, b"1", "{kind}");
    }
}

#[test]
fn an_exception_is_shown_only_if_the_node_asks_for_it() {
    let (adapter, _dir) = start();
    let (status, head, body) = adapter.ask("POST /", "Muster-Exception: 1\r\n", b"raising");
    assert!(status == 500 && head.contains("muster-exception: true"), "{head}");
    let body: serde_json::Value = serde_json::from_slice(&body).unwrap();
    assert_eq!([&body["type"], &body["message"], &body["traceback"]], ["Odd", "why", "trace"]);

    let (status, head, body) = adapter.ask("POST /", "", b"raising");
    assert!(status == 500 && !head.contains("muster-exception"), "{head}");
    assert!(!String::from_utf8(body).unwrap().contains("trace"));
}
