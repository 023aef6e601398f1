//! The adapter with real programs, over real connections.

mod ahead;
mod handlers;
mod pieces;

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Instant;

use muster_testing::Need;
use muster_testing::wait::{DEADLINE, holds_blocking};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::net::TcpSocket;

struct Adapter {
    child: Child,
    port: u16,
    log: Receiver<String>,
    /// Keeps the port from other tests. It does not listen: a process that another test starts holds a copy of it for a
    /// moment, and would accept the adapter's connections.
    _reservation: TcpSocket,
}

/// The status, the head and the body of an answer.
type ParsedResponse = (u16, String, Vec<u8>);

impl Adapter {
    fn start(protocol: &str, command: &[&str], env: &[(&str, &str)]) -> Self {
        let reservation = TcpSocket::new_v4().unwrap();
        reservation.set_reuseaddr(true).unwrap();
        reservation.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
        let port = reservation.local_addr().unwrap().port();
        let mut adapter = Command::new(env!("CARGO_BIN_EXE_muster-adapter"));
        // Beyond the deadline, so that the timeout ends no process in place of the code under test.
        adapter.env("MUSTER_TIMEOUT_MS", (10 * DEADLINE).as_millis().to_string());
        adapter.arg(protocol).args(command).envs(env.iter().copied()).env("PORT", port.to_string());
        // One pipe for both streams keeps their order.
        let (output, writer) = std::io::pipe().unwrap();
        let child =
            adapter.stdin(Stdio::null()).stdout(writer.try_clone().unwrap()).stderr(writer).spawn().unwrap();
        let (lines, log) = channel();
        let output = BufReader::new(output);
        thread::spawn(move || output.lines().map_while(Result::ok).try_for_each(|line| lines.send(line)));
        Adapter { child, port, log, _reservation: reservation }
    }

    fn ready(self) -> Self {
        holds_blocking(|| TcpStream::connect(("127.0.0.1", self.port)).is_ok());
        self
    }

    /// Sends a request and returns the connection.
    fn send(&self, line: &str, headers: &str, body: &[u8]) -> TcpStream {
        let mut connection = TcpStream::connect(("127.0.0.1", self.port)).unwrap();
        let length = body.len();
        let head = format!("{line} HTTP/1.1\r\nHost: a\r\nContent-Length: {length}\r\n{headers}\r\n");
        connection.write_all(head.as_bytes()).unwrap();
        connection.write_all(body).unwrap();
        connection
    }

    fn ask(&self, line: &str, headers: &str, body: &[u8]) -> ParsedResponse {
        read(self.send(line, &format!("Connection: close\r\n{headers}"), body))
    }

    fn post(&self, body: &str) -> (u16, String) {
        let (status, _, body) = self.ask("POST /", "", body.as_bytes());
        (status, String::from_utf8(body).unwrap())
    }

    /// Waits for a line in the log.
    fn logged(&self, text: &str) {
        let deadline = Instant::now() + DEADLINE;
        loop {
            let line = self.log.recv_timeout(deadline.saturating_duration_since(Instant::now()));
            if line.unwrap_or_else(|_| panic!("`{text}` is not in the log")).contains(text) {
                return;
            }
        }
    }

    fn has_ended(&mut self) -> bool {
        self.child.try_wait().unwrap().is_some()
    }

    fn signal_end(&self) {
        kill(Pid::from_raw(self.child.id().try_into().unwrap()), Signal::SIGTERM).unwrap();
    }

    fn stop(&mut self) -> ExitStatus {
        self.signal_end();
        self.child.wait().unwrap()
    }
}

impl Drop for Adapter {
    fn drop(&mut self) {
        let _ended = self.child.kill();
        let _ended = self.child.wait();
    }
}

