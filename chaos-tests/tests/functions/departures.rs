//! The jobs of someone whose rights have ended are held for a redrive.

use muster_api::CallState;
use muster_testing::Need;
use muster_testing::wait::until;

use super::projects::Desk;

/// With a body, it sets an alarm without one. An ordering key keeps that waiting, behind a job that the test cancels.
const APP: &str = r#"
if [ -n "$(cat)" ]; then
    for delay in 1h 1ms; do
        curl -s -X POST -H "X-Muster-Key: $MUSTER_KEY" -H "Muster-Delay: $delay" -H 'Ordering-Key: alarm' \
            -w '%header{muster-invocation-id} ' -o /dev/null "$MUSTER_URL/async-function/$MUSTER_FUNCTION"
    done
fi
"#;
const SETTINGS: &str = "command = ['sh', 'app.sh']\nprotocol = 'stdio'\ncpu_millis = 50\nmemory_mb = 32\n";

/// A team with the app `app`, and the account `ada`.
struct Team {
    desk: Desk<muster_chaos::SharedCluster>,
    names: [&'static str; 3],
}

impl Team {
    async fn new(settings: &str) -> Team {
        let desk = Desk::shared().await;
        let names = desk.cluster.names(["team", "ada", "app"]);
        let team = Team { desk, names };
        let file = team.named(&format!("{SETTINGS}{settings}"));
        team.desk.write(names[2], &[("function.toml", &file), ("app.sh", APP)]);
        team.shell("muster accounts create {team} --role developer; muster accounts create {ada}; muster up {app} --as {team}");
        team
    }

    fn named(&self, text: &str) -> String {
        let [team, ada, app] = self.names;
        text.replace("{team}", team).replace("{ada}", ada).replace("{app}", app)
    }

    fn shell(&self, line: &str) -> String {
        self.desk.shell(&self.named(line)).0
    }

    /// Lets the second of two ordered jobs become due after `change`, and checks that it is held or runs.
    async fn check(&self, jobs: &str, change: &str, is_held: bool) {
        let [blocker, job] = jobs.split_whitespace().collect::<Vec<_>>()[..] else { panic!("{jobs}") };
        let client = self.desk.cluster.client();
        self.shell(change);
        client.cancel(blocker).await.unwrap();
        let ended = || async {
            let state = client.invocation(job).await?.state;
            anyhow::ensure!(matches!(state, CallState::Succeeded | CallState::Dead), "{state:?}");
            Ok(state)
        };
        let state = until("the job has ended", ended).await.unwrap();
        assert_eq!(state == CallState::Dead, is_held, "{change}");
        if is_held {
            self.shell(&format!("muster redrive {job}; muster result --wait {job}"));
        }
    }
}

#[test]
async fn a_job_is_held_if_its_key_is_revoked_or_its_sender_leaves() {
    const OWN_KEY: &str = "muster keys create {ada} >key";
    const TEAM_KEY: &str =
        "muster keys create {ada} >own; MUSTER_KEY=$(cat own) muster keys create {team} >key";
    const REVOKE: &str = "muster keys revoke {ada} $(cut -d_ -f2 key)";
    let team = Team::new("").await;
    let rotate = format!("muster keys rotate {{ada}} $(cut -d_ -f2 key); {REVOKE}");
    for (key, acting, change, is_held) in [
        (OWN_KEY, "--as {team}", "true", false),
        (OWN_KEY, "--as {team}", "muster members remove {team} {ada}", true),
        (OWN_KEY, "--as {team}", "muster members add {team} {ada} --role viewer", false),
        (OWN_KEY, "--as {team}", REVOKE, true),
        (OWN_KEY, "", REVOKE, true),
        (OWN_KEY, "", &rotate, false),
        (TEAM_KEY, "", "true", false),
        (TEAM_KEY, "", "muster members remove {team} {ada}", true),
    ] {
        team.shell(&format!("muster members add {{team}} {{ada}} --role manager; {key}"));
        let send =
            format!("MUSTER_KEY=$(cat key) muster invoke {{app}} {acting} --async -H 'Ordering-Key: k'");
        let jobs = team.shell(&format!("{send} --delay 1h; {send}"));
        team.check(&jobs, change, is_held).await;
    }
}

#[test(needs(Need::program("curl")))]
async fn the_alarms_of_a_removed_members_tenant_are_held() {
    let team = Team::new("tenants.from = 'account'\ncalls = ['{app}']").await;
    team.shell("muster members add {team} {ada} --role viewer; muster keys create {ada} >key");
    for (change, is_held) in [("true", false), ("muster members remove {team} {ada}", true)] {
        let alarms = team.shell("MUSTER_KEY=$(cat key) muster invoke {app} -d set");
        team.check(&alarms, change, is_held).await;
    }
    // A manager's own job for that tenant, such as an export, still runs.
    team.shell("muster result --wait $(muster invoke {app} --tenant {ada} --async)");
}
