//! An app changes as one unit with its workers and scheduled commands.

use std::fs;

use muster_chaos::Engine;
use muster_testing::wait::until_blocking;

use super::projects::Desk;
use crate::needs::SANDBOX;

const WEB: &str = "command = ['cat', 'edition']\nprotocol = 'stdio'\ncpu_millis = 50\nmemory_mb = 32\n";

impl Desk {
    /// Waits until a shell line prints something.
    #[track_caller]
    pub(super) fn eventually(&self, line: &str, part: &str) {
        let prints = || {
            let said = self.shell(&format!("{line} || true")).0;
            anyhow::ensure!(said.contains(part), "`{line}` prints:\n{said}");
            Ok(())
        };
        until_blocking(part, prints).unwrap();
    }
}

#[test(slow)]
async fn workers_follow_a_rollback_and_a_deployment_whose_cli_has_died() {
    let desk = Desk::new(Engine::Process).await;
    let gate = desk.dir.path().join("gate");
    let file = format!(
        "{WEB}release = 'echo migrating $(cat edition); until [ -e {} ]; do sleep 0.1; done'\n\
         workers.mail = {{ command = ['sleep', '600'], count = 2, memory_mb = '16MiB' }}",
        gate.display()
    );
    fs::write(&gate, "").unwrap();
    desk.up("shop", &[("function.toml", &file), ("edition", "one")]);
    let worker: serde_json::Value =
        serde_json::from_str(&desk.shell("muster functions shop-mail -o json").0).unwrap();
    assert_eq!((&worker["instances"]["ready"], &worker["spec"]["memory_mb"]), (&2.into(), &16.into()));

    fs::remove_file(&gate).unwrap();
    desk.write("shop", &[("edition", "two")]);
    desk.shell("muster up shop >/dev/null 2>&1 & until muster logs shop | grep 'migrating two'; do sleep 0.2; done; kill -9 $!");
    assert_eq!(desk.shell("muster exec shop-mail cat edition").0, "one");
    fs::write(&gate, "").unwrap();
    desk.eventually("muster exec shop-mail cat edition", "two");
    desk.shell("muster rollback shop");
    assert_eq!(
        desk.shell("muster invoke shop -X GET; muster exec shop-mail cat edition").0.replace('\n', ""),
        "oneone"
    );
}

#[test]
async fn a_key_that_ends_during_the_release_leaves_no_doubt_about_the_deployment() {
    let desk = Desk::new(Engine::Process).await;
    let gate = desk.dir.path().join("gate");
    let file =
        format!("{WEB}release = 'echo migrating; until [ -e {} ]; do sleep 0.1; done'", gate.display());
    desk.write("shop", &[("function.toml", &file), ("edition", "one")]);
    let (_, said) = desk.shell(
        "muster accounts create ci --grant shop --action manage --key-file ci.key
         muster up shop --key-file ci.key & until muster logs shop | grep migrating; do sleep 0.2; done
         muster keys revoke ci $(muster keys list ci -o json | grep -m1 '\"id\"' | cut -d'\"' -f4); ! wait $!",
    );
    assert!(said.contains("the cluster has version 1 of `shop`, and puts it into service"), "{said}");
    fs::write(&gate, "").unwrap();
    desk.eventually("muster invoke shop -X GET", "one");
}

/// Deploys edition `one`, and leaves edition `two` in the directory. Its release waits for the file `gate-two`.
async fn with_a_held_release() -> Desk {
    let desk = Desk::new(Engine::Process).await;
    let file = format!(
        "{WEB}secrets = ['token']\n\
         release = 'echo migrating $(cat edition); until [ -e {}/gate-$(cat edition) ]; do sleep 0.1; done'",
        desk.dir.path().display()
    );
    desk.shell("touch gate-one; echo old | muster secret set token");
    assert_eq!(desk.up("shop", &[("function.toml", &file), ("edition", "one")]).0, "one");
    desk.write("shop", &[("edition", "two")]);
    desk
}