/// Reads an answer until the connection is closed.
fn read(mut connection: TcpStream) -> ParsedResponse {
    connection.set_read_timeout(Some(DEADLINE)).unwrap();
    let mut answer = Vec::new();
    connection.read_to_end(&mut answer).unwrap();
    let end = answer.windows(4).position(|bytes| bytes == b"\r\n\r\n").expect("it has a head");
    let head = String::from_utf8(answer[..end].to_vec()).unwrap().to_lowercase();
    (head[9..12].parse().unwrap(), head, answer[end + 4..].to_vec())
}

fn runs(pid: &str) -> bool {
    // Without a number, the path is that of the whole system.
    let Ok(pid) = pid.trim().parse::<u32>() else { return false };
    // A zombie does not run.
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit(')').next().is_some_and(|rest| !rest.is_empty() && !rest.starts_with(" Z"))
}

#[test]
fn stdio_passes_requests_and_answers() {
    let script = r#"
        case $PATH_INFO in
            /cat) cat ;;
            /env) echo "$REQUEST_METHOD $QUERY_STRING $HTTP_X_A $CONTENT_TYPE [$HTTP_PROXY] [$HTTP_MUSTER_ACCOUNT] [$PORT]" ;;
            /head) printf 'Status: 404 Not Found\nContent-Type: text/html\nSet-Cookie: a\nSet-Cookie: b\n' >"$MUSTER_HEADERS"; echo no ;;
            /bad-head) echo 'Status: fine' >"$MUSTER_HEADERS" ;;
            /fail) echo half; echo 'the reason' >&2; exit 3 ;;
            /kill) kill -9 $$ ;;
            /large) head -c 5000000 /dev/zero ;;
            /large-fail) head -c 5000000 /dev/zero; exit 1 ;;
            /background) sleep 600 & echo $! ;;
        esac"#;
    let adapter = Adapter::start("stdio", &["sh", "-c", script], &[]).ready();
    let zeros = vec![0; 300_000];
    for (path, status, body) in [
        ("/cat", 200, &zeros[..]),
        ("/env?a=b%20c", 200, b"POST a=b%20c 1, 2 text/x [] [ann] []\n"),
        ("/head", 404, b"no\n"),
        ("/nothing", 200, b""),
        ("/large", 200, &vec![0; 5_000_000]),
    ] {
        let headers = "X-A: 1\r\nX-A: 2\r\nContent-Type: text/x\r\nProxy: evil\r\nMuster-Account: ann\r\nMuster_Account: bob\r\n";
        // Also if the program does not read its stdin.
        let (got, head, answer) = adapter.ask(&format!("POST {path}"), headers, &zeros);
        assert_eq!(got, status, "{path}: {head}");
        // A long answer is sent in chunks.
        let is_same = answer == body || path == "/large" && answer.len() > body.len();
        assert!(is_same, "{path}: {}", String::from_utf8_lossy(&answer));
        assert_eq!(head.matches("set-cookie").count(), if path == "/head" { 2 } else { 0 });
    }
    for (path, reason) in [
        ("/fail", "the reason"),
        ("/fail", "half"),
        ("/fail", "code 3"),
        ("/kill", "SIGKILL"),
        ("/bad-head", "`Status: fine`"),
    ] {
        let (status, _, body) = adapter.ask(&format!("GET {path}"), "", b"");
        let body = String::from_utf8(body).unwrap();
        assert!(
            status == 500 && body.contains("its log says why") && !body.contains("half"),
            "{path}: {body}"
        );
        adapter.logged(reason);
    }
    let (status, _, body) = adapter.ask("GET /large-fail", "", b"");
    assert!(status == 200 && !body.ends_with(b"0\r\n\r\n"), "the answer is cut off");

    let (_, _, background) = adapter.ask("GET /background", "", b"");
    let background = String::from_utf8(background).unwrap();
    holds_blocking(|| !runs(&background));
}

