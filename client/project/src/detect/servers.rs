//! What Muster knows about the servers that commands start.

use super::python;
use super::settings::{Detected, Server};
use super::shell::{self, ADDRESS};
use super::tree::{Tree, capture, matches};

/// They need hundreds of MiB once they are imported and used.
const LARGE: &str = "chromadb gradio langchain matplotlib next numpy onnxruntime opencv-python opencv-python-headless pandas \
    scikit-learn scipy streamlit";
const HUGE: &str = "sentence-transformers spacy tensorflow torch transformers";
/// Their sessions span several requests, and are in one process.
const SESSIONS: &str =
    "@modelcontextprotocol/sdk fastmcp flask-socketio gradio mcp nicegui python-socketio socket.io";
/// Libraries whose purpose is to keep connections open.
const SOCKETS: &str = "@fastify/websocket channels express-ws flask-sock github.com/gorilla/websocket ws";
/// Each open session or WebSocket takes a slot.
pub(super) const SESSION_SLOTS: u32 = 100;
/// Their clients may send a request that gets no response until something happens.
const LONG_POLL: &str = "5m";
/// The tasks of FastAPI and Starlette that run after a response. After SIGTERM, the server waits for them and then exits.
const AFTER_RESPONSE: &str = r"\bBackgroundTasks?\b";
/// As for a worker.
const TASK_GRACE: &str = "30s";
const WORKER_MB: u32 = 128;
/// Servers, with the spellings of their option for the address and of that for the port. Some have one option for both.
const OPTIONS: [(&str, &str, Option<&str>); 6] = [
    ("gunicorn|hypercorn", "--bind|-b", None),
    (r"uvicorn|granian|fastapi run", "--host", Some("--port")),
    (r"flask( .*)? run", "--host|-h", Some("--port|-p")),
    ("daphne", "--bind|-b", Some("--port|-p")),
    ("streamlit run", "--server.address", Some("--server.port")),
    ("rackup", "--host|-o", Some("--port|-p")),
];

/// Makes the server at the end of a line listen where the node expects it, if it is a known one.
pub(super) fn with_address(line: &str) -> String {
    let (before, last) = shell::last_command(line);
    if let Some(start) = capture(r"^(.*manage\.py runserver)(?: \S*(?:\d|PORT\}?))?$", last) {
        return format!("{before}{start} {ADDRESS}:$PORT");
    }
    // A process in the background may be a proxy, which expects the server where it is.
    let known = OPTIONS.iter().find(|(server, ..)| starts(server, last) && !matches("[^&]&[^&]| -- ", line));
    let Some((_, address, port)) = known else { return line.to_owned() };
    let set = |command: &str, option: &str, value: &str| {
        let rest = shell::replace(command, &format!(r"\s({option})(=|\s+)\S+"), "");
        format!("{rest} {} {value}", option.split('|').next().unwrap_or_default())
    };
    before.to_owned()
        + &match port {
            Some(port) => set(&set(last, address, ADDRESS), port, "$PORT"),
            None => set(last, address, &format!("{ADDRESS}:$PORT")),
        }
}

fn starts(server: &str, command: &str) -> bool {
    matches(&format!(r"^(python[\d.]* -m |bundle exec )?({server})(\s|$)"), command)
}

/// Adds what follows from the command and the project's libraries, whatever its kind.
pub(super) fn fit(tree: &Tree, found: &mut Detected) {
    if found.server == Server::Files {
        return;
    }
    let last = shell::last_command(&found.line).1;
    if found.server == Server::Unknown
        && starts("gunicorn|uvicorn|fastapi run|functions-framework|waitress-serve", last)
    {
        found.server = Server::Known;
    }
    let settings = tree.find(r"gunicorn[^/]*\.py$", "^workers").map_or("", |path| tree.text(path));
    let count = capture(r"\s(?:-w|--workers)[= ]*(\d{1,2})\b", last)
        .or(capture(r"^workers *= *(\d{1,2})$", settings));
    let workers = count.and_then(|count| count.parse().ok()).unwrap_or(1_u32);
    // Before Python 3.13, it would count the host's cores.
    if count.is_none() && settings.contains("cpu_count") && starts("gunicorn", last) {
        found.set_shared("GUNICORN_CMD_ARGS", "--workers 1");
    }
    if found.line.contains("WEB_CONCURRENCY") {
        found.more.entry("env.WEB_CONCURRENCY".to_owned()).or_insert("1".into());
        found.shared.insert("WEB_CONCURRENCY".to_owned());
    }
    let libraries = tree.needs(HUGE).map(|_| 2048).or(tree.needs(LARGE).map(|_| 1024)).unwrap_or(0);
    found.memory_mb = found.memory_mb.max(libraries) + workers.saturating_sub(1) * WORKER_MB;
    if found.server == Server::Worker {
        return;
    }
    if found.server == Server::Known
        && let Some(file) = tree.find(python::SOURCES, AFTER_RESPONSE)
    {
        found.set("stop_grace_ms", TASK_GRACE);
        found.notes.push(format!(
            "the background tasks in {file} get {TASK_GRACE} to finish when an instance stops, as in a deployment; raise \
             `stop_grace_ms` for longer ones"
        ));
    }
    if let Some(library) = tree.needs(SESSIONS) {
        found.single_instance(&format!("{library} keeps its sessions in one process"));
        found.set("timeout_ms", LONG_POLL);
    }
    if tree.needs(SESSIONS).or_else(|| tree.needs(SOCKETS)).is_some() {
        found.concurrency = found.concurrency.max(SESSION_SLOTS);
    }
}

/// Sets `port` to the number in a source that does not read `PORT`.
pub(super) fn fixed_port(tree: &Tree, sources: &str, found: &mut Detected) {
    const NUMBER: &str = r#""(?:0\.0\.0\.0|127\.0\.0\.1|localhost|\[::\])?:(\d{2,5})"|(?:0, 0, [01]\]|0\.0\.[01]"), (\d{2,5})\)|(?i:\bport\b)(?:", | *:?= *)"?(\d{2,5})\b"#;
    let reads_port = tree.find(sources, r#""PORT""#).is_some();
    let file = if reads_port { None } else { tree.find(sources, NUMBER) };
    if let Some((file, port)) =
        file.and_then(|file| Some((file, capture(NUMBER, tree.text(file))?.parse::<u16>().ok()?)))
    {
        found.set("port", u32::from(port));
        found.notes.push(format!(
            "`port` is from {file}; with the process engine, the app must read the variable PORT instead"
        ));
    }
}