#[test]
async fn a_deployment_that_is_rolled_back_during_its_release_fails() {
    let desk = with_a_held_release().await;
    let (_, said) = desk.shell(
        "muster up shop & until muster logs shop | grep 'migrating two'; do sleep 0.2; done
         muster rollback shop; touch gate-two; ! wait $!",
    );
    assert!(said.contains("version 2 of `shop` was overtaken: version 3 serves instead"), "{said}");
    assert_eq!(desk.shell("muster invoke shop -X GET").0.trim(), "one");
}

#[test]
async fn a_deployment_fails_if_another_function_has_taken_its_name() {
    let desk = Desk::new(Engine::Process).await;
    let gate = desk.dir.path().join("gate");
    let held = format!("{WEB}release = 'until [ -e {} ]; do sleep 0.1; done'", gate.display());
    desk.write("first", &[("function.toml", &held), ("edition", "one")]);
    desk.write("second", &[("function.toml", WEB), ("edition", "one")]);
    desk.shell("mkdir both; cp -r first second both; echo two >second/edition");
    let (_, said) = desk.shell(
        "muster apply both --wait & until muster functions second; do sleep 0.2; done
         muster delete second --force --yes; muster up second; touch gate; ! wait $!",
    );
    assert!(said.contains("function `first` is ready"), "{said}");
    assert!(said.contains("`second` was deleted meanwhile"), "{said}");
}

#[test]
async fn a_deployment_succeeds_although_its_secret_changes_during_its_release() {
    let desk = with_a_held_release().await;
    let (_, said) = desk.shell(
        "muster up shop & until muster logs shop | grep 'migrating two'; do sleep 0.2; done
         echo new | muster secret set token; touch gate-two; wait $!",
    );
    assert!(said.contains("`shop` is ready, version 3"), "{said}");
    assert_eq!(desk.shell("muster invoke shop -X GET").0.trim(), "two");
}

#[test]
async fn a_secret_is_in_use_while_its_version_serves_behind_a_failed_deployment() {
    let desk = Desk::new(Engine::Process).await;
    let file = "command = ['printenv', 'TOKEN']\nprotocol = 'stdio'\n";
    desk.shell("printf one | muster secret set old; printf two | muster secret set new");
    desk.up("shop", &[("function.toml", &format!("{file}secret_env.TOKEN = 'old'"))]);
    for failing in [format!("{file}release = 'false'\n"), "command = ['false']\n".to_owned()] {
        desk.write("shop", &[("function.toml", &format!("{failing}secret_env.TOKEN = 'new'"))]);
        let (shown, said) =
            desk.shell("! muster up shop >&2; muster secret show old; ! muster secret delete old");
        assert!(said.contains("its version 1 serves until a deployment succeeds"), "{said}");
        assert!(shown.contains("shop"), "{shown}");
        assert_eq!(desk.shell("muster invoke shop -X GET").0.trim(), "one");
    }

    desk.up("shop", &[("function.toml", &format!("{file}secret_env.TOKEN = 'new'"))]);
    assert_eq!(desk.shell("muster secret delete old; muster invoke shop -X GET").0.trim(), "two");
}

#[test]
async fn a_scheduled_command_runs_with_the_code_of_the_version_in_service() {
    let desk = Desk::new(Engine::Process).await;
    let file = |more: &str| {
        format!(
            "{WEB}{more}\nretry.attempts = 1\nschedules = [\n\
             {{ name = 'tick', cron = '* * * * * *', command = 'echo cleaned $(cat edition)' }},\n\
             {{ name = 'broken', cron = '@yearly', command = 'echo tried $(cat edition); exit 3' }}]"
        )
    };
    desk.up("shop", &[("function.toml", &file("")), ("edition", "one")]);
    desk.eventually("muster logs shop", "cleaned one");
    assert!(desk.shell("muster schedule show shop tick").0.starts_with("Command  echo cleaned"));
    desk.write("shop", &[("function.toml", &file("release = 'false'")), ("edition", "two")]);
    desk.shell("! muster up shop; muster schedule run shop broken");
    desk.eventually("muster calls -o json", "the command exited with code 3");
    let said = desk.shell("muster logs shop; muster audit").0;
    assert!(
        said.contains("tried one") && !said.contains(" two") && !said.contains("function.exec"),
        "{said}"
    );
    desk.up("shop", &[("function.toml", &file(""))]);
    desk.eventually("muster logs shop", "cleaned two");
}

