//! Connections to stock servers: the reuse probe, and the settings that decide without it.

use std::collections::BTreeSet;

use http::Method;
use muster_chaos::{Access, Engine, Settings};
use muster_testing::Need;
use serde_json::{Value, json};

use super::projects::{Desk, PYTHON};
use crate::needs::SANDBOX;

const NODE: Need = Need::program("node");
const REQUESTS: usize = 20;

/// It numbers its connections, and reads no body.
const NODE_SERVER: &str = "let connections = 0, probes = 0;
const id = require('node:crypto').randomUUID();
require('node:http').createServer((request, response) => {
  if (request.method == 'OPTIONS' && ++probes && process.env.SILENT) return;
  response.end(JSON.stringify({ connection: request.socket.number, probes, id }));
}).on('connection', socket => socket.number = ++connections).listen(process.env.PORT, process.env.MUSTER_BIND_ADDRESS);
";

/// It takes an unread body for the next request. `CHANGE` is code that changes the handler.
const PYTHON_SERVER: &str = "import http.server, json, os
paths = []
class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = 'HTTP/1.1'
    def do_GET(self):
        paths.append(self.path)
        body = json.dumps(paths).encode()
        self.send_response(200)
        self.send_header('Content-Length', len(body))
        self.end_headers()
        self.wfile.write(body)
    do_POST = do_GET
    def read_and_respond(self):
        self.rfile.read(int(self.headers.get('Content-Length', 0)))
        self.do_GET()
    exec(os.environ['CHANGE'])
http.server.ThreadingHTTPServer(('127.0.0.1', int(os.environ['PORT'])), Handler).serve_forever()
";

async fn desk(engine: Engine) -> Desk {
    Desk::with(Settings::shipped().engine(engine)).await
}

fn deploy_node(desk: &Desk, name: &str, settings: &str) {
    let settings = format!("command = ['node', 'server.js']\npublic = true\nscaling.max = 1\n{settings}");
    desk.up(name, &[("function.toml", &settings), ("server.js", NODE_SERVER)]);
}

/// A POST with a key, or without a body an anonymous GET.
async fn invoke(cluster: &Access, target: &str, body: Option<&'static str>) -> Value {
    let path = format!("/function/{target}");
    let request = match body {
        Some(body) => cluster.request(1, Method::POST, &path, Some(cluster.root_key())).body(body),
        None => cluster.request(1, Method::GET, &path, None),
    };
    let response = request.send().await.unwrap().error_for_status().unwrap();
    serde_json::from_str(&response.text().await.unwrap()).unwrap()
}

/// `probes`: how many requests of both probes the instance has received.
async fn check(desk: &Desk, name: &str, is_reused: bool, probes: u64) {
    for body in [Some("hello"), None] {
        let mut connections = BTreeSet::new();
        for _ in 0..REQUESTS {
            let seen = invoke(&desk.cluster, name, body).await;
            assert_eq!(seen["probes"], probes, "{name}");
            connections.insert(seen["connection"].as_u64().unwrap());
        }
        let expected = if is_reused { 1..=REQUESTS / 4 } else { REQUESTS..=REQUESTS };
        assert!(expected.contains(&connections.len()), "{name}, {body:?}: {connections:?}");
    }
}

#[test(needs(NODE))]
#[ignore = "left to .ci/full: depends on short timeouts"]
async fn evidence_or_the_spec_decides_whether_connections_are_reused() {
    let desk = desk(Engine::Process).await;
    for (name, settings, is_reused, probes) in [
        ("default", "", true, 4),
        ("checked", "readiness_path = '/'", true, 3),
        ("silent", "readiness_path = '/'\nenv.SILENT = 'yes'", false, 1),
        ("unprobed", "startup_probe = false", false, 0),
        ("always", "reuse_connections = 'always'", true, 1),
        ("never", "reuse_connections = 'never'", false, 1),
    ] {
        deploy_node(&desk, name, &format!("cpu_millis = 100\n{settings}"));
        check(&desk, name, is_reused, probes).await;
    }
}

