//! `muster restore` brings back one app from a backup.

use std::fs::{self, File};
use std::io::Write;

use muster_api::Role;
use muster_chaos::Engine;
use muster_chaos::cluster::programs;
use muster_testing::Need;
use muster_testing::wait::holds_blocking;

use super::projects::Desk;

/// It appends its request to a file in each volume, and returns both files, its secret, and the size of its package's weights.
const SHOP: &str = r#"
command = ["sh", "-c", "tee -a logs/list >>data/list; echo $(cat data/list logs/list) $TOKEN $(wc -c <weights)"]
protocol = "stdio"
public = true
routes = [{ host = "shop.localhost" }]
secret_env.TOKEN = "token"
release = "printf 'released ' >>data/list"
workers.mail = ["sleep", "3600"]
schedules = [{ name = "yearly", cron = "0 0 1 1 *", command = "true" }]
volumes = [{ name = "data", path = "data", size_mb = 8 }, { name = "logs", path = "logs", size_mb = 8 }]
"#;
/// Its response at the time of the backup.
const SAVED: &str = "released milk milk sesame 3000000";

impl Desk {
    /// `ann` has the app `shop`, whose package has pieces. It is in `all.backup`.
    async fn with_saved_shop() -> Desk {
        let desk = Desk::new(Engine::Process).await;
        desk.cluster.client().create_account("ann", Role::Developer).await.unwrap();
        desk.write("shop", &[("function.toml", SHOP), ("weights", &"w".repeat(3_000_000))]);
        desk.shell("printf sesame | muster secret set token; muster up shop; muster owner shop ann");
        desk.shell("muster invoke shop -d 'milk '; muster cluster backup all.backup");
        desk
    }

    fn shopping_list_of(&self, app: &str) -> String {
        self.shell(&format!("muster invoke {app} -X GET")).0.trim().to_owned()
    }

    /// All that a restore may create.
    fn restorable_objects(&self) -> String {
        self.shell(
            "for list in functions 'volume list' packages 'secret list --as ann'; do \
             muster $list -o json | grep -E '\"(name|id|digest|version)\":' || true; done",
        )
        .0
    }
}

fn assert_says(said: &str, parts: &[&str]) {
    for part in parts {
        assert!(said.contains(part), "`{part}` is missing in: {said}");
    }
}

#[test(needs(Need::program("python3")))]
async fn a_restore_that_is_overtaken_before_it_serves_fails() {
    let desk = Desk::new(Engine::Process).await;
    let file = format!(
        "command = ['sh', '-c', 'until [ -e {}/gate-$(cat edition) ]; do sleep 0.1; done; \
         exec python3 -m http.server --bind 127.0.0.1 $PORT']\n\
         volumes = [{{ name = 'data', path = 'data', size_mb = 8 }}]",
        desk.dir.path().display()
    );
    desk.write("shop", &[("function.toml", &file), ("edition", "one")]);
    desk.shell("touch gate-one gate-two; muster up shop; muster cluster backup all.backup; rm gate-one");
    desk.write("shop", &[("edition", "two")]);
    let (_, said) = desk.shell(
        r#"muster up shop; muster restore all.backup --app shop --yes &
           until muster functions shop -o json | grep '"version": 3'; do :; done
           muster rollback shop --to 2; ! wait $!"#,
    );
    assert_says(&said, &["version 3 of `shop` was overtaken: version 4 serves instead"]);
}

#[test]
async fn an_app_returns_as_a_copy_over_itself_and_after_its_deletion() {
    let desk = Desk::with_saved_shop().await;
    let client = desk.cluster.client();
    desk.shell("muster invoke shop -d 'tea '");

    let said = desk.shell("muster restore - --app shop --name copy <all.backup").0;
    assert_says(&said, &["volume `data`", "volume `logs`", "`schedules`", "`public`", "--with-workers"]);
    assert_eq!(desk.shopping_list_of("copy"), SAVED);
    let copy = client.function("copy").await.unwrap();
    assert_eq!(copy.owner, "ann");
    assert!(!copy.spec.public && copy.spec.schedules.is_empty() && copy.spec.workers.is_empty(), "{copy:?}");
    assert!(copy.spec.routes.is_empty(), "{copy:?}");
    assert_eq!(client.function("shop").await.unwrap().spec.routes.len(), 1);
    desk.shell("muster invoke copy -d 'jam '");
    assert_eq!(desk.shopping_list_of("shop"), "released milk tea milk tea sesame 3000000");

    let said = desk.shell("muster restore all.backup --app shop").0;
    assert_says(&said, &["become a snapshot", "worker `shop-mail`", "schedule `yearly`"]);
    assert_eq!(desk.shopping_list_of("shop"), SAVED);
    let volumes = client.volumes(Some("shop")).await.unwrap();
    let data = volumes.iter().find(|volume| volume.name == "data").unwrap();
    let imported = data.snapshots.iter().position(|snapshot| snapshot.cause == "import").unwrap();
    let replaced = data.snapshots[imported + 1].number;
    let kept = desk.shell(&format!("muster volume export shop/data --snapshot {replaced} - | tar xO list")).0;
    assert_eq!(kept, "released milk tea ");

    desk.shell("muster delete shop --force --yes; printf newer | muster secret set token --as ann");
    let said = desk.shell("muster restore all.backup --app shop").0;
    assert_says(&said, &["route shop.localhost\n", "its old value is stored as `token.old-"]);
    assert_eq!(desk.shopping_list_of("shop"), SAVED.replace("sesame", "newer"));
    assert_says(&desk.shell("muster audit -o json").0, &["function.restore"]);
}

