//! `muster up` with projects as their own ecosystems lay them out, and what their programs find in a sandbox.

use std::fs;
use std::ops::Deref;
use std::os::unix::fs::PermissionsExt;

use muster_chaos::{Access, Cluster, Engine, Settings, SharedCluster};
use muster_testing::{DOCKER, Need};
use tempfile::TempDir;

use super::{done, run};
use crate::needs::SANDBOX;

pub(super) const PYTHON: Need = Need::program("python3");
pub(super) const PYTHON_HANDLER: &str =
    "command = ['python3', '-m', 'muster_handler', 'handler.py']\nprotocol = 'lines'\n";

/// Writes two versions of a wheel with a program and a `.pth` file.
const WHEELS: &str = r#"
import os, zipfile
os.mkdir("wheels")
for version in "12":
    info = f"tiny-{version}.dist-info/"
    files = {
        "tiny.py": f"import moved\nVERSION = {version}\ndef main(): print('tool', VERSION)",
        "tiny.pth": "elsewhere\n",
        "elsewhere/moved.py": "",
        info + "METADATA": f"Metadata-Version: 2.1\nName: tiny\nVersion: {version}\n",
        info + "WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
        info + "entry_points.txt": "[console_scripts]\ntool = tiny:main\n",
    }
    files[info + "RECORD"] = "".join(f"{path},,\n" for path in [*files, info + "RECORD"])
    with zipfile.ZipFile(f"wheels/tiny-{version}-py3-none-any.whl", "w") as wheel:
        for path, text in files.items():
            wheel.writestr(path, text)
"#;

/// A cluster, and a folder for projects.
pub(super) struct Desk<C = Cluster> {
    pub(super) cluster: C,
    pub(super) dir: TempDir,
}

impl Desk {
    pub(super) async fn new(engine: Engine) -> Desk {
        Desk::with(Settings::default().engine(engine)).await
    }

    pub(super) async fn with(settings: Settings) -> Desk {
        let cluster = Cluster::start(settings.nodes(1).patient()).await.unwrap();
        Desk { cluster, dir: TempDir::new().unwrap() }
    }
}

impl Desk<SharedCluster> {
    pub(super) async fn shared() -> Self {
        Desk { cluster: SharedCluster::join().await.unwrap(), dir: TempDir::new().unwrap() }
    }
}

impl<C: Deref<Target = Access>> Desk<C> {
    pub(super) fn write(&self, name: &str, files: &[(&str, &str)]) {
        for (path, text) in files {
            let path = self.dir.path().join(name).join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            let own_name =
                if path.ends_with("function.toml") { format!("name = '{name}'\n") } else { String::new() };
            fs::write(&path, own_name + text).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        }
    }

    pub(super) fn shell(&self, line: &str) -> (String, String) {
        done(&run(&self.cluster, self.dir.path(), &format!("export PIP_FIND_LINKS=$PWD/wheels; {line}")))
    }

    /// The function's response, and what `muster up` has said.
    pub(super) fn up(&self, name: &str, files: &[(&str, &str)]) -> (String, String) {
        self.write(name, files);
        let (response, said) =
            self.shell(&format!("muster up {name} >/dev/null; muster invoke {name} -X GET"));
        (response.trim().to_owned(), said)
    }

    pub(super) fn make_wheels(&self) {
        self.write(".", &[("wheels.py", WHEELS)]);
        self.shell("python3 wheels.py");
    }
}

