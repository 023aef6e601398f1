//! What an application needs of its host: new versions, shared dependencies, file times, large bodies, services and labels.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener};

use muster_chaos::{Engine, Settings};
use muster_testing::wait::holds_blocking;
use muster_testing::{DOCKER, ROOT};

use super::projects::{Desk, PYTHON, PYTHON_HANDLER};
use crate::needs::SANDBOX;

/// Like gunicorn, it listens first and loads the application later.
const SERVER: &str = "import os
from wsgiref.simple_server import make_server
def serve(request, respond):
    import app
    respond('200 OK', [])
    return [app.handle(request).encode()]
make_server(os.environ.get('MUSTER_BIND_ADDRESS', ''), int(os.environ['PORT']), serve).serve_forever()
";
const SERVER_SETTINGS: &str = "command = ['python3', 'server.py']\n";

#[test(slow, needs(PYTHON))]
#[ignore = "left to .ci/full: waits for long timeouts"]
async fn a_broken_version_does_not_replace_a_working_one() {
    let desk = Desk::new(Engine::Process).await;
    let files =
        [("function.toml", SERVER_SETTINGS), ("server.py", SERVER), ("app.py", "handle = lambda _: 'one'")];
    assert_eq!(desk.up("a", &files).0, "one");
    let silent = "import os\nos._exit(3)";
    for (code, cause) in [("import typo", "responds with 500"), (silent, "exited with code 3")] {
        desk.write("a", &[("app.py", code)]);
        let (response, said) = desk.shell("if muster up a >&2; then exit 1; fi; muster invoke a -X GET");
        assert!(response.trim() == "one" && said.contains(cause), "{response}\n{said}");
    }
    let unchecked = format!("{SERVER_SETTINGS}startup_probe = false");
    desk.write("a", &[("function.toml", &unchecked), ("app.py", "import typo")]);
    desk.shell("muster up a");
}

#[test(needs(PYTHON))]
async fn a_function_sets_its_own_limit_for_bodies() {
    let desk = Desk::shared().await;
    let [a, b] = desk.cluster.names(["a", "b"]);
    let app =
        "handle = lambda request: str(len(request['wsgi.input'].read(int(request['CONTENT_LENGTH'] or 0))))";
    let settings = format!("{SERVER_SETTINGS}body_max_bytes = 8000000");
    desk.up(a, &[("function.toml", &settings), ("server.py", SERVER), ("app.py", app)]);
    desk.up(b, &[("function.toml", SERVER_SETTINGS), ("server.py", SERVER), ("app.py", app)]);
    let post = |name, bytes| {
        let url = format!("{}/function/{name}", desk.cluster.url(1));
        let curl = format!(
            "curl -s -w ' %{{http_code}}' -H \"Authorization: Bearer $MUSTER_KEY\" --data-binary @- {url}"
        );
        desk.shell(&format!("head -c {bytes} /dev/zero | {curl}")).0
    };
    assert_eq!(post(a, 8_000_000), "8000000 200");
    for refused in [post(a, 8_000_001), post(b, 8_000_000)] {
        assert!(refused.ends_with(" 413"), "{refused}");
    }
}

