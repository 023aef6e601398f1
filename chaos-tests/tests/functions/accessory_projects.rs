//! `[accessories]` in a project, from its first `muster up` to its deletion.

use muster_chaos::Engine;
use serde_json::{Value, json};

use super::projects::{Desk, PYTHON};

const FILE: &str = r#"
command = ["python3", "app.py"]
protocol = "stdio"
cpu_millis = 50
release = "python3 app.py"
env.DB_HOST = "db"
secret_env.DB_PASSWORD = "random.shop.db"

[accessories.db]
command = ["python3", "db.py"]
port = 5432
memory_mb = 64
cpu_millis = 50
secret_env.PASSWORD = "random.shop.db"
volumes = [{ name = "data", path = "data", size_mb = 8 }]
"#;

/// Counts the clients that know its password.
const DATABASE: &str = r#"
import os, socket
server = socket.create_server(("", int(os.environ["PORT"])))
while True:
    client, _ = server.accept()
    with client, client.makefile() as lines, open("data/visits", "a") as visits:
        try:
            if lines.readline().strip() == os.environ["PASSWORD"]:
                visits.write("x")
                visits.flush()
                client.sendall(str(visits.tell()).encode())
        except ConnectionError:
            pass
"#;

const APP: &str = r#"
import os, socket
host, port = os.environ["MUSTER_SERVICE_DB"].rsplit(":", 1)
database = socket.create_connection((host, int(port)))
database.sendall(os.environ["DB_PASSWORD"].encode() + b"\n")
print(int(database.recv(9)))
"#;

fn show(desk: &Desk, function: &str) -> Value {
    serde_json::from_str(&desk.shell(&format!("muster functions {function} -o json")).0).unwrap()
}

#[test(slow, needs(PYTHON))]
async fn an_accessory_outlasts_deployments_and_each_preview_has_its_own() {
    let desk = Desk::new(Engine::Process).await;
    let visits = |app: &str| desk.shell(&format!("muster invoke {app} -X GET")).0.trim().to_owned();
    // Each release is a visit too.
    assert_eq!(desk.up("shop", &[("function.toml", FILE), ("db.py", DATABASE), ("app.py", APP)]).0, "2");
    assert_eq!(desk.up("shop", &[("app.py", &format!("{APP}# edited"))]).0, "4");
    assert_eq!(show(&desk, "shop-db")["version"], 1);
    let applied = desk.shell("mkdir all; cp -r shop all; muster apply all --prune; muster deploy shop").1;
    assert!(applied.contains("unchanged") && !applied.contains("shop-db"), "{applied}");

    desk.shell("muster up shop --name pr");
    assert_eq!(visits("pr"), "2");
    let preview = &show(&desk, "pr")["spec"];
    assert_eq!(preview["secret_env"], json!({"DB_PASSWORD": "random.pr.db"}));
    assert_eq!(preview["env"]["DB_HOST"], "db");
    let deleted = desk.shell("muster delete pr --force").1;
    assert!(
        deleted.contains("accessory `pr-db` is deleted") && deleted.contains("`data` of `pr-db` is kept"),
        "{deleted}"
    );
    assert!(desk.shell("muster secret list").0.contains("random.pr.db"));

    desk.write("shop", &[("db.py", "print('the disk is on fire', flush=True); exit(3)")]);
    let failed = desk.shell("! muster up shop").1;
    assert!(failed.contains("| the disk is on fire") && failed.contains("`muster logs shop-db`"), "{failed}");
    desk.write("shop", &[("db.py", &format!("{DATABASE}# repaired"))]);
    desk.shell("muster up shop");
    assert_eq!(visits("shop"), "6");
}
