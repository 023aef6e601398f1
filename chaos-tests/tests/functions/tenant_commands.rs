//! Tenants on the command line: `muster tenants`, and `--tenant` for the other commands.

use anyhow::ensure;
use muster_chaos::Settings;
use muster_client::{Client, List, Request};
use muster_testing::wait::until;

use super::projects::Desk;
use super::teams::company;

const DATA: &str = "[[volumes]]\nname = 'data'\npath = 'data'\nsize_mb = 16\n";
const BY_HEADER: &str = "[tenants]\nfrom = 'header'\n";
/// It needs every kind of escaping: in a query, in a path and in a shell.
const ODD: &str = "../a+b =@:c";

/// `shop` has the function `notes`, which runs the body of each request as a script.
async fn with_notes(settings: &str) -> Desk {
    let desk = company(Settings::default().nodes(1).patient()).await;
    desk.write_script("notes", "sh", &format!("{settings}{DATA}"));
    let (how, said) = desk.by("shop", "muster up notes");
    assert!(how.contains("--tenant ada") && !said.contains("warning"), "{how}{said}");
    desk
}

async fn run_in(client: &Client, tenant: &str, script: &'static str) -> String {
    let response = client.invoke("notes", Request::post(script).tenant(tenant).unwrap()).await.unwrap();
    String::from_utf8_lossy(&response.body.bytes().await.unwrap()).into_owned()
}

#[test]
async fn each_command_reaches_only_the_tenant_that_it_names() {
    let desk = with_notes(BY_HEADER).await;
    let run = |line: &str| desk.by("shop", line);
    assert_eq!(run("muster tenants notes -o json").0.trim(), "[]", "a deployment creates no tenant");
    assert!(run("muster functions notes").0.contains("0 to 100 instances"));

    for id in ["ada", ODD] {
        let script = "echo $MUSTER_TENANT >data/owner; echo said by $MUSTER_TENANT >&2";
        run(&format!("muster invoke notes --tenant '{id}' -d '{script}'"));
    }
    let job = "muster result --wait $(muster invoke notes --tenant ada --async -d 'cat data/owner')";
    assert_eq!(run(job).0, "ada\n");
    assert_eq!(run(&format!("muster exec --tenant '{ODD}' notes cat data/owner")).0, format!("{ODD}\n"));
    let (files, said) = run("muster exec notes ls data");
    assert!(!files.contains("owner") && said.contains("own volumes"), "{files}{said}");
    desk.is_refused("shop", "muster exec --tenant nobody notes true", "has no tenant `nobody`");
    desk.is_refused("shop", "muster logs notes --tenant ''", "--tenant");
    let is_logged = async || {
        let all = run("muster logs notes").0;
        ensure!(all.contains("said by ada") && all.contains(ODD), "{all}");
        Ok(())
    };
    until("both tenants have logged", is_logged).await.unwrap();
    let lines = run("muster logs notes --tenant ada").0;
    assert!(lines.contains("said by ada") && !lines.contains(ODD), "{lines}");
    let (instances, said) = run("muster instances notes --tenant ada");
    assert!(instances.contains(" ada ") && !instances.contains(ODD) && said.is_empty(), "{instances}{said}");

    desk.by("root", "muster members add shop dan --role viewer; muster members add shop ann");
    for command in [
        "tenants notes",
        "tenants notes --tenant ada",
        "tenants notes --tenant ada --delete --yes",
        "logs notes",
        "logs notes --tenant ada",
        "requests notes",
        "instances notes --tenant ada",
        "volume list notes --tenant ada",
        "exec --tenant ada notes true",
    ] {
        desk.is_refused("dan", &format!("muster --as shop {command}"), "403");
    }
    let list = "muster --as shop instances notes";
    assert!(!desk.by("dan", list).0.contains(" ada ") && desk.by("ann", list).0.contains(" ada "));
}