#[test]
fn a_process_is_killed_on_disconnect_or_timeout() {
    let dir = std::env::temp_dir().join(format!("muster-adapter-{}", std::process::id()));
    fs::create_dir_all(&dir).unwrap();
    // The other process has a session of its own.
    let script = format!(
        "setsid sh -c 'echo $$ >{0}/own; exec sleep 600' & \
         until [ -s {0}/own ]; do sleep 0.01; done; \
         echo $$ >{0}/new; mv {0}/new {0}/$PATH_INFO; sleep 600; echo late",
        dir.display()
    );
    let pid = |path: &str| fs::read_to_string(dir.join(path)).unwrap_or_default();
    let command = ["sh", "-c", &script];

    let adapter = Adapter::start("stdio", &command, &[]).ready();
    let leaver = adapter.send("GET /leaver", "", b"");
    holds_blocking(|| runs(&pid("leaver")));
    // The gateway closes only this direction.
    leaver.shutdown(Shutdown::Write).unwrap();
    holds_blocking(|| !runs(&pid("leaver")) && !runs(&pid("own")));
    fs::remove_file(dir.join("own")).unwrap();

    let hurried = Adapter::start("stdio", &command, &[("MUSTER_TIMEOUT_MS", "300")]).ready();
    // On a busy machine, the time may be over before the program has written its id.
    holds_blocking(|| {
        assert_eq!(hurried.ask("GET /late", "", b"").0, 504);
        !pid("late").is_empty()
    });
    holds_blocking(|| !runs(&pid("late")) && !runs(&pid("own")));
    fs::remove_dir_all(&dir).unwrap();
}

#[test]
fn with_a_limit_on_pauses_output_is_sent_as_it_is_written() {
    let script = r#"case $PATH_INFO in
        /silent) echo "$$."; sleep 600 ;;
        /steady) for word in a b c d e f g h; do echo $word; sleep 0.3; done ;;
        /fail) echo why; exit 3 ;;
    esac"#;
    let settings = [("MUSTER_TIMEOUT_MS", "2000"), ("MUSTER_STREAM_IDLE_MS", "600000")];
    let adapter = Adapter::start("stdio", &["sh", "-c", script], &settings).ready();
    let (status, _, body) = adapter.ask("GET /steady", "", b"");
    assert!(status == 200 && body.ends_with(b"h\n\r\n0\r\n\r\n"), "{body:?}");
    // On a busy machine, the response may begin before the program has ended.
    holds_blocking(|| adapter.ask("GET /fail", "", b"").0 == 500);

    let silent = adapter.send("GET /silent", "", b"");
    silent.set_read_timeout(Some(DEADLINE)).unwrap();
    let mut lines = BufReader::new(&silent).lines().map(Result::unwrap);
    let pid = lines.find_map(|line| Some(line.strip_suffix('.')?.to_owned())).unwrap();
    assert!(runs(&pid));
    silent.shutdown(Shutdown::Write).unwrap();
    holds_blocking(|| !runs(&pid));
}

#[test]
fn a_program_that_cannot_start_ends_the_adapter() {
    for (protocol, command, status, reason) in [
        ("stdio", &["no-such-program"][..], 127, "no-such-program"),
        ("stdio", &["/etc/passwd"], 127, "/etc/passwd"),
        ("lines", &["no-such-program"], 127, "no-such-program"),
        ("lines", &["sh", "-c", "echo 'no such module' >&2; exit 3"], 3, "no such module"),
        ("http", &["true"], 2, "usage"),
        ("lines", &[], 2, "usage"),
    ] {
        assert_ends(protocol, command, status, reason);
    }
}

#[test]
fn a_script_with_windows_line_ends_ends_the_adapter() {
    let dir = tempfile::tempdir().unwrap();
    let script = dir.path().join("run.sh");
    fs::write(&script, "#!/bin/sh\r\necho hello\r\n").unwrap();
    fs::set_permissions(&script, fs::Permissions::from_mode(0o755)).unwrap();
    for protocol in ["stdio", "lines", "lambda"] {
        assert_ends(protocol, &[script.to_str().unwrap()], 127, "run.sh`: it has Windows line ends (CRLF)");
    }
}

