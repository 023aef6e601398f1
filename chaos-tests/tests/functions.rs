//! From `muster new` to an answer, in each language that is installed here.

#![expect(clippy::unwrap_used, reason = "test code may panic")]

mod accessory_projects;
mod ahead;
mod apps;
mod cloning;
mod closed;
mod commands;
mod compose;
mod configuration;
mod consequences;
mod declared;
mod departures;
mod deployment_plans;
mod environments;
pub(crate) mod guides;
mod hosting;
mod interpreters;
mod kinds;
mod last_night;
mod limited_keys;
mod links;
mod money;
mod pieces;
mod projects;
mod reloads;
mod replaced_secrets;
mod restore;
mod reuse;
mod sleep;
mod teams;
mod tenant_commands;
mod tenant_jobs;
mod tenant_requests;
mod tunnel;
mod undelete;
mod up;
mod upgraded;
mod visits;
mod volumes;
mod work;

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;

use muster_chaos::cluster::programs;
use muster_chaos::{Access, Cluster, Engine, Settings, SharedCluster};
use muster_testing::wait::{DEADLINE, holds_blocking};
use muster_testing::{DOCKER, Need};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

/// Scripts that answer with the letters of the body, and need the interpreter's standard library.
const PERL: &str = "use JSON::PP; local $/; print encode_json([split //, <STDIN>])";
const RUBY: &str = "require 'json'; print JSON.generate($stdin.read.chars)";

/// A command line that runs in a folder, with logins of its own. `muster` is the program under test.
pub(crate) fn shell(dir: &Path, line: &str) -> Command {
    let path = std::env::join_paths(
        std::iter::once(programs::built().to_owned())
            .chain(std::env::split_paths(&std::env::var_os("PATH").unwrap())),
    );
    let mut command = Command::new("bash");
    command.args(["-ec", line]).current_dir(dir).env("PATH", path.unwrap()).env("XDG_CONFIG_HOME", dir);
    for variable in ["MUSTER_URL", "MUSTER_KEY", "MUSTER_KEY_FILE"] {
        command.env_remove(variable);
    }
    // The tools that `muster up` runs must not download anything.
    command.envs([
        ("CARGO_NET_OFFLINE", "true"),
        ("GOPROXY", "off"),
        ("GOTOOLCHAIN", "local"),
        ("PIP_NO_INDEX", "1"),
        ("UV_NO_INDEX", "1"),
        ("UV_PYTHON_DOWNLOADS", "never"),
        ("npm_config_offline", "true"),
        ("npm_config_update_notifier", "false"),
    ]);
    command
}

/// Runs a command line with the root key. The first address is that of a dead node.
fn run(cluster: &Access, dir: &Path, line: &str) -> Output {
    let mut command = shell(dir, line);
    command.env("MUSTER_URL", format!("http://127.0.0.1:1,{}", cluster.url(cluster.numbers()[0])));
    command.env("MUSTER_KEY", cluster.root_key()).output().unwrap()
}

fn done(output: &Output) -> (String, String) {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let out = text(&output.stdout);
    let errors = text(&output.stderr);
    assert!(output.status.success(), "{out}\n{errors}");
    (out, errors)
}

/// One node, because each makes an image of the host's own runtime, which takes seconds.
async fn docker_node() -> Cluster {
    Cluster::start(Settings::default().engine(Engine::Docker).nodes(1)).await.unwrap()
}

async fn create_deploy_and_invoke(cluster: &Access, language: &str) -> TempDir {
    let dir = TempDir::new().unwrap();
    let name = cluster.name(&format!("hello-{language}"));
    done(&run(cluster, dir.path(), &format!("muster new {name} --lang {language}")));
    let (how, _) = done(&run(cluster, dir.path(), &format!("muster up {name}")));
    // The printed commands can be pasted into a shell.
    let lines: Vec<&str> = how.lines().collect();
    assert_eq!(lines.len(), 2, "{how}");
    for line in lines {
        assert_eq!(done(&run(cluster, dir.path(), line)).0, "Hello, Ada!\n", "{line}");
    }
    let (_, again) = done(&run(cluster, dir.path(), &format!("muster up {name}")));
    assert!(again.contains("unchanged: version 1"), "{again}");
    dir
}