#[test]
async fn a_new_tenant_does_not_show_the_logs_of_a_deleted_one_with_its_id() {
    let desk = with_notes(BY_HEADER).await;
    let logs_after = |words: &str| {
        desk.by("shop", &format!("muster invoke notes --tenant ada -d 'echo {words} >&2'"));
        desk.eventually("muster logs notes --tenant ada", words);
        desk.by("shop", "muster logs notes --tenant ada; muster logs notes").0
    };
    logs_after("first of the old");
    assert!(logs_after("last of the old").contains("first of the old"));
    desk.by("shop", "muster tenants notes --tenant ada --delete --yes");
    let lines = logs_after("first of the new");
    assert!(!lines.contains("of the old"), "{lines}");
}

#[test]
async fn only_a_member_who_may_change_the_app_opens_the_tenant_of_another() {
    let desk = company(Settings::default().nodes(1).patient()).await;
    desk.write_script("notes", "sh", "tenants.from = 'account'\n");
    desk.by("shop", "muster up notes");
    desk.by(
        "root",
        "muster members add shop dan --role viewer; muster members add shop ann --role developer",
    );
    let of_ada = "invoke notes --tenant ada -d 'echo $MUSTER_TENANT'";
    assert_eq!(desk.by("dan", &format!("muster {of_ada}")).0, "dan\n");
    desk.is_refused("dan", &format!("muster --as shop {of_ada}"), "403");
    desk.is_refused("dan", &format!("muster --as shop {of_ada} --async"), "403");
    assert_eq!(desk.by("ann", &format!("muster --as shop {of_ada}")).0, "ada\n");

    // A developer's own function may call the app.
    let curl = r#"curl -sf -H "X-Muster-Key: $MUSTER_KEY" -H "Muster-Tenant: ada" -d 'echo $MUSTER_TENANT' $MUSTER_URL/function/notes"#;
    desk.write_script("side", "sh", "calls = ['notes']\n");
    desk.write("side", &[("call.sh", &format!("{curl} || echo refused"))]);
    desk.by("ann", "muster --as shop up side");
    let through_side = || desk.by("shop", "muster invoke side -d 'sh call.sh'").0;
    assert_eq!(through_side(), "ada\n");

    desk.by("shop", "muster protect notes");
    assert_eq!(through_side(), "refused\n");
    desk.by("shop", "muster protect side");
    assert_eq!(through_side(), "ada\n");
    for person in ["dan", "ann", "shop"] {
        let own = desk.by(person, "muster --as shop invoke notes -d 'echo $MUSTER_TENANT'").0;
        assert_eq!(own, format!("{person}\n"), "members share no tenant");
    }
    for acting in ["", "--as shop"] {
        desk.is_refused("ann", &format!("muster {acting} {of_ada}"), "403");
    }
    assert_eq!(desk.by("shop", &format!("muster {of_ada}")).0, "ada\n");
}

