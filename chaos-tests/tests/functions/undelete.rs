//! What a developer deletes comes back whole, and only a manager erases it.

use muster_chaos::Settings;
use muster_testing::wait::until;

use super::projects::Desk;
use super::teams::company;

const APP: &str = "secret_env.WORD = 'word'\nvolumes = [{ name = 'data', path = 'data', size_mb = 8 }]\n";
/// Appends its request, and prints all of them.
const APPENDS: &str = "cat >>data/rows; echo $WORD $(cat data/rows)";

/// ann is a manager of `shop`, and dan a developer.
async fn team() -> Desk {
    let desk = company(Settings::default().patient()).await;
    desk.by("root", "muster members add shop ann --role manager; muster members add shop dan");
    desk
}

fn as_team(desk: &Desk, person: &str, line: &str) -> String {
    desk.by(person, &format!("export MUSTER_AS=shop; {line}")).0.trim().to_owned()
}

/// Repeats a line until it prints the text, because instances stop in their own time.
async fn prints(desk: &Desk, person: &str, line: &str, text: &str) {
    let printed = until(line, async || {
        let printed = as_team(desk, person, &format!("{{ {line}; }} 2>&1 || true"));
        anyhow::ensure!(printed.contains(text), "{printed}");
        Ok(())
    });
    printed.await.unwrap();
}

#[test]
async fn an_app_comes_back_with_its_volume_and_its_secret() {
    let desk = team().await;
    let dan = |line: &str| as_team(&desk, "dan", line);
    desk.write_script("cart", APPENDS, &format!("{APP}workers.mail = ['sleep', '600']"));
    dan("printf sesame | muster secret set word; muster up cart");
    assert_eq!(dan("muster invoke cart -d a"), "sesame a");
    desk.is_refused("dan", "muster delete cart --force --purge --yes --as shop", "only a manager");

    dan("muster delete cart --force; muster secret delete word");
    prints(&desk, "dan", "muster volume delete cart --yes", "deleted").await;
    assert_eq!(dan("muster volume list -o json; muster secret list -o json"), "[]\n[]");
    desk.is_refused("dan", "muster volume delete cart --purge --yes --as shop", "only a manager");
    desk.by("root", "muster accounts create eve --role developer --key-file eve.key");
    desk.is_refused("eve", "muster undelete cart", "no deletion");
    dan("muster undelete cart");
    prints(&desk, "dan", "muster invoke cart -X GET", "sesame a").await;
    assert_eq!(dan("muster undelete -o json"), "[]");
    dan("muster functions cart-mail; muster up cart");
    assert_eq!(dan("muster invoke cart -d b"), "sesame ab");

    // A later app with its name hides it, and takes nothing from it.
    dan("muster delete cart --force; muster up cart");
    assert_eq!(dan("muster invoke cart -d x"), "sesame x");
    desk.is_refused("dan", "muster undelete cart --as shop", "another function");
    as_team(&desk, "ann", "muster delete cart --force --purge --yes");
    dan("muster undelete cart");
    prints(&desk, "dan", "muster invoke cart -X GET", "sesame ab").await;

    as_team(&desk, "ann", "muster delete cart --force; muster delete cart --purge --yes");
    desk.is_refused("dan", "muster undelete cart --as shop", "no deletion");
    assert_eq!(dan("muster volume list -o json"), "[]");
}

#[test]
async fn a_tenant_comes_back_until_it_is_purged() {
    const DELETE: &str = "muster tenants notes --tenant ada --delete --yes";
    let desk = team().await;
    let dan = |line: &str| as_team(&desk, "dan", line);
    desk.write_script("notes", APPENDS, &format!("{APP}tenants.from = 'header'"));
    dan("printf sesame | muster secret set word; muster up notes");
    dan("muster invoke notes --tenant ada -d a; muster invoke notes --tenant bob -d b");
    dan(DELETE);
    assert_eq!(dan("muster invoke notes --tenant ada -d new"), "sesame new");
    desk.is_refused("dan", "muster undelete notes --tenant ada --as shop", "created the tenant `ada` again");
    dan(&format!("{DELETE}; muster undelete notes --tenant ada --number 1"));
    assert_eq!(dan("muster invoke notes --tenant ada -d c"), "sesame ac");

    dan("muster delete notes --force; muster undelete notes");
    prints(&desk, "dan", "muster invoke notes --tenant ada -X GET", "sesame ac").await;
    desk.is_refused("dan", &format!("{DELETE} --purge --as shop"), "only a manager");
    as_team(&desk, "ann", &format!("{DELETE} --purge"));
    assert_eq!(dan("muster undelete -o json"), "[]");
    assert_eq!(dan("muster invoke notes --tenant ada -X GET"), "sesame");
    prints(&desk, "dan", "muster invoke notes --tenant bob -X GET", "sesame b").await;
}

#[test]
async fn a_deleted_tenant_follows_its_app_to_the_next_owner() {
    let desk = team().await;
    let dan = |line: &str| as_team(&desk, "dan", line);
    desk.by("root", "muster accounts create eve --role developer --key-file eve.key");
    desk.write_script("notes", APPENDS, &format!("{APP}tenants.from = 'header'"));
    dan("printf sesame | muster secret set word; muster up notes");
    for tenant in ["ada", "bob"] {
        dan(&format!(
            "muster invoke notes --tenant {tenant} -d a; muster tenants notes --tenant {tenant} --delete --yes"
        ));
        prints(&desk, "dan", "muster undelete", tenant).await;
    }
    desk.by("root", "muster owner notes eve");
    assert_eq!(dan("muster undelete -o json"), "[]");
    desk.by(
        "eve",
        "muster tenants notes --tenant ada --delete --purge --yes; muster undelete notes --tenant bob",
    );
    assert_eq!(desk.by("eve", "muster undelete -o json").0.trim(), "[]");
    assert_eq!(desk.by("eve", "muster invoke notes --tenant bob -d b").0.trim(), "sesame ab");
}
