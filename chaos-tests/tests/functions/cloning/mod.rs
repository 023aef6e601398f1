//! The data of an app and of its accessory passes to a preview with `--clone-data`, and returns from a backup.

use muster_api::Role;
use muster_chaos::Engine;

use super::projects::{Desk, PYTHON};

/// Its release command writes `R`.
const SHOP: &str = r#"
command = ["python3", "app.py"]
protocol = "stdio"
release = "printf R | python3 app.py"
secret_env = { PASSWORD = "random.shop.db", COOKIE_KEY = "random.shop.COOKIE_KEY" }
volumes = [{ name = "uploads", path = "uploads", size_mb = 8 }]

[accessories.db]
command = ["python3", "db.py"]
port = 5432
secret_env = { DB_PASSWORD = "random.shop.db", BUCKET_KEY = "bucket" }
volumes = [{ name = "store", path = "store", size_mb = 8 }]

[environments.staging]
"#;
const DB: &str = include_str!("db.py");

/// Its database and its volume have `Ra`.
async fn deployed_shop() -> Desk {
    let desk = Desk::new(Engine::Process).await;
    desk.write("shop", &[("function.toml", SHOP), ("app.py", include_str!("app.py")), ("db.py", DB)]);
    desk.shell("printf outside | muster secret set bucket; muster up shop");
    assert_eq!(append(&desk, "shop", "a"), "Ra Ra");
    desk
}

/// Returns what the database and the volume have afterwards.
fn append(desk: &Desk, app: &str, row: &str) -> String {
    desk.shell(&format!("muster invoke {app} -d {row}")).0.trim().to_owned()
}

fn variable(desk: &Desk, function: &str, name: &str) -> String {
    desk.shell(&format!("muster exec {function} -- printenv {name}")).0
}

fn refuses(desk: &Desk, line: &str, why: &str) {
    let said = desk.shell(&format!("! {line}")).1;
    assert!(said.contains(why), "{line}: {said}");
}

#[test(needs(PYTHON))]
async fn an_environment_begins_with_the_data_of_production_and_keeps_its_own() {
    const STAGING: &str = "muster up shop --environment staging";
    let desk = deployed_shop().await;
    refuses(&desk, "muster up shop --clone-data", "add --environment or --name");

    desk.shell(&format!("{STAGING} --clone-data"));
    assert_eq!(append(&desk, "shop-staging", "s"), "RaRs RaRs");
    assert_eq!(append(&desk, "shop", "b"), "Rab Rab");
    assert_ne!(variable(&desk, "shop-staging", "COOKIE_KEY"), variable(&desk, "shop", "COOKIE_KEY"));
    assert!(!variable(&desk, "shop-staging-db", "BUCKET_KEY").contains("outside"));
    let audit = desk.shell("muster audit -o json").0;
    assert!(audit.contains("volume.export") && audit.contains("`store` of `shop-db`"), "{audit}");

    refuses(&desk, &format!("{STAGING} --clone-data"), "has data already");
    assert!(desk.shell(STAGING).1.contains("unchanged"));
    assert_eq!(append(&desk, "shop-staging", "t"), "RaRst RaRst");
    desk.shell(&format!("{STAGING} --clone-data --yes"));
    assert_eq!(append(&desk, "shop-staging", "u"), "RabRu RabRu");
}

#[test(needs(PYTHON))]
async fn cloning_needs_the_rights_of_an_export() {
    let desk = deployed_shop().await;
    let root = desk.cluster.client();
    root.create_account("eve", Role::Developer).await.unwrap();
    let eve = desk.cluster.client_for("eve").await.unwrap();
    let spec = serde_json::json!({
        "command": ["cat"],
        "protocol": "stdio",
        "volumes": [{ "name": "uploads", "path": "uploads", "size_mb": 8 }],
    });
    let spec = serde_json::from_value(spec).unwrap();
    let mut options = muster_client::PutOptions::default();
    options.clone_data = Some("shop".into());
    let clone = async |name: &str| eve.replace_function(name, &spec, &options).await;

    desk.shell("muster grant eve shop --action invoke");
    assert_eq!(clone("mine").await.unwrap_err().status(), Some(403));
    desk.shell("muster grant eve shop --action manage; muster protect shop");
    assert!(clone("mine").await.unwrap_err().to_string().contains("is protected"));
    assert!(root.volumes(Some("mine")).await.unwrap().is_empty());

    desk.shell("muster protect shop --off");
    clone("mine").await.unwrap();
    assert_eq!(root.volumes(Some("mine")).await.unwrap()[0].snapshots[0].cause, "import");
    assert_eq!(clone("mine").await.unwrap_err().status(), Some(409), "it has files");
}