#[test(slow, needs(SANDBOX, PYTHON))]
#[ignore = "left to .ci/full: runs slow external tools"]
async fn python_dependencies_work_as_in_a_virtual_environment() {
    let desk = Desk::new(Engine::Sandbox).await;
    desk.make_wheels();
    let handler = "import os, own, subprocess, tiny\ndef handle(event, context):\n    \
        return [tiny.VERSION, os.path.exists(own.__cached__), os.listdir('packages'), subprocess.getoutput('tool')]";
    let settings = format!("{PYTHON_HANDLER}env.PYTHONPATH = 'lib'");
    let files = [
        ("function.toml", settings.as_str()),
        ("pyproject.toml", "[project]\nname = 'a'\ndependencies = ['tiny']"),
        ("uv.lock", "package = [{ name = 'tiny', version = '1', source = { registry = 'x' } }]"),
        ("lib/own.py", ""),
        ("packages/prices.json", ""),
        ("handler.py", handler),
    ];
    assert_eq!(desk.up("a", &files).0, r#"[1, true, ["prices.json"], "tool 1"]"#);
    let (_, again) = desk.up("a", &[]);
    assert!(again.contains("unchanged") && !again.contains("installing"), "{again}");

    let settings = "command = ['tool']\nprotocol = 'stdio'";
    assert_eq!(desk.up("b", &[("function.toml", settings), ("requirements.txt", "tiny")]).0, "tool 2");
    let settings = "command = ['sh', '-c', 'tool; cat built']\nprotocol = 'stdio'\nbuild = 'tool >built'";
    assert_eq!(desk.up("b", &[("function.toml", settings)]).0, "tool 2\ntool 2");
}

#[test(needs(PYTHON))]
async fn a_project_without_dependencies_is_installed_too() {
    let desk = Desk::shared().await;
    let code = "import importlib.metadata as m, sys\ndef main(): print(m.version('shop'), sys.prefix != sys.base_prefix)";
    let files = [
        (
            "function.toml",
            "command = ['sh', '-c', 'cd / && shop && python -c \"import shop\"']\nprotocol = 'stdio'",
        ),
        ("pyproject.toml", "[project]\nname = 'shop'\nversion = '3'\nscripts.shop = 'shop:main'"),
        ("src/shop.py", code),
    ];
    assert_eq!(desk.up(desk.cluster.name("shop"), &files).0, "3 True");
}

#[test]
async fn a_password_of_a_compose_file_becomes_a_secret_once() {
    let desk = Desk::shared().await;
    let shop = desk.cluster.name("composed");
    let settings = format!(
        "command = ['printenv', 'PASSWORD']\nprotocol = 'stdio'\nsecret_env.PASSWORD = 'compose.{shop}.db.POSTGRES_PASSWORD'"
    );
    let services =
        "services: {web: {image: a}, db: {image: postgres, environment: ['POSTGRES_PASSWORD=${CHOSEN}']}}";
    let files =
        [("function.toml", settings.as_str()), ("compose.yaml", services), (".env", "CHOSEN=hunter2")];
    let (password, said) = desk.up(shop, &files);
    assert_eq!(password, "hunter2");
    assert!(said.contains("created the secret") && !said.contains("hunter2"), "{said}");
    assert_eq!(desk.up(shop, &[(".env", "CHOSEN=other")]).0, "hunter2");

    desk.shell(&format!("muster secret delete compose.{shop}.db.POSTGRES_PASSWORD --force"));
    let again = desk.up(shop, &[]).1;
    assert!(again.contains("had been deleted") && !said.contains("had been deleted"), "{again}");
}

fn deploy_procfile(desk: &Desk<impl Deref<Target = Access>>) {
    let shop = desk.cluster.name("shop");
    let files = [
        ("Procfile", "web: python -m http.server $PORT\r\n"),
        (".gitignore", ".env\n*.key"),
        (".env", ""),
        ("private.key", ""),
    ];
    let (listing, said) = desk.up(shop, &files);
    assert!(listing.contains("Procfile") && !listing.contains(".env"), "{listing}");
    assert!(!listing.contains("private.key"), "{listing}");
    for part in ["found a Procfile", "memory_mb = 512", "added `.env`", "Git ignores them: private.key\n"] {
        assert!(said.contains(part), "{part}\n{said}");
    }
    let (_, again) = desk.up(shop, &[]);
    assert!(again.contains("unchanged") && !again.contains("found"), "{again}");
}

#[test(needs(PYTHON))]
async fn a_project_without_a_function_file_runs_as_a_process() {
    deploy_procfile(&Desk::shared().await);
}

#[test(needs(SANDBOX, PYTHON))]
async fn a_project_without_a_function_file_runs_in_a_sandbox() {
    deploy_procfile(&Desk::new(Engine::Sandbox).await);
}

#[test(slow, needs(DOCKER, PYTHON))]
#[ignore = "left to .ci/full: depends on the speed of Docker"]
async fn a_project_without_a_function_file_runs_as_a_container() {
    deploy_procfile(&Desk::new(Engine::Docker).await);
}

#[test(slow, needs(Need::program("node"), Need::program("npm")))]
#[ignore = "left to .ci/full: runs slow external tools"]
async fn an_npm_project_runs_its_scripts_with_development_dependencies() {
    let desk = Desk::new(Engine::Process).await;
    let generator = "#!/usr/bin/env node\nrequire('fs').copyFileSync('source', process.argv[2])";
    let manifest = r#"{"name": "generate", "version": "1.0.0", "bin": "main.js"}"#;
    desk.write("generate", &[("package.json", manifest), ("main.js", generator)]);
    let package = r#"{"devDependencies": {"generate": "file:../generate"},
        "scripts": {"postinstall": "generate installed", "build": "generate built", "start": "node app.js"}}"#;
    let app = "const fs = require('fs'), read = (file) => fs.readFileSync(file, 'utf8');
        const answer = [read('installed'), read('built'), fs.existsSync('node_modules/generate')].join();
        require('http').createServer((_, response) => response.end(answer)).listen(process.env.PORT, '127.0.0.1');";
    assert_eq!(desk.up("a", &[("package.json", package), ("app.js", app), ("source", "1")]).0, "1,1,false");
    assert_eq!(desk.up("a", &[("source", "2")]).0, "2,2,false");
}