#[test]
async fn a_tenants_files_are_exported_imported_restored_and_deleted() {
    let desk = with_notes(BY_HEADER).await;
    let run = |line: &str| desk.by("shop", line);
    run("muster invoke notes --tenant ada -d 'echo ada >data/owner'");
    run(&format!("muster tenants notes --tenant '{ODD}' --create"));
    assert_eq!(run("muster volume export notes --tenant ada - | tar xO owner").0, "ada\n");
    run("mkdir given; echo imported >given/owner; muster volume import notes --tenant eve given");
    assert_eq!(run("muster invoke notes --tenant eve -d 'cat data/owner'").0, "imported\n");
    desk.is_refused("shop", "muster volume import notes --tenant typo absent", "absent");
    let saved = run("muster volume snapshot notes --tenant ada -o json").0;
    let saved: serde_json::Value = serde_json::from_str(&saved).unwrap();
    run("muster invoke notes --tenant ada -d 'echo later >data/owner'");
    run(&format!("muster volume restore notes --tenant ada --snapshot {}", saved["snapshots"][0]["number"]));
    assert_eq!(run("muster invoke notes --tenant ada -d 'cat data/owner'").0, "ada\n");
    assert!(run("muster volume show notes").1.contains("the app's own volume"));
    desk.is_refused("shop", "muster volume delete notes", "the copies of 3 tenants");

    assert!(run("muster tenants notes --tenant new --create").0.contains("stopped"));
    let client = desk.cluster.client();
    let own = client.volumes(Some("notes")).await.unwrap();
    assert_eq!(own.iter().map(|volume| volume.tenant_copies).collect::<Vec<_>>(), [Some(4)]);
    let first = client.page(&List::tenants("notes"), Some(1), None).await.unwrap();
    assert_eq!(first.next.as_deref(), Some(ODD));
    let rest = client.page(&List::tenants("notes"), None, first.next.as_deref()).await.unwrap();
    let rest: Vec<_> = rest.items.iter().map(|it| format!("{} {}", it.tenant, it.state)).collect();
    assert_eq!(rest, ["ada awake", "eve awake", "new stopped"]);

    let volume = client.volumes_of_tenant("notes", "ada").await.unwrap().remove(0);
    desk.is_refused("shop", "muster tenants notes --tenant ada --delete", "add --yes");
    run("muster tenants notes --tenant ada --delete --yes");
    assert_eq!(client.volume(&volume.id).await.unwrap_err().status(), Some(404));
    assert!(!run("muster invoke notes --tenant ada -d 'ls data'").0.contains("owner"));
    assert_eq!(run("muster invoke notes --tenant eve -d 'cat data/owner'").0, "imported\n");

    client.update_function("notes", |spec| spec.memory_mb = 48).await.unwrap();
    let edited = client.function("notes").await.unwrap().spec;
    assert_eq!(edited.setting("tenants.from"), Some("header".into()), "a released type keeps `tenants`");
    desk.write_script("notes", "sh", DATA);
    assert!(run("! muster up notes").1.contains("would lose `[tenants]`"));
}

#[test]
async fn an_unused_tenant_expires_and_a_used_one_does_not() {
    // A new leader stops no instance before it has watched a whole window.
    let scaling = "scaling = { keep_alive_ms = 1000, window_ms = 500 }";
    let desk = with_notes(&format!("{scaling}\n{BY_HEADER}delete_after_ms = 5000\n")).await;
    let client = desk.cluster.client();
    let write = "echo kept >data/file";
    tokio::join!(run_in(&client, "used", write), run_in(&client, "idle", write));
    let volume = client.volumes_of_tenant("notes", "idle").await.unwrap().remove(0);
    let has_expired = async || {
        assert_eq!(run_in(&client, "used", "cat data/file").await, "kept\n");
        let tenants = client.tenants("notes").await?;
        ensure!(tenants.iter().map(|it| it.tenant.as_str()).eq(["used"]), "{tenants:?}");
        Ok(())
    };
    until("only the used tenant is left", has_expired).await.unwrap();
    assert_eq!(client.volume(&volume.id).await.unwrap_err().status(), Some(404));
}

#[test(slow)]
#[ignore = "left to .ci/full: waits for a node to be missed"]
async fn a_tenant_whose_latest_files_are_on_a_lost_host_is_stranded() {
    let desk = company(Settings::default()).await;
    desk.write_script("notes", "sh", &format!("{BY_HEADER}{DATA}"));
    desk.by("shop", "muster up notes; muster tenants notes --tenant bob --create");
    let client = desk.cluster.client();
    run_in(&client, "ada", "echo 1 >data/list").await;
    desk.cluster.kill(client.tenant("notes", "ada").await.unwrap().node.unwrap()).unwrap();
    let is_stranded = async || {
        let states: Vec<String> = client.tenants("notes").await?.into_iter().map(|it| it.state).collect();
        ensure!(states == ["stranded", "stopped"], "{states:?}");
        Ok(())
    };
    until("only the tenant that was awake is stranded", is_stranded).await.unwrap();
}