#[test(needs(Need::program("python3")))]
fn a_missing_handler_ends_the_adapter() {
    assert_ends("lines", &["python3", "-m", "muster_handler", "/no/handler.py"], 1, "/no/handler.py");
}

fn assert_ends(protocol: &str, command: &[&str], status: i32, reason: &str) {
    let mut adapter = Adapter::start(protocol, command, &[]);
    holds_blocking(|| adapter.has_ended());
    assert_eq!(adapter.child.wait().unwrap().code(), Some(status), "{command:?}");
    adapter.logged(reason);
}

/// A program for `lines` in shell: it answers by the body of the request.
const LINES: &str = r#"
    echo "started $$" >&2
    while read -r line; do
        id=${line#*:}; id=${id%%,*}
        case $line in
            *exit*) echo "last words" >&2; exit 4 ;;
            *hang*) exec sleep 600 ;;
            *noise*) echo "no answer"; echo "{\"id\":$id,\"body\":\"after noise\"}" ;;
            *wrong*) echo "{\"id\":$id,\"what\":1}" ;;
            *) echo "{\"id\":$id,\"body\":$$}" ;;
        esac
    done
    echo "all done" >&2"#;

#[test]
fn lines_keeps_its_program_and_starts_it_again() {
    let mut adapter = Adapter::start("lines", &["sh", "-c", LINES], &[]).ready();
    let (status, first) = adapter.post("a");
    assert_eq!(status, 200);
    assert_eq!(adapter.post("a"), (200, first.clone()), "it is the same process");
    assert_eq!(adapter.post("noise"), (200, "after noise".to_owned()));
    adapter.logged("no answer");
    assert_eq!(adapter.post("wrong").0, 502);
    adapter.logged("unknown field `what`");
    assert_eq!(adapter.post("a"), (200, first.clone()));

    assert_eq!(adapter.post("exit").0, 502);
    adapter.logged("last words");
    adapter.logged("exited with code 4");
    let (status, second) = adapter.post("a");
    assert!(status == 200 && second != first, "{status} {second}");

    assert!(adapter.stop().success());
    adapter.logged("all done");
    assert!(!runs(&second));
}

#[test]
fn a_program_that_has_timed_out_gets_no_time_to_go_on() {
    let dir = tempfile::tempdir().unwrap();
    // It would go on once its input has ended.
    let script =
        format!("echo \"pid $$\" >{0}/pid; cat >/dev/null; sleep 1.5; touch {0}/late", dir.path().display());
    let adapter = Adapter::start("lines", &["sh", "-c", &script], &[("MUSTER_TIMEOUT_MS", "300")]).ready();
    let pid =
        || Some(fs::read_to_string(dir.path().join("pid")).ok()?.strip_prefix("pid ")?.trim().to_owned());
    holds_blocking(|| pid().is_some());
    let first = pid().unwrap();
    assert_eq!(adapter.post("a").0, 504);
    holds_blocking(|| !runs(&first));
    assert!(!dir.path().join("late").exists());
}

#[test]
fn lines_replaces_a_program_that_hangs() {
    let adapter = Adapter::start("lines", &["sh", "-c", LINES], &[("MUSTER_TIMEOUT_MS", "300")]).ready();
    // On a busy machine, the program may be too slow for some requests.
    let answer = || {
        let mut answer = (0, String::new());
        holds_blocking(|| {
            answer = adapter.post("a");
            answer.0 == 200
        });
        answer.1
    };
    let first = answer();
    let began = Instant::now();
    assert_eq!(adapter.post("hang").0, 504);
    assert!(began.elapsed().as_secs() < 30, "the default timeout applied");
    assert_ne!(answer(), first);
    holds_blocking(|| !runs(&first));
}
