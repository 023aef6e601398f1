//! The test of the example functions `alpha` and `beta`. Each includes this file.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use muster_testing::wait::DEADLINE;

/// Killed when dropped.
struct Function(Child);

impl Drop for Function {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn post(port: u16, body: &str) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    let head = "POST / HTTP/1.1\r\nhost: f\r\nconnection: close";
    write!(stream, "{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

/// Starts `program` and compares its responses with the documentation.
pub(crate) fn check(program: &str, name: &str) {
    let started = Instant::now();
    let mut command = Command::new(program);
    command.envs([("LOAD_MS", "30"), ("WORK_MS", "20"), ("PORT", "0"), ("MUSTER_BIND_ADDRESS", "127.0.0.1")]);
    command.env("MUSTER_CONNECTION_TOKEN", "5ec4e7");
    let mut function = Function(command.stderr(Stdio::piped()).spawn().unwrap());
    let mut line = String::new();
    BufReader::new(function.0.stderr.take().unwrap()).read_line(&mut line).unwrap();
    assert!(started.elapsed() >= Duration::from_millis(30), "it must load before it listens");
    let port = line.trim().rsplit(':').next().unwrap().parse().expect("`listening on ADDRESS`");

    let asked = Instant::now();
    let response = post(port, r#"{"args":{"prompt":"what now?"}}"#);
    assert!(asked.elapsed() >= Duration::from_millis(20), "it must work before it responds");
    assert!(response.ends_with(&format!(r#"{{"response":"{name} says: what now?"}}"#)), "{response}");
    let reusable = response.contains("\r\nmuster-keep-alive: 5ec4e7\r\n");
    assert!(reusable, "the node may not reuse its connections: {response}");
    let response = post(port, r#"{"args":{}}"#);
    assert!(response.starts_with("HTTP/1.1 400 ") && response.contains("prompt"), "{response}");
}