async fn deploy_script(cluster: &Access, interpreter: &str, script: &str) {
    let dir = TempDir::new().unwrap();
    let name = cluster.name("a");
    let settings = format!("name = '{name}'\ncommand = ['{interpreter}', 'letters']\nprotocol = 'stdio'\n");
    fs::create_dir(dir.path().join("a")).unwrap();
    fs::write(dir.path().join("a/function.toml"), settings).unwrap();
    fs::write(dir.path().join("a/letters"), script).unwrap();
    let (letters, _) =
        done(&run(cluster, dir.path(), &format!("muster up a >&2; muster invoke {name} -d Ada")));
    assert_eq!(letters, r#"["A","d","a"]"#);
}

async fn deploy_and_change(cluster: &Access) {
    let name = cluster.name("hello-shell");
    let dir = create_deploy_and_invoke(cluster, "shell").await;
    fs::write(dir.path().join(name).join("handler.sh"), "echo changed\n").unwrap();
    let (_, changed) = done(&run(cluster, dir.path(), &format!("muster up {name}")));
    assert!(changed.contains("version 2"), "{changed}");
    assert_eq!(done(&run(cluster, dir.path(), &format!("muster invoke {name}"))).0, "changed\n");
}

/// Defines two tests for each language, which need its program: one with processes and one with containers.
macro_rules! languages {
    ($($(#[$tier:meta])* $language:ident: $program:literal, $test:ident($($argument:expr),*);)*) => {$(
        mod $language {
            use super::*;

            #[test(needs(Need::program($program), Need::program("curl")))]
            $(#[$tier])*
            async fn runs_as_a_process() {
                let cluster = SharedCluster::join().await.unwrap();
                $test(&cluster, $($argument),*).await;
            }

            #[test(needs(DOCKER, Need::program($program), Need::program("curl")))]
            #[ignore = "left to .ci/full: depends on the speed of Docker"]
            async fn runs_as_a_container() {
                let cluster = docker_node().await;
                $test(&cluster, $($argument),*).await;
            }
        }
    )*};
}

languages! {
    python: "python3", create_deploy_and_invoke("python");
    node: "node", create_deploy_and_invoke("node");
    #[ignore = "left to .ci/full: runs a compiler"]
    rust: "cargo", create_deploy_and_invoke("rust");
    #[ignore = "left to .ci/full: runs a compiler"]
    go: "go", create_deploy_and_invoke("go");
    sh: "sh", deploy_and_change();
    perl: "perl", deploy_script("perl", PERL);
    ruby: "ruby", deploy_script("ruby", RUBY);
}

#[test(needs(DOCKER, Need::program("python3"), Need::program("curl")))]
#[ignore = "left to .ci/full: depends on the speed of Docker"]
async fn a_dockerfile_is_built_and_deployed() {
    let cluster = docker_node().await;
    let dir = create_deploy_and_invoke(&cluster, "python").await;
    // The template's base image is in a public registry, so the image of another function replaces it. A builder may
    // look up the base in its registry; nothing can listen at port 0.
    let line = format!(
        "image=$(docker ps --filter label=muster.cluster={id} --filter label=muster.function=hello-python \
         --format '{{{{.Image}}}}' | head -n 1)
        muster new hello-docker --lang docker >&2
        base=127.0.0.1:0/muster-base:{id}
        docker tag $image $base
        sed -i \"s|^FROM .*|FROM $base|\" hello-docker/Dockerfile
        echo key >hello-docker/deploy.pem; echo '*.pem' >>hello-docker/.gitignore
        printf 'COPY . /all\\nRUN test -f /all/Dockerfile -a ! -e /all/deploy.pem\\n' >>hello-docker/Dockerfile
        muster up hello-docker | sh
        docker rmi --force function-hello-docker $base >&2",
        id = cluster.id()
    );
    assert_eq!(done(&run(&cluster, dir.path(), &line)).0, "Hello, Ada!\n".repeat(2));
}

/// `muster run`, with the lines that it prints.
struct LocalRunProcess(Child, Receiver<String>);

impl LocalRunProcess {
    fn start(dir: &Path) -> Self {
        let mut command = Command::new(programs::built().join("muster"));
        command.args(["run", "--port", "0"]).current_dir(dir).stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        let (lines, printed) = channel();
        let errors = BufReader::new(child.stderr.take().unwrap());
        thread::spawn(move || errors.lines().map_while(Result::ok).try_for_each(|line| lines.send(line)));
        LocalRunProcess(child, printed)
    }

    fn wait_for(&self, text: &str) -> String {
        loop {
            let line = self.1.recv_timeout(DEADLINE);
            let line = line.unwrap_or_else(|_| panic!("`{text}` was not printed"));
            if line.contains(text) {
                return line;
            }
        }
    }
}

impl Drop for LocalRunProcess {
    fn drop(&mut self) {
        // It has ended unless the test fails.
        let _ended = kill(Pid::from_raw(self.0.id().try_into().unwrap()), Signal::SIGTERM);
        let _ended = self.0.wait();
    }
}

/// The whole answer to a POST.
fn post(address: &str) -> String {
    let mut connection = TcpStream::connect(address).unwrap();
    connection
        .write_all(b"POST / HTTP/1.1\r\nHost: a\r\nConnection: close\r\nContent-Length: 0\r\n\r\n")
        .unwrap();
    let mut answer = String::new();
    connection.read_to_string(&mut answer).unwrap();
    answer
}

#[test]
fn a_local_run_loads_changes_without_a_failed_request() {
    let dir = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| fs::write(dir.path().join(name), text).unwrap();
    write("function.toml", "name = 'a'\nprotocol = 'stdio'\ncommand = ['sh', 'a.sh']\nconcurrency = 8\n");
    write("a.sh", "echo one; echo a line for the log >&2");
    let mut local = LocalRunProcess::start(dir.path());
    let address = local.wait_for("runs at http://");
    let address = address.split("http://").nth(1).unwrap().split(';').next().unwrap().to_owned();
    assert!(post(&address).ends_with("one\n"));
    local.wait_for("a line for the log");

    write("a.sh", "sleep 0.1; echo two");
    holds_blocking(|| {
        let answer = post(&address);
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
        answer.ends_with("two\n")
    });

    write("function.toml", "name = 'a'\nprotocol = 'stdin'\ncommand = ['sh', 'a.sh']\n");
    let why = local.wait_for("the old code continues");
    assert!(why.contains("`protocol`"), "{why}");
    assert!(post(&address).ends_with("two\n"));

    kill(Pid::from_raw(local.0.id().try_into().unwrap()), Signal::SIGINT).unwrap();
    assert!(local.0.wait().unwrap().success());
    assert!(TcpStream::connect(&address).is_err());
}
