//! A handler with default settings, whose short requests are sent ahead, between slow ones and crashes.

use muster_chaos::Engine;

use super::projects::{Desk, PYTHON, PYTHON_HANDLER};

const HANDLER: &str = r#"
import os, time
ran = os.open(os.environ["RAN"], os.O_WRONLY | os.O_APPEND | os.O_CREAT)
def handle(event, context):
    os.write(ran, b"%d\n" % event)
    if event % 400 == 150: time.sleep(0.1)
    if event % 400 == 350: os._exit(1)
    return event
"#;

/// Prints the requests that failed.
const CLIENTS: &str = r#"
import concurrent.futures, http.client, os
def client(first):
    connection = http.client.HTTPConnection(os.environ["MUSTER_URL"].split(",")[-1].split("/")[2])
    failed = []
    for number in range(first, 1200, 16):
        connection.request("POST", "/function/ahead", str(number), {"Authorization": "Bearer " + os.environ["MUSTER_KEY"]})
        response = connection.getresponse()
        if (response.read(), response.status) != (b"%d" % number, 200): failed.append(number)
    return failed
print(sorted(sum(concurrent.futures.ThreadPoolExecutor(16).map(client, range(16)), [])))
"#;

#[test(needs(PYTHON))]
async fn each_request_runs_once_and_a_crash_fails_only_its_own() {
    let desk = Desk::new(Engine::Process).await;
    let ran = desk.dir.path().join("ran");
    let settings = format!("{PYTHON_HANDLER}env.RAN = '{}'", ran.display());
    desk.write("ahead", &[("function.toml", &settings), ("handler.py", HANDLER)]);
    desk.write(".", &[("clients.py", CLIENTS)]);
    let (failed, _) = desk.shell("muster up ahead >/dev/null; python3 clients.py");
    assert_eq!(failed.trim(), "[350, 750, 1150]");
    let mut ran: Vec<u32> =
        std::fs::read_to_string(ran).unwrap().lines().map(|line| line.parse().unwrap()).collect();
    ran.sort_unstable();
    assert_eq!(ran, Vec::from_iter(0..1200));
}