#[test]
async fn a_refused_restore_leaves_nothing_behind() {
    let desk = Desk::with_saved_shop().await;
    let client = desk.cluster.client();
    client.create_account("eve", Role::Developer).await.unwrap();
    client.create_account("olga", Role::Operator).await.unwrap();
    desk.shell(
        "muster cluster backup --no-packages bare.backup; head -c -100 all.backup >short.backup; \
         muster grant eve 'eve-*' --action manage; muster limit eve --functions 0",
    );
    desk.write("blog", &[("function.toml", "command = ['cat']\nprotocol = 'stdio'")]);
    desk.shell("muster up blog; muster owner blog ann");
    let before = desk.restorable_objects();
    for (arguments, why) in [
        ("short.backup --app shop --name copy", "cut off"),
        ("bare.backup --app shop --name copy", "--no-packages"),
        ("all.backup --app shpo", "did you mean `shop`"),
        ("all.backup --app shop-mail", "worker of `shop`"),
        ("all.backup --app shop --name shop-mail", "is no restored copy of `shop`"),
        ("all.backup --app shop --name blog", "is no restored copy of `shop`"),
        ("all.backup --app shop --owner eve", "is not an app of `eve`"),
        ("all.backup --app shop --name eve-copy", "`eve` has a grant"),
        ("all.backup --app shop --name copy --owner nobody", "does not exist"),
        ("all.backup --app shop --name copy --owner eve", "functions"),
        ("all.backup --app shop --name copy --as olga", "not an admin"),
        ("all.backup --app shop --as ann", "not an admin"),
    ] {
        assert_says(&desk.shell(&format!("! muster restore {arguments}")).1, &[why]);
    }
    assert_eq!(desk.restorable_objects(), before);
    assert!(!desk.shell("muster secret list --as eve -o json").0.contains("token"));
    desk.shell(
        "muster restore all.backup --app shop --name copy --with-workers; muster function show copy-mail",
    );
    desk.shell("muster invoke copy -d 'jam '; muster restore all.backup --app shop --name copy");
    assert_eq!(desk.shopping_list_of("copy"), SAVED);
}

#[test]
async fn another_cluster_restores_an_app_of_release_1_1_with_its_key() {
    let desk = Desk::new(Engine::Process).await;
    let golden = programs::repository().join("chaos-tests/tests/golden/0a340d4e");
    let restore =
        format!("muster restore {} --app team-in-log-shop", golden.join("version-18.backup").display());
    assert_says(&desk.shell(&format!("! {restore}")).1, &["`team-in-log`", "does not exist"]);
    desk.cluster.client().create_account("team-in-log", Role::Developer).await.unwrap();
    assert_says(&desk.shell(&format!("! {restore}")).1, &["`token`", "secrets.key"]);
    assert!(desk.cluster.client().packages().await.unwrap().is_empty());

    let old = desk.dir.path().join("old");
    let data = zstd::Decoder::new(File::open(golden.join("data.tar.zst")).unwrap()).unwrap();
    tar::Archive::new(data).unpack(&old).unwrap();
    let key_file = desk.cluster.config_file(1).with_file_name("secrets.key");
    holds_blocking(|| key_file.exists());
    let mut keys = File::options().append(true).open(key_file).unwrap();
    keys.write_all(&fs::read(old.join("secrets.key")).unwrap()).unwrap();

    // Its worker runs only with the right secret.
    assert_says(&desk.shell(&restore).1, &["`team-in-log-shop-mail` is ready"]);
    assert_eq!(desk.shopping_list_of("team-in-log-shop"), "milk tea 3000000");
}