#[test(slow, needs(Need::program("node"), Need::program("npm")))]
async fn a_local_npm_dependency_brings_its_build_and_no_ignored_file() {
    let desk = Desk::new(Engine::Process).await;
    let file = "command = ['sh', '-c', 'cd node_modules/lib; find . -type f | sort; cat dist/*']\nprotocol = 'stdio'\n\
                build = 'mkdir -p \"my lib/dist\"; cp source \"my lib/dist/index.js\"'";
    let files = [
        ("function.toml", file),
        (".gitignore", "*.pem\ndist\ngenerated\n"),
        (".musterignore", "notes"),
        ("package.json", r#"{"dependencies": {"lib": "file:my lib"}}"#),
        ("source", "first"),
        ("my lib/package.json", r#"{"name": "lib", "version": "1.0.0", "main": "dist"}"#),
        ("my lib/generated/client.js", ""),
        ("my lib/key.pem", "key"),
        ("my lib/notes", ""),
        ("my lib/.env.local", "WORD=sesame"),
    ];
    let packed = "./dist/index.js\n./generated/client.js\n./package.json\n";
    assert_eq!(desk.up("a", &files).0.trim(), format!("{packed}first"));
    assert_eq!(desk.up("a", &[("source", "second")]).0.trim(), format!("{packed}second"));
    desk.shell("test -f 'a/my lib/key.pem' -a -f 'a/my lib/.env.local'");
}

#[test(needs(SANDBOX))]
async fn a_sandbox_has_a_locale_and_a_usable_tmp() {
    let desk = Desk::new(Engine::Sandbox).await;
    let script = "printf grün | wc -m; cp /bin/echo /tmp && /tmp/echo runs; head -c 40M /dev/zero >/tmp/a && echo fits; nproc";
    let files = [("function.toml", "command = ['sh', 'a.sh']\nprotocol = 'stdio'"), ("a.sh", script)];
    assert_eq!(desk.up("a", &files).0, "4\nruns\nfits\n1");
}

#[test(slow, needs(SANDBOX, Need::program("java"), Need::program("javac")))]
#[ignore = "left to .ci/full: runs slow external tools"]
async fn the_hosts_java_has_tls_and_sees_the_limits() {
    let desk = Desk::new(Engine::Sandbox).await;
    let source = r#"class App { public static void main(String[] arguments) throws Exception {
        Runtime jvm = Runtime.getRuntime();
        System.out.println(javax.net.ssl.SSLContext.getDefault().getProtocol() + " " + jvm.availableProcessors() + " " + (jvm.maxMemory() < 256 << 20));
    } }"#;
    let settings = "command = ['java', '-cp', '.', 'App']\nprotocol = 'stdio'\nmemory_mb = 256\nbuild = 'javac App.java'";
    assert_eq!(desk.up("a", &[("function.toml", settings), ("App.java", source)]).0, "Default 1 true");
}

#[test(needs(SANDBOX))]
#[ignore = "left to .ci/full: keeps its nodes busy for a long time"]
async fn a_program_that_cannot_be_executed_fails_its_deployment() {
    for engine in [Engine::Process, Engine::Sandbox] {
        let desk = Desk::new(engine).await;
        for protocol in ["http", "stdio"] {
            let settings = format!("command = ['./run']\nprotocol = '{protocol}'");
            desk.write(protocol, &[("function.toml", &settings), ("run", "#!/absent/sh\n")]);
            let (_, said) = desk.shell(&format!("! muster up {protocol}"));
            assert!(
                said.contains("run`") && said.contains("interpreter `/absent/sh` is not installed"),
                "{said}"
            );
        }
    }
}

#[test]
async fn files_from_windows_are_read() {
    let desk = Desk::shared().await;
    let name = desk.cluster.name("a");
    let utf16 = |text: &str| {
        format!("\u{feff}{text}\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()
    };
    fs::write(desk.dir.path().join("key"), utf16(desk.cluster.root_key())).unwrap();
    fs::write(
        desk.dir.path().join("a.json"),
        utf16(&format!(r#"{{"name": "{name}", "command": ["cat"], "protocol": "stdio"}}"#)),
    )
    .unwrap();
    let line = format!(
        "unset MUSTER_KEY; export MUSTER_KEY_FILE=key; muster deploy a.json --wait >&2; muster invoke {name} -d Ada"
    );
    assert_eq!(desk.shell(&line).0, "Ada");
}