async fn share_dependencies(engine: Engine) -> Desk {
    let desk = Desk::new(engine).await;
    desk.make_wheels();
    let handler = |text| format!("import tiny\ndef handle(event, context): return ['{text}', tiny.VERSION]");
    let files =
        [("function.toml", PYTHON_HANDLER), ("requirements.txt", "tiny"), ("handler.py", &handler("a"))];
    let (response, said) = desk.up("a", &files);
    assert!(response == r#"["a", 2]"# && said.contains("dependencies"), "{response}\n{said}");
    let (response, said) = desk.up("a", &[("handler.py", &handler("b"))]);
    assert!(response == r#"["b", 2]"# && said.contains("already has the dependencies"), "{response}\n{said}");
    assert_eq!(desk.cluster.client().packages().await.unwrap().len(), 3);
    assert_eq!(desk.up("a", &[("requirements.txt", "tiny==1")]).0, r#"["b", 1]"#);
    desk
}

/// After a restart of the node, too.
async fn share_dependencies_on_disk(engine: Engine) {
    let desk = share_dependencies(engine).await;
    let copies = desk.shell(&format!("find {} -type f -name tiny.py", desk.cluster.dir().display())).0;
    assert_eq!(copies.lines().count(), 2, "{copies}");
    desk.cluster.kill(1).unwrap();
    desk.cluster.restart(1).await.unwrap();
    assert_eq!(desk.shell("muster rollback a >&2; muster invoke a").0.trim(), r#"["b", 2]"#);
}

#[test(slow, needs(PYTHON))]
#[ignore = "left to .ci/full: runs slow external tools"]
async fn processes_share_dependencies() {
    share_dependencies_on_disk(Engine::Process).await;
}

#[test(slow, needs(SANDBOX, PYTHON))]
#[ignore = "left to .ci/full: runs slow external tools"]
async fn sandboxes_share_dependencies() {
    share_dependencies_on_disk(Engine::Sandbox).await;
}

#[test(slow, needs(DOCKER, PYTHON))]
#[ignore = "left to .ci/full: depends on the speed of Docker"]
async fn containers_get_shared_dependencies() {
    share_dependencies(Engine::Docker).await;
}

#[test(needs(SANDBOX))]
async fn file_times_rise_with_each_version_and_with_a_rollback() {
    for engine in [Engine::Process, Engine::Sandbox] {
        let desk = Desk::new(engine).await;
        let settings = "command = ['stat', '-c', '%Y', 'page']\nprotocol = 'stdio'";
        let first = desk.up("a", &[("function.toml", settings), ("page", "1")]).0;
        let second = desk.up("a", &[("page", "2")]).0;
        let third = desk.shell("muster rollback a >&2; muster invoke a").0;
        let times = [first, second, third].map(|time| time.trim().parse::<u64>().unwrap());
        let written = fs::metadata(desk.dir.path()).unwrap().modified().unwrap();
        let written = written.duration_since(std::time::UNIX_EPOCH).unwrap().as_secs();
        assert!(
            times.is_sorted_by(|a, b| a < b) && times[0].abs_diff(written) < 600,
            "{engine:?}: {times:?}"
        );
    }
}

/// An HTTP server on loopback, which ends with the test's process.
fn serve(text: &'static str) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            BufReader::new(&client).lines().map_while(Result::ok).find(String::is_empty);
            let _gone = write!(client, "HTTP/1.0 200 OK\r\n\r\n{text}");
        }
    });
    address
}

#[test(slow, needs(ROOT, SANDBOX, PYTHON))]
#[ignore = "left to .ci/full: keeps its nodes busy for a long time"]
async fn a_function_reaches_its_service_across_a_restart_and_a_move() {
    let desk = Desk::new(Engine::Sandbox).await;
    let [first, second] = ["first", "second"].map(serve);
    let handler = "import urllib.request\ndef handle(port, context):\n    try: \
        return urllib.request.urlopen(f'http://db.internal:{port}').read()\n    except OSError: return 'refused'";
    let settings = format!("{PYTHON_HANDLER}services = ['db']\negress = []\nscaling.min = 1");
    desk.write("a", &[("function.toml", &settings), ("handler.py", handler)]);
    assert!(desk.shell("! muster up a").1.contains("muster service set db"));
    let becomes = |port: u16, text: &str| {
        holds_blocking(|| desk.shell(&format!("muster invoke a -d {port} || true")).0.contains(text));
    };
    desk.shell(&format!("muster service set db {first}; muster up a"));
    becomes(first.port(), "first");
    desk.cluster.kill(1).unwrap();
    desk.cluster.restart(1).await.unwrap();
    becomes(first.port(), "first");
    assert!(
        desk.shell(&format!("muster service set db {second} >&2; muster service list"))
            .0
            .contains(&second.to_string())
    );
    becomes(second.port(), "second");
    desk.shell("muster service delete db");
    becomes(second.port(), "refused");
}

#[test]
async fn placement_needs_a_node_with_the_labels() {
    let desk = Desk::with(Settings::default().set("labels.gpu", "yes")).await;
    let settings =
        |value| format!("command = ['echo', 'here']\nprotocol = 'stdio'\nplacement.gpu = '{value}'");
    assert_eq!(desk.up("a", &[("function.toml", &settings("yes"))]).0, "here");
    desk.write("b", &[("function.toml", &settings("no"))]);
    assert!(desk.shell("! muster up b").1.contains("`placement`"));
}

/// Writes an image with `faulty` and its libraries as `layout.tar`, without a name and with `./` before each path, as `tar` does.
const OCI_LAYOUT: &str = r#"
import hashlib, json, pathlib, platform, re, shutil, subprocess
blobs = pathlib.Path("layout/blobs/sha256")
blobs.mkdir(parents=True)
def add(kind, content):
    content = content if isinstance(content, bytes) else json.dumps(content).encode()
    digest = hashlib.sha256(content).hexdigest()
    (blobs / digest).write_bytes(content)
    return {"mediaType": f"application/vnd.oci.image.{kind}", "digest": f"sha256:{digest}", "size": len(content)}
program = shutil.copy(shutil.which("faulty"), "./app")
libraries = re.findall(r"/\S+", subprocess.run(["ldd", program], capture_output=True, text=True).stdout)
layer = add("layer.v1.tar", subprocess.check_output(["tar", "-ch", program, *libraries]))
config = add("config.v1+json", {
    "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()], "os": "linux",
    "config": {"Entrypoint": ["/app"], "Env": ["MODE=echo"]}, "rootfs": {"type": "layers", "diff_ids": [layer["digest"]]},
})
manifest = add("manifest.v1+json", {"schemaVersion": 2, "config": config, "layers": [layer]})
pathlib.Path("layout/index.json").write_text(json.dumps({"schemaVersion": 2, "manifests": [manifest]}))
pathlib.Path("layout/oci-layout").write_text('{"imageLayoutVersion": "1.0.0"}')
subprocess.check_call(["tar", "-cf", "layout.tar", "-C", "layout", "."])
"#;

#[test(needs(SANDBOX, PYTHON))]
async fn an_image_in_the_oci_layout_is_deployed() {
    let desk = Desk::new(Engine::Sandbox).await;
    desk.write(".", &[("layout.py", OCI_LAYOUT), ("a.toml", "name = 'a'")]);
    let line = "python3 layout.py; muster deploy a.toml --image-archive layout.tar --wait >&2; muster invoke a -d 'from a layout'";
    let (response, _) = desk.shell(line);
    assert!(response.contains("from a layout"), "{response}");
}

/// It responds with a number that is new at each start.
const ON_LOCALHOST: &str = "import os, socket, time
from wsgiref.simple_server import WSGIServer, make_server
started = str(time.time_ns()).encode()
def serve(request, respond):
    respond('200 OK', [])
    return [started]
class Server(WSGIServer):
    address_family = socket.AF_INET6 if ':' in os.environ['AT'] else socket.AF_INET
make_server(os.environ['AT'], int(os.environ['PORT']), serve, Server).serve_forever()
";

#[test(needs(SANDBOX, PYTHON))]
async fn a_server_on_localhost_is_reached_also_after_a_restart_of_its_node() {
    let desk = Desk::new(Engine::Sandbox).await;
    let mut servers = vec![("a", "0.0.0.0"), ("b", "127.0.0.1")];
    if TcpListener::bind("[::1]:0").is_ok() {
        servers.push(("c", "::1"));
    }
    let mut responses = Vec::new();
    for (name, address) in servers {
        let settings = format!("{SERVER_SETTINGS}env.AT = '{address}'\nscaling.min = 1");
        responses.push((name, desk.up(name, &[("function.toml", &settings), ("server.py", ON_LOCALHOST)]).0));
    }
    desk.cluster.kill(1).unwrap();
    desk.cluster.restart(1).await.unwrap();
    for (name, response) in responses {
        assert_eq!(desk.shell(&format!("muster invoke {name}")).0.trim(), response, "{name}");
    }
}
