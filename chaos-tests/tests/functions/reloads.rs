//! An instance gets no requests while its adapter starts its program again.

use muster_chaos::Engine;

use super::projects::{Desk, PYTHON, PYTHON_HANDLER};

/// It loads until the file `GATE` is gone.
const HANDLER: &str = r#"
import base64, json, os, time
gate = os.environ["GATE"]
if os.path.exists(gate):
    open(gate + ".loading", "w").close()
while os.path.exists(gate): time.sleep(0.01)
def handle(event, context):
    if isinstance(event, dict): event = json.loads(base64.b64decode(event["body"]) if event["isBase64Encoded"] else event["body"])
    if event == "crash": os._exit(1)
    if event == "hang": time.sleep(600)
    time.sleep(0.03)
    return os.getpid()
"#;

/// Ends the program of one instance, and prints the statuses of requests while it cannot load, and whether both serve afterwards.
const CLIENT: &str = r#"
import concurrent.futures, http.client, json, os, sys, time
def send(event):
    connection = http.client.HTTPConnection(os.environ["MUSTER_URL"].split(",")[-1].split("/")[2])
    connection.request("POST", "/function/slow", json.dumps(event), {"Authorization": "Bearer " + os.environ["MUSTER_KEY"]})
    response = connection.getresponse()
    return response.status, response.getheader("Muster-Instance"), response.read()
def burst():
    return list(concurrent.futures.ThreadPoolExecutor(8).map(send, ["work"] * 8))
def until(holds):
    deadline = time.time() + 60
    while not holds():
        assert time.time() < deadline
        time.sleep(0.02)
def instances():
    seen = set()
    until(lambda: seen.update(instance for _, instance, _ in burst()) or len(seen) == 2)
    return seen
before, statuses = instances(), set()
for event in sys.argv[1:]:
    open("gate", "w").close()
    body = send(event)[2]
    if event == "kill":
        os.kill(int(body), 9)
        until(lambda: not os.path.exists(f"/proc/{int(body)}"))
    until(lambda: os.path.exists("gate.loading") or statuses.update(status for status, _, _ in burst()))
    statuses.update(status for _ in range(3) for status, _, _ in burst())
    os.remove("gate"), os.remove("gate.loading")
    assert instances() == before
print(sorted(statuses))
"#;

async fn check(settings: &str, events: &str) {
    let desk = Desk::new(Engine::Process).await;
    let gate = desk.dir.path().join("gate");
    let settings = format!(
        "{settings}\ntimeout_ms = 5000\nscaling = {{ min = 2, max = 2 }}\nenv.GATE = '{}'",
        gate.display()
    );
    desk.write("slow", &[("function.toml", &settings), ("handler.py", HANDLER)]);
    desk.write(".", &[("client.py", CLIENT)]);
    let (statuses, errors) = desk.shell(&format!("muster up slow >/dev/null; python3 client.py {events}"));
    assert_eq!(statuses.trim(), "[200]", "{errors}");
}

#[test(needs(PYTHON))]
async fn after_a_crash_or_a_timeout_of_a_handler() {
    check(PYTHON_HANDLER, "crash hang").await;
}

#[test(needs(PYTHON))]
async fn after_a_concurrent_handler_has_ended_between_requests() {
    check(&format!("{PYTHON_HANDLER}concurrency = 4"), "kill").await;
}

#[test(needs(PYTHON))]
async fn after_a_crash_of_a_lambda_runtime() {
    check("protocol = 'lambda'\ncommand = ['python3', '-m', 'muster_lambda', 'handler.handle']", "crash")
        .await;
}

#[test(needs(PYTHON))]
async fn an_instance_whose_program_cannot_load_again_is_replaced() {
    // The file belongs to the adapter's process, so a new instance starts without it.
    const SPOILED: &str = r#"
import os
spoiled = f"{os.environ['DIR']}/spoiled-{os.getppid()}"
assert not os.path.exists(spoiled)
def handle(event, context):
    if event == "spoil": open(spoiled, "w").close(), os._exit(1)
    return "served"
"#;
    let desk = Desk::new(Engine::Process).await;
    let settings = format!("{PYTHON_HANDLER}scaling.max = 1\nenv.DIR = '{}'", desk.dir.path().display());
    desk.write("once", &[("function.toml", &settings), ("handler.py", SPOILED)]);
    let (served, _) = desk
        .shell("muster up once >/dev/null; ! muster invoke once -d spoil >&2 && muster invoke once -d again");
    assert_eq!(served.trim(), "served");
}

#[test(needs(PYTHON))]
async fn the_wait_for_the_only_instance_counts_from_when_it_has_loaded_again() {
    let desk = Desk::new(Engine::Process).await;
    let settings = format!("{PYTHON_HANDLER}scaling.max = 1\nqueue.max_wait_ms = 3000");
    let handler = "import os, time\ntime.sleep(6)\ndef handle(event, context): return event or os._exit(1)";
    desk.write("slow", &[("function.toml", &settings), ("handler.py", handler)]);
    let (served, _) =
        desk.shell("muster up slow >/dev/null; ! muster invoke slow -d 0 >&2 && muster invoke slow -d 7");
    assert_eq!(served.trim(), "7");
}