#[test]
async fn a_rollback_names_the_volume_that_it_leaves_behind() {
    let desk = Desk::new(Engine::Process).await;
    let with_volume = format!("{WEB}volumes = [{{ name = 'data', path = 'data' }}]");
    for (file, edition) in [(WEB, "one"), (&with_volume, "two"), (&with_volume, "three")] {
        desk.up("shop", &[("function.toml", file), ("edition", edition)]);
    }
    desk.shell("muster rollback shop --to 2");
    assert!(desk.shell("! muster rollback shop --to 1").1.contains("the files in its volume `data` behind"));
}

#[test]
async fn an_import_makes_one_version_or_none() {
    let desk = Desk::new(Engine::Process).await;
    // Several records of the log, and more secrets than a cluster of release 1.0 allows.
    let import = |word: &str| {
        let lines: Vec<_> = (0..60).map(|number| format!("V{number}={}", word.repeat(500))).collect();
        desk.write(".", &[("app.env", &lines.join("\n"))]);
        desk.shell("muster secret import app.env --prefix shop.").0
    };
    let version = || desk.shell("muster functions shop -o json | grep -m1 '\"version\"' | tr -cd 0-9").0;
    let file = format!("command = ['printenv', 'V59']\nprotocol = 'stdio'\n{}", import("one"));
    desk.shell("muster secret import app.env --prefix other.");
    desk.up("shop", &[("function.toml", &file)]);
    import("one");
    assert_eq!(version(), "1");
    import("two");
    assert_eq!((version(), desk.up("shop", &[]).0), ("2".to_owned(), "two".repeat(500)));
    let (table, said) =
        desk.shell("muster limit root --secrets 130; ! muster secret import app.env --prefix third.");
    assert!(table.contains("120") && said.contains("130"), "{table}\n{said}");
}

#[test(needs(muster_testing::Need::program("git")))]
async fn production_gets_the_package_of_staging_and_staging_nothing_of_production() {
    let desk = Desk::new(Engine::Process).await;
    let file = "command = ['sh', '-c', 'echo $(cat edition .env) $MODE $DB $QUEUE_URL']\nprotocol = 'stdio'\n\
                env = { MODE = 'live', QUEUE_URL = 'amqp://queue' }\nsecret_env = { DB = 'db', KEY = 'random.shop.KEY' }\n\
                routes = [{ host = 'shop.example' }]\ncalls = ['shop']\n[environments.staging]\nenv = { MODE = 'test', QUEUE_URL = '', DB = '' }";
    desk.write("shop", &[("function.toml", file), ("edition", "one"), (".env", "DB=real")]);
    let git = "git -C shop -c user.name=a -c user.email=a@example.com";
    let commit =
        desk.shell(&format!("{git} init -q; {git} add .; {git} commit -qm a; {git} rev-parse HEAD")).0;
    desk.shell("printf real | muster secret set db; ! muster promote shop --from staging");
    let (served, said) =
        desk.shell("muster up shop --environment staging >&2; muster invoke shop-staging -X GET");
    assert_eq!(served.trim(), "one test");
    assert!(said.contains("production's `calls`, `routes`"), "{said}");

    desk.write("shop", &[("edition", "two")]);
    let served = desk.shell("muster promote shop --from staging >&2; muster invoke shop -X GET").0;
    assert_eq!(served.trim(), "one live real amqp://queue");
    assert!(desk.shell("muster versions shop").0.contains(&format!("{commit:.7} ")));
    desk.shell("muster up shop; muster up shop --name pr --env MODE=pr --env QUEUE_URL= --env DB=");
    assert!(desk.shell("muster versions shop").0.contains("-dirty"));
    for line in ["muster versions shop --limit 1", "muster versions show shop 2"] {
        let shown = desk.shell(line).0;
        assert!(shown.contains("package") && !shown.contains("command"), "{shown}");
    }
    assert!(desk.shell(&format!("{git} commit -qam b; muster up shop")).1.contains("unchanged"));

    let secrets = desk.shell("muster delete pr --force; muster delete shop --force; muster secret list").0;
    assert!(
        secrets.contains("random.shop.KEY")
            && secrets.contains("random.shop-staging.KEY")
            && !secrets.contains(".pr.")
    );
}

