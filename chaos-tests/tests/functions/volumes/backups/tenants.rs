//! Tenants return from a backup: with their cluster, with their app, or alone.

use std::fs::File;

use anyhow::ensure;
use muster_api::Role;
use muster_chaos::Engine;
use muster_testing::wait::until;

use crate::functions::projects::Desk;

/// It appends its request to a file, and returns the file. Each release appends a `+`.
const NOTES: &str = r#"
command = ["sh", "-c", "cat >>data/list; cat data/list"]
protocol = "stdio"
release = "printf + >>data/list"
volumes = [{ name = "data", path = "data", size_mb = 8, durability = "replicated" }]
"#;
const ODD: &str = "../a+b =c";
/// They do not fit into one command.
const UNUSED_TENANTS: usize = 200;

impl Desk {
    fn deploy_notes(&self, tenants: &str) {
        self.write("notes", &[("function.toml", &format!("{NOTES}tenants = {{ {tenants} }}"))]);
        self.shell("muster up notes");
    }

    fn note(&self, app: &str, tenant: &str, text: &str) -> String {
        self.shell(&format!("muster invoke {app} --tenant '{tenant}' -d '{text}'")).0.trim().to_owned()
    }

    fn refuses_restore(&self, arguments: &str, why: &str) {
        let said = self.shell(&format!("! muster restore {arguments}")).1;
        assert!(said.contains(why), "{arguments}: {said}");
    }

    async fn delete_tenant_of_notes(&self, tenant: &str) {
        let client = self.cluster.client();
        client.delete_tenant("notes", tenant).await.unwrap();
        let is_gone = async || {
            ensure!(client.tenants("notes").await?.iter().all(|known| known.tenant != tenant));
            Ok(())
        };
        until("the tenant is gone", is_gone).await.unwrap();
    }
}

#[test]
async fn tenants_return_alone_with_their_app_and_with_their_cluster() {
    let desk = Desk::new(Engine::Process).await;
    let client = desk.cluster.client();
    desk.deploy_notes("from = 'header', delete_after_ms = 3600000");
    for (tenant, text) in [("ada", "a"), (ODD, "o")] {
        assert_eq!(desk.note("notes", tenant, text), format!("+{text}"));
    }
    for number in 0..UNUSED_TENANTS {
        client.create_tenant("notes", &format!("{number:0200}")).await.unwrap();
    }
    desk.shell("muster cluster backup first");
    for tenant in ["ada", ODD, "new"] {
        desk.note("notes", tenant, "2");
    }

    let version = client.function("notes").await.unwrap().version;
    desk.refuses_restore("first --app notes --tenant new", "has no tenant `new` in the backup");
    desk.shell("muster restore first --app notes --tenant ada");
    assert_eq!(desk.note("notes", "ada", "3"), "+a+3", "the release runs on the restored files");
    assert_eq!(desk.note("notes", ODD, "3"), "+o23");
    assert_eq!(client.function("notes").await.unwrap().version, version);
    let snapshots = client.volumes_of_tenant("notes", "ada").await.unwrap().remove(0).snapshots;
    let replaced = snapshots.iter().find(|snapshot| snapshot.cause == "replaced").unwrap().number;
    let export = format!("muster volume export notes --tenant ada --snapshot {replaced} - | tar xO list");
    assert_eq!(desk.shell(&export).0, "+a2");

    desk.delete_tenant_of_notes(ODD).await;
    desk.deploy_notes("from = 'header', max = 202");
    desk.refuses_restore("first --app notes", "tenants of `notes`");
    desk.deploy_notes("from = 'header', max = 300");
    let said = desk.shell("muster restore first --app notes").0;
    assert!(said.contains("202 of its tenants") && said.contains("the settings in `[tenants]`"), "{said}");
    let kept = client.function("notes").await.unwrap().spec.tenants.unwrap();
    assert_eq!((kept.max, kept.delete_after_ms), (Some(300), None));
    assert_eq!(desk.note("notes", "ada", "4"), "+a+4");
    assert_eq!(desk.note("notes", ODD, "4"), "+o+4");
    assert!(desk.note("notes", "new", "4").starts_with("+2"), "a later tenant stays");

    // The tenants of the copy have never run, so their volumes are on no host.
    desk.shell("muster restore first --app notes --name copy; muster cluster backup second");
    let backup = muster_consensus::read_archive(File::open(desk.dir.path().join("second")).unwrap()).unwrap();
    assert!(backup.state().volumes.all().any(|(_, it)| it.is_resting() && it.used_bytes() > 0));
    desk.shell("muster-node verify --archive second");
    desk.restore_cluster("", "second").await;
    assert_eq!(desk.note("notes", "ada", "5"), "+a+45");
    assert_eq!(desk.note("copy", ODD, "5"), "+o+5");
    assert_eq!(desk.cluster.client().tenants("copy").await.unwrap().len(), UNUSED_TENANTS + 2);
    assert!(desk.cluster.client().volumes_of_tenant("copy", ODD).await.unwrap()[0].replicated);

    let said = desk.shell("muster up notes --name trial --clone-data").1;
    assert!(said.contains("the tenants of `notes` and their files are not cloned"), "{said}");
    assert!(!desk.note("trial", "ada", "6").contains('a'));
}

