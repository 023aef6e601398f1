//! A key that is limited to some apps does all their work, and reaches nothing else.

use muster_chaos::Settings;

use super::teams::company;

#[test]
#[ignore = "left to .ci/full: keeps its nodes busy for a long time"]
async fn a_limited_key_works_on_its_apps_and_on_no_other() {
    const VOLUME: &str = "volumes = [{ name = 'data', path = 'data', size_mb = 8 }]";
    let desk = company(Settings::default().patient()).await;
    desk.write_script("bank", "echo $PIN", &format!("secret_env.PIN = 'pin'\n{VOLUME}"));
    desk.by("root", "printf 1234 | muster secret set pin; muster up bank");
    desk.by("root", "muster keys create root --only cart --only 'cart-*' >ci.key");
    assert!(desk.by("root", "muster keys list root").0.contains("cart, cart-* (invoke, manage)"));

    let own = format!("secret_env.KEY = 'random.cart.KEY'\nworkers.mail = ['sleep', '600']\n{VOLUME}");
    desk.write_script("cart", "echo one", &own);
    desk.by("ci", "muster up cart; muster up cart --name cart-pr; muster delete cart-pr --force");
    desk.write_script("cart", "echo two", &own);
    desk.by(
        "ci",
        "muster up cart; muster rollback cart --yes; muster logs cart-mail; muster volume snapshot cart",
    );
    assert_eq!(desk.by("ci", "muster invoke cart").0.trim(), "one");
    assert_eq!(desk.by("ci", "muster result $(muster invoke cart --async) --wait").0.trim(), "one");

    let job = desk.by("root", "muster invoke bank --async").0;
    let volume = desk.cluster.client().volumes(Some("bank")).await.unwrap().remove(0).id;
    for list in ["functions", "instances --all", "volume list", "secret list", "calls", "decisions"] {
        let listed = desk.by("ci", &format!("muster {list} -o json")).0;
        assert!(!listed.contains("bank") && !listed.contains("\"pin\""), "{list}: {listed}");
    }
    for line in [
        "invoke bank",
        "invoke bank --async",
        "logs bank",
        "exec bank -- env",
        "delete bank --force",
        "up bank",
        "up cart --name other",
        "keys create root",
        "keys create root --only cart",
        "accounts create eve --role admin",
        "grant ann cart",
        "secret set pin <ci.key",
        "cluster backup all",
    ] {
        desk.is_refused("ci", &format!("muster {line}"), "this key is limited to");
    }
    desk.by("ci", &format!("! muster result {} && ! muster volume export {volume} out.tar", job.trim()));

    for (setting, why) in [
        ("secret_env.PIN = 'pin'", "the secret `pin`"),
        ("calls = ['bank']", "the target `bank`"),
        ("routes = [{ host = 'bank.example' }]", "the route"),
        ("events = [{ type = 'paid' }]", "`events`"),
    ] {
        desk.write_script("cart", "echo three", &format!("{setting}\n{VOLUME}"));
        desk.is_refused("ci", "muster up cart", why);
    }
    desk.write_script("cart", "echo $PIN", &format!("secret_env.PIN = 'pin'\n{VOLUME}"));
    desk.by("root", "muster up cart");
    desk.write_script("cart", "echo is $PIN", &format!("secret_env.PIN = 'pin'\n{VOLUME}"));
    assert_eq!(desk.by("ci", "muster up cart >&2; muster invoke cart").0.trim(), "is 1234");
}

#[test]
async fn a_key_that_only_invokes_has_none_of_its_owners_privileges() {
    let desk = company(Settings::default().patient()).await;
    desk.write_script("cart", "echo served", "allowed_paths = ['/open']");
    desk.by("ann", "muster up cart; muster invoke cart --path /admin");
    let id = "$(cut -d_ -f2 first.key)";
    desk.by("root", &format!("muster keys create ann --only cart --actions invoke >first.key; muster keys rotate ann {id} >app.key"));
    assert_eq!(desk.by("app", "muster invoke cart --path /open").0.trim(), "served");
    for line in ["invoke cart --path /admin", "logs cart", "functions cart", "up cart", "rollback cart"] {
        desk.is_refused("app", &format!("muster {line}"), "this key is limited to invoking `cart`");
    }
    // Its limits add nothing to the rights of its account.
    desk.by("root", "muster keys create dan --only cart >stranger.key; muster keys create root --only cart");
    desk.is_refused("stranger", "muster invoke cart --path /open", "no grant");
    desk.is_refused("root", "muster keys revoke root $(echo $MUSTER_KEY | cut -d_ -f2)", "last admin key");
}