#[test]
async fn the_secrets_of_staging_are_in_no_other_package() {
    let desk = Desk::new(Engine::Process).await;
    let file = "command = ['cat', '.env.staging', '.env']\nprotocol = 'stdio'\nenvironments.staging.secret_env.DB = 'test-db'";
    let files = [("function.toml", file), (".env.staging", "DB=secret\nMODE=test"), (".env", "DB=own")];
    assert_eq!(desk.up("shop", &files).0, "MODE=test\nDB=own");
}

#[test]
async fn a_preview_neither_replaces_staging_nor_gets_the_secrets_of_a_production_to_come() {
    let desk = Desk::new(Engine::Process).await;
    let file = "command = ['sh', '-c', 'echo db=$DB']\nprotocol = 'stdio'\nsecret_env.DB = 'db'\n";
    desk.write("alone", &[("function.toml", file)]);
    desk.write("shop", &[("function.toml", &format!("{file}[environments.staging]"))]);
    desk.shell("printf real | muster secret set db");
    assert!(desk.shell("! muster up shop --name shop-pr").1.contains("in `secret_env`: DB"));
    let (served, said) = desk.shell("muster up alone --name alone-pr >&2; muster invoke alone-pr -X GET");
    assert!(served.trim() == "db=real" && said.contains("is taken for the app itself"), "{served}\n{said}");
    assert!(desk.shell("! muster up shop --name shop-staging").1.contains("is the environment `staging`"));
    assert!(desk.shell("! muster up shop --environment staging --name shop").1.contains("`production`"));
}

