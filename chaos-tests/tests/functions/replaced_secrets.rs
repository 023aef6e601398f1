//! A secret's new value reaches whichever version serves.

use super::projects::Desk;

const SAYS_TOKEN: &str =
    "command = ['printenv', 'TOKEN']\nprotocol = 'stdio'\ncpu_millis = 50\nmemory_mb = 32\n";

#[test]
async fn a_new_value_reaches_the_version_behind_a_failed_deployment() {
    let desk = Desk::shared().await;
    // The settings of the app, and the file of the deployment that fails.
    for (name, settings, failing) in [
        ("release", "", "command = ['true']\nrelease = 'exit 1'\nsecret_env.TOKEN = 'NAME'"),
        ("start", "", "command = ['false']\nsecret_env.TOKEN = 'NAME'"),
        ("single", "scaling.max = 1", "command = ['false']\nscaling.max = 1\nsecret_env.TOKEN = 'NAME'"),
        ("dropped", "", "command = ['true']\nrelease = 'exit 1'"),
        (
            "tenants",
            "tenants.from = 'account'",
            "command = ['true']\nrelease = 'exit 1'\ntenants.from = 'account'",
        ),
    ] {
        let app = desk.cluster.name(name);
        desk.shell(&format!("printf leaked | muster secret set {app}"));
        let file = format!("{SAYS_TOKEN}secret_env.TOKEN = '{app}'\n{settings}");
        assert_eq!(desk.up(app, &[("function.toml", &file)]).0, "leaked");
        desk.write(app, &[("function.toml", &failing.replace("NAME", app))]);
        desk.shell(&format!("! muster up {app}"));
        let named =
            if name == "tenants" { vec![app.to_owned()] } else { vec![app.to_owned(), format!("{app}:1")] };
        for called in &named {
            assert_eq!(desk.shell(&format!("muster invoke {called} -X GET")).0, "leaked\n");
        }

        desk.shell(&format!("printf new | muster secret set {app}"));
        for called in &named {
            // No request may fail meanwhile.
            desk.shell(&format!(
                "timeout 60 sh -ec 'until [ \"$value\" = new ]; do value=$(muster invoke {called} -X GET); done'"
            ));
        }
        desk.shell(&format!("muster delete {app} --force --yes"));
    }
}