#[test(needs(PYTHON))]
async fn an_accessory_returns_from_a_backup_with_its_package_data_and_password() {
    let desk = deployed_shop().await;
    let client = desk.cluster.client();
    client.create_account("bob", Role::Developer).await.unwrap();
    // The CLI gives an accessory a package only for an image, which this engine cannot run.
    desk.write("code", &[("function.toml", "command = ['cat']\nprotocol = 'stdio'"), ("db.py", DB)]);
    desk.shell("muster up code");
    let mut spec = client.function("shop").await.unwrap().spec;
    spec.release = None;
    spec.accessories.get_mut("db").unwrap().package = client.function("code").await.unwrap().spec.package;
    client.put_function("shop", &spec).await.unwrap();
    client.wait_ready("shop", muster_testing::wait::DEADLINE).await.unwrap();
    desk.shell("muster cluster backup all.backup");
    assert_eq!(append(&desk, "shop", "b"), "Rab Rab");

    refuses(&desk, "muster restore all.backup --app shop-db", "an accessory of `shop`");
    desk.shell("muster grant bob spied-db --action invoke");
    refuses(&desk, "muster restore all.backup --app shop --name spied", "`bob` has a grant on `spied-db`");
    let said = desk.shell("muster restore all.backup --app shop --name copy --owner bob").0;
    assert!(said.contains("accessory `copy-db`"), "{said}");
    assert_eq!(append(&desk, "copy", "c"), "Rac Rac");
    assert_eq!(append(&desk, "shop", "d"), "Rabd Rabd");

    desk.shell("muster restore all.backup --app shop");
    assert_eq!(append(&desk, "shop", "e"), "Rae Rae");

    desk.shell("muster delete shop --force --yes");
    for change in ["printf newer | muster secret set random.shop.db", "muster secret delete random.shop.db"] {
        refuses(&desk, change, "generated password of `shop-db`");
    }
    desk.shell("printf newer | muster secret set random.shop.db --force");
    desk.shell("muster restore all.backup --app shop");
    assert_eq!(append(&desk, "shop", "f"), "Raf Raf");
    assert_eq!(variable(&desk, "shop-db", "DB_PASSWORD"), variable(&desk, "shop", "PASSWORD"));
}

#[test(needs(PYTHON))]
async fn a_database_keeps_its_password_until_another_is_asked_for() {
    let desk = deployed_shop().await;
    desk.shell("muster cluster backup all.backup; echo db=other >shop.env");
    refuses(&desk, "printf other | muster secret set random.shop.db", "generated password of `shop-db`");
    refuses(
        &desk,
        "muster secret import shop.env --prefix random.shop. --force",
        "generated password of `shop-db`",
    );
    desk.shell(
        "printf other | muster secret set random.shop.COOKIE_KEY; printf replaced | muster secret set bucket",
    );
    desk.shell("muster up shop");
    assert_eq!(append(&desk, "shop", "b"), "Rab Rab");

    let change_password = |password: &str| {
        desk.shell(&format!(
            "muster exec shop-db -- sh -c 'printf {password} >store/password'; \
             printf {password} | muster secret set random.shop.db --force; muster up shop"
        ));
    };
    change_password("second");
    assert_eq!(append(&desk, "shop", "c"), "Rabc Rabc");

    // The restored files expect the first password, also after a deployment and a rollback. No other value returns.
    desk.shell("muster restore all.backup --app shop --yes");
    assert_eq!(append(&desk, "shop", "d"), "Rad Rad");
    assert_eq!(variable(&desk, "shop", "COOKIE_KEY"), "other\n");
    assert_eq!(variable(&desk, "shop-db", "BUCKET_KEY"), "replaced\n");
    refuses(&desk, "muster secret delete random.shop.db", "it was restored");
    desk.shell("muster up shop --env EDITION=2");
    assert_eq!(append(&desk, "shop", "e"), "RadRe RadRe");
    desk.shell("muster rollback shop");
    assert_eq!(append(&desk, "shop", "f"), "RadRef RadRef");

    change_password("third");
    desk.shell("muster rollback shop");
    assert_eq!(variable(&desk, "shop", "PASSWORD"), "third\n");
    assert!(append(&desk, "shop", "g").starts_with("RadRef"));
}