/// Each handler returns its name and a part of its event.
async fn serves_a_serverless_project(runtime: &str, code: (&str, &str)) {
    let desk = Desk::new(Engine::Process).await;
    let file = format!(
        "provider: {{ name: aws, runtime: {runtime} }}\nfunctions:\n  \
         user: {{ handler: api.user, events: [{{ http: 'GET users/{{id}}' }}] }}\n  \
         admin: {{ handler: api.user, events: [{{ http: {{ method: get, path: users/admin, private: true }} }}] }}\n  \
         other: {{ handler: api.other, events: [{{ httpApi: 'GET /users/me' }}, {{ schedule: rate(1 day) }}, {{ sqs: a }}] }}"
    );
    desk.write("shop", &[("serverless.yml", &file), code]);
    assert!(desk.shell("muster up shop").1.contains("not used: serverless.yml: the `sqs` event of other"));
    let get = |path: &str| {
        desk.shell(&format!("muster invoke shop -X GET --path {path} || true")).0.trim().to_owned()
    };
    assert_eq!(
        ["/users/a%20b", "/users/me", "/users"].map(get),
        ["GET a b", "other GET /users/me", r#"{"message":"Not Found"}"#]
    );
    for guarded in ["/users/admin", "/users/%61dmin", "/users/x%2F..%2Fadmin"] {
        assert_eq!(get(guarded), r#"{"message":"Forbidden"}"#, "{guarded}");
    }
    desk.shell("muster schedule run shop other-1");
    desk.eventually("muster logs shop", "from aws.events");
}

#[test(needs(super::projects::PYTHON))]
async fn a_serverless_project_in_python_routes_its_events() {
    let code = "def user(event, context):\n    \
                return {'statusCode': 200, 'body': event['httpMethod'] + ' ' + event['pathParameters']['id']}\n\
                def other(event, context):\n    print('from', event.get('source'))\n    \
                return {'statusCode': 200, 'body': f\"other {event.get('routeKey')}\"}";
    serves_a_serverless_project("python3.11", ("api.py", code)).await;
}

#[test(needs(muster_testing::Need::program("node")))]
async fn a_serverless_project_in_node_routes_its_events() {
    let code = "exports.user = (event, _, done) => done(null, { statusCode: 200, body: `${event.httpMethod} ${event.pathParameters.id}` });\n\
                exports.other = async (event) => (console.log('from', event.source), { statusCode: 200, body: `other ${event.routeKey}` });";
    serves_a_serverless_project("nodejs20.x", ("api.js", code)).await;
}

/// Runs `muster exec` in a terminal, changes its size, and presses Ctrl-C. Prints what it has shown, and the exit code.
const AT_A_TERMINAL: &str = r#"
import os, pty, subprocess, sys, termios
screen, terminal = pty.openpty()
termios.tcsetwinsize(terminal, (30, 90))
line = "trap 'exit 7' INT; stty size; read name </dev/tty; echo hello $name; while sleep 0.1; do stty size; done"
cli = subprocess.Popen(["muster", "exec", "shop", "sh", "-c", line], stdin=terminal, stdout=terminal, stderr=terminal)
os.close(terminal)
def see(text, shown=b""):
    while text not in shown:
        shown += os.read(screen, 999)
see(b"30 90\r\n")
os.write(screen, b"Ada\r")
see(b"hello Ada")
termios.tcsetwinsize(screen, (40, 100))
see(b"40 100")
os.write(screen, b"\x03")
print(cli.wait(), bool(termios.tcgetattr(screen)[3] & termios.ECHO))
"#;

async fn runs_in_a_terminal(engine: Engine) {
    let desk = Desk::new(engine).await;
    desk.up("shop", &[("function.toml", WEB), ("edition", "one"), ("person.py", AT_A_TERMINAL)]);
    assert_eq!(desk.shell("python3 shop/person.py").0, "7 True\n");
    assert_eq!(desk.shell("! muster exec shop tty").0, "not a tty\n");
}

#[test(needs(super::projects::PYTHON))]
async fn a_command_in_a_process_gets_a_terminal() {
    runs_in_a_terminal(Engine::Process).await;
}

#[test(needs(SANDBOX, super::projects::PYTHON))]
async fn a_command_in_a_sandbox_gets_a_terminal() {
    runs_in_a_terminal(Engine::Sandbox).await;
}

async fn finishes_its_job_below_a_shell(engine: Engine) {
    let desk = Desk::new(engine).await;
    // Longer than the node's own grace period.
    let job = "trap 'sleep 6; echo job done; exit' TERM; while true; do sleep 0.1; done";
    let file = format!("{WEB}workers.mail = ['sh', '-c', 'sh job.sh; true']");
    desk.up("shop", &[("function.toml", &file), ("edition", "one"), ("job.sh", job)]);
    desk.up("shop", &[("edition", "two")]);
    desk.eventually("muster logs shop-mail", "job done");
}

#[test(slow)]
#[ignore = "left to .ci/full: waits for a grace period"]
async fn a_worker_in_a_process_finishes_its_job() {
    finishes_its_job_below_a_shell(Engine::Process).await;
}

#[test(slow, needs(SANDBOX))]
#[ignore = "left to .ci/full: waits for a grace period"]
async fn a_worker_in_a_sandbox_finishes_its_job() {
    finishes_its_job_below_a_shell(Engine::Sandbox).await;
}