#[test]
async fn a_restore_gives_no_files_to_other_callers() {
    let desk = Desk::new(Engine::Process).await;
    let client = desk.cluster.client();
    desk.deploy_notes("from = 'account'");
    let admit = async |account: &str| {
        client.create_account(account, Role::User).await.unwrap();
        desk.shell(&format!("muster grant {account} notes"));
    };
    let note = |account: &str, text: &str| {
        desk.shell(&format!("muster invoke notes --as {account} -d {text}")).0.trim().to_owned()
    };
    for account in ["ann", "bob", "cy"] {
        admit(account).await;
        note(account, account);
    }
    desk.shell("muster cluster backup first");
    for account in ["bob", "cy"] {
        desk.shell(&format!("muster accounts delete {account} --yes"));
        desk.delete_tenant_of_notes(account).await;
        admit(account).await;
    }
    assert_eq!(note("cy", "new"), "+new");

    desk.refuses_restore("first --app notes --tenant cy", "belongs to another account");
    let said = desk.shell("muster restore first --app notes").0;
    assert!(said.contains("`bob` is orphaned") && said.contains("`cy` belongs to another account"), "{said}");
    assert_eq!(note("ann", "2"), "+ann+2");
    assert_eq!(note("cy", "2"), "+new2");
    let said = desk.shell("! muster invoke notes --as bob -d 2").1;
    assert!(said.contains("deleted account"), "{said}");
    assert_eq!(desk.note("notes", "bob", "2"), "+bob+2");

    for tenant in ["ann", "bob", "cy"] {
        desk.delete_tenant_of_notes(tenant).await;
    }
    desk.deploy_notes("from = 'header'");
    for arguments in ["first --app notes", "first --app notes --tenant ann"] {
        desk.refuses_restore(arguments, "another `tenants.from`");
    }
    assert!(client.tenants("notes").await.unwrap().is_empty());
}

#[test(slow)]
#[ignore = "left to .ci/full: waits for snapshots that fail"]
async fn a_restore_names_the_tenants_whose_files_the_backup_lacks() {
    let desk = Desk::new(Engine::Process).await;
    let settings = "command = ['sh']\nprotocol = 'stdio'\ntenants.from = 'header'\n\
                    volumes = [{ name = 'data', path = 'data', size_mb = 8, durability = 'snapshot' }]";
    desk.write("notes", &[("function.toml", settings)]);
    desk.shell("muster up notes; muster tenants notes --tenant late --create");
    desk.note("notes", "good", "echo 1 >data/list");
    // No snapshot takes so many levels.
    desk.note("notes", "deep", &format!("mkdir -p data/{}", "d/".repeat(200)));
    let said = desk.shell("! muster cluster backup first").1;
    assert!(said.contains("of the tenant `deep`") && !said.contains("these packages"), "{said}");
    desk.note("notes", "good", "echo 2 >data/list");
    desk.note("notes", "late", "echo 2 >data/list");

    desk.refuses_restore("first.incomplete --app notes --tenant late", "no files of the tenant `late`");
    desk.shell("muster restore first.incomplete --app notes --tenant good");
    assert_eq!(desk.note("notes", "good", "cat data/list"), "1");
    let said = desk.shell("muster restore first.incomplete --app notes --name copy").0;
    assert!(said.contains("the latest files of the tenant `deep`") && !said.contains("`good`"), "{said}");
}