#[test(needs(SANDBOX, NODE))]
#[ignore = "left to .ci/full: depends on short timeouts"]
async fn an_adopted_instance_keeps_the_evidence() {
    let desk = desk(Engine::Sandbox).await;
    deploy_node(&desk, "a", "");
    let before = invoke(&desk.cluster, "a", None).await;
    desk.cluster.kill(1).unwrap();
    desk.cluster.restart(1).await.unwrap();
    assert_eq!(invoke(&desk.cluster, "a", None).await["id"], before["id"]);
    check(&desk, "a", true, 4).await;
}

#[test(needs(PYTHON))]
async fn pythons_http_server_never_runs_a_body_as_a_request() {
    let desk = Desk::shared().await;
    for (name, change) in [
        ("stock", ""),
        ("renamed", "do_OPTIONS = do_GET; server_version = 'shop'"),
        ("reads-the-probe", "do_OPTIONS = read_and_respond"),
    ] {
        let name = desk.cluster.name(name);
        let settings = format!(
            "command = ['python3', 'server.py']\npublic = true\nscaling.max = 1\nenv.CHANGE = {change:?}"
        );
        desk.up(name, &[("function.toml", &settings), ("server.py", PYTHON_SERVER)]);
        for body in
            ["GET /forged HTTP/1.1\r\nHost: a\r\n\r\n", "GET /forged\r\n\r\n", "GET /forged\r\nRest: "]
        {
            for (path, body) in [("/first", Some(body)), ("/second", Some("")), ("/third", None)] {
                let seen = invoke(&desk.cluster, &format!("{name}{path}"), body).await;
                let seen = seen.as_array().unwrap();
                assert!(
                    seen.ends_with(&[json!(path)]) && !seen.contains(&json!("/forged")),
                    "{name}: {seen:?}"
                );
            }
        }
    }
}

#[test]
async fn traffic_settings_read_back_and_mistakes_are_explained() {
    let desk = Desk::shared().await;
    let name = desk.cluster.name("a");
    let write =
        |settings: &str| desk.write(name, &[("function.toml", &format!("command = ['true']\n{settings}"))]);
    let stored = async || {
        let function: Value = desk.cluster.get(1, &format!("/v1/functions/{name}")).await.unwrap();
        ["reuse_connections", "affinity", "anonymous_in_flight", "anonymous_requests_per_second"]
            .map(|field| function["spec"].get(field).cloned())
    };
    write(
        "reuse_connections = 'auto'\naffinity = { header = 'Mcp-Session-Id' }\nanonymous_in_flight = 7\n\
         anonymous_requests_per_second = 9",
    );
    desk.shell(&format!("muster deploy {name}"));
    write("");
    desk.shell(&format!("muster deploy {name}"));
    assert_eq!(stored().await, [None, None, None, None]);
    desk.cluster
        .request(1, Method::POST, &format!("/v1/functions/{name}/rollback"), Some(desk.cluster.root_key()))
        .header("content-type", "application/json")
        .body("{}")
        .send()
        .await
        .unwrap()
        .error_for_status()
        .unwrap();
    let written = [json!("auto"), json!({ "header": "Mcp-Session-Id" }), json!(7), json!(9)];
    assert_eq!(stored().await, written.map(Some));
    let (shown, _) = desk.shell(&format!("muster functions {name}; muster versions {name}"));
    for part in ["header Mcp-Session-Id", "7 in flight", "9 a second", "reused if safe", "affinity removed"] {
        assert!(shown.contains(part), "{part}: {shown}");
    }
    for (settings, cause) in [
        ("reuse_connections = 'yes'", "`auto`, `always`, `never`"),
        ("affinity = 'io'", "`header` or `cookie`"),
        ("affinity = { header = 'a', cookie = 'b' }", "exactly one"),
        ("affinity.header = 'Muster-Account'", "never passed"),
        ("anonymous_in_flight = 0", "between 1 and 1000000"),
    ] {
        write(settings);
        let (_, said) = desk.shell(&format!("! muster deploy {name}"));
        assert!(said.contains(cause) && said.contains("line 3"), "{said}");
    }
}
