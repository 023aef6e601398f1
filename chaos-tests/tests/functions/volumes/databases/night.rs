//! A night in which the cluster mends four faults without a person, and one in which it leaves healthy work alone.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Result, ensure};
use muster_api::ClusterEvent;
use muster_client::List;
use muster_testing::ROOT;
use muster_testing::wait::{DEADLINE, until_within};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{sleep, timeout};

use super::{FILL, FUSE, LOOP, NETWORK, POSTGRESQL, PYTHON, Run, SANDBOX};

const SPEC: &str = "command = ['sh', 'server.sh']\nprotocol = 'tcp'\nmemory_mb = 256\nvolumes = [{ name = 'data', path = 'data' }]\n";
/// Like the official image, it runs the migration on a temporary server. `$TITLE` marks its processes.
const SERVER: &str = r#"set -e
if [ ! -d data/cluster ]; then
    sh with-postgres.sh initdb --username postgres --auth trust --wal-segsize 1 --no-sync
    echo 'host all all all trust' >>data/cluster/pg_hba.conf
    sh with-postgres.sh pg_ctl start -o "-h localhost -p $PORT -k $PWD/data"
    PGPORT=$PORT sh with-postgres.sh psql -v ON_ERROR_STOP=1 -f migration.sql
    sh with-postgres.sh pg_ctl stop
fi
exec sh with-postgres.sh postgres -h '*' -p $PORT -k "$PWD/data" -c shared_buffers=16MB -c cluster_name=$TITLE"#;
const TABLE: &str = "create table orders (name text);\n";
const MINUTE: Duration = Duration::from_secs(60);

/// A client of PostgreSQL's wire protocol.
struct Session<S>(S);

impl<S: AsyncRead + AsyncWrite + Unpin> Session<S> {
    /// Returns the rows as they were sent.
    async fn exchange(&mut self, kind: &[u8], body: &[u8]) -> Result<String> {
        self.0.write_all(&[kind, &u32::try_from(body.len() + 4)?.to_be_bytes(), body].concat()).await?;
        let mut rows = String::new();
        loop {
            let kind = self.0.read_u8().await?;
            let mut body = vec![0; self.0.read_u32().await? as usize - 4];
            self.0.read_exact(&mut body).await?;
            ensure!(kind != b'E', "{}", String::from_utf8_lossy(&body));
            match kind {
                b'D' => rows += &String::from_utf8_lossy(&body),
                b'Z' => return Ok(rows),
                _ => {}
            }
        }
    }

    async fn query(&mut self, sql: &str) -> Result<String> {
        self.exchange(b"Q", format!("{sql}\0").as_bytes()).await
    }
}

impl Run {
    fn title(&self) -> String {
        format!("night{}", self.desk.cluster.id())
    }

    fn write_postgres(&self, migration: &str) {
        let spec = format!("{SPEC}env.TITLE = '{}'", self.title());
        let tools = include_str!("../../../drill/bank/with-postgres.sh");
        let files = [
            ("function.toml", &*spec),
            ("server.sh", SERVER),
            ("migration.sql", migration),
            ("with-postgres.sh", tools),
        ];
        self.desk.write("shop", &files);
    }

    async fn session(&self) -> Result<Session<impl AsyncRead + AsyncWrite + Unpin + use<>>> {
        let cluster = &self.desk.cluster;
        let mut session = Session(cluster.client_at(cluster.running()[0]).connect("shop").await?);
        session.exchange(b"", b"\0\x03\0\0user\0postgres\0\0").await?;
        Ok(session)
    }

    /// Tries again, as an app would, until it is stored.
    async fn order(&self, name: &str) {
        let insert =
            async || self.session().await?.query(&format!("insert into orders values ('{name}')")).await;
        until_within(name, 3 * MINUTE, || async { timeout(Duration::from_secs(3), insert()).await? })
            .await
            .unwrap();
    }

    async fn events(&self) -> Result<Vec<ClusterEvent>> {
        Ok(self.desk.cluster.client().page(&List::events(None, None), None, None).await?.items)
    }

    async fn await_event(&self, kind: &str, code: &str) {
        let is_listed = || async {
            let events = self.events().await?;
            ensure!(events.iter().any(|event| event.kind == kind && event.code == code), "{events:#?}");
            Ok(())
        };
        until_within(code, 2 * MINUTE, is_listed).await.unwrap();
    }

    /// With a deadline that allows for a slow start.
    async fn up(&self) {
        let mut up = tokio::process::Command::new(muster_chaos::cluster::programs::built().join("muster"));
        up.args(["up", "shop"]).current_dir(self.desk.dir.path()).kill_on_drop(true);
        up.env("MUSTER_URL", self.desk.cluster.url(1)).env("MUSTER_KEY", self.desk.cluster.root_key());
        let done = timeout(4 * MINUTE, up.output()).await.unwrap().unwrap();
        assert!(done.status.success(), "{}", String::from_utf8_lossy(&done.stderr));
    }
}

#[test(slow, needs(NETWORK, SANDBOX, PYTHON, ROOT, LOOP, FUSE, POSTGRESQL))]
#[ignore = "left to .ci/full: runs databases under faults"]
async fn a_night_of_faults_is_mended_and_can_be_told() {
    let run = Run::on_own_disks().await;
    let cluster = &run.desk.cluster;
    run.write_postgres(TABLE);
    run.up().await;
    run.order("evening").await;

    // The server has the title among its arguments, and its children at the start of theirs.
    run.desk.shell(&format!("pkill -STOP -f 'cluster_nam[e]={0}|^postgres: {0}'", run.title()));
    run.order("after the hang").await;

    let full = run.host().await;
    run.on_disk(full, FILL);
    run.await_event("problem", "disk_full").await;
    run.order("after the full disk").await;
    let lost = run.host().await;
    assert_ne!(lost, full);
    run.on_disk(full, "rm $DIR/filler");
    run.await_event("resolved", "disk_full").await;

    run.cut_power(&[lost]);
    run.order("after the loss").await;
    run.await_event("problem", "node_down").await;

    let now = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let due = (now().as_secs() + 10) / 60 + 1;
    let schedule = format!("schedules = [{{ name = 'nightly', cron = '{} * * * *' }}]", due % 60);
    let report = format!("command = ['sh', '-c', 'echo report sent >&2']\nprotocol = 'stdio'\n{schedule}");
    run.desk.write("report", &[("function.toml", &report)]);
    run.desk.cli("muster up report; muster schedule list report");
    let rest = cluster.running();
    run.cut_power(&rest);
    // The outage is the fault: it lasts until the run counts as missed.
    sleep((Duration::from_secs(due * 60 + 62)).saturating_sub(now())).await;
    rest.iter().for_each(|node| cluster.begin(*node).unwrap());
    run.order("morning").await;
    run.await_event("failure", "schedule_missed").await;

    let orders = run.session().await.unwrap().query("select name from orders").await.unwrap();
    for name in ["evening", "after the hang", "after the full disk", "after the loss", "morning"] {
        assert!(orders.contains(name), "{name}: {orders:?}");
    }
    let (events, _) = run.desk.cli("COLUMNS=500 muster events --since 12h");
    eprintln!("{events}");
    let mut later = events.as_str();
    for text in [
        "`shop` was deployed",
        "answered none of its clients",
        "disk_full",
        &format!("node {lost} is down"),
        "no leader",
        "runs now",
    ] {
        later = later.split_once(text).unwrap_or_else(|| panic!("`{text}` is not in its place")).1;
    }
    let logs = run.desk.cli("muster logs shop 2>&1").0;
    assert!(
        logs.matches("ready to accept connections").count() >= 5 && logs.contains("so its lines after"),
        "{logs}"
    );
    let has_run_once = || async {
        ensure!(run.desk.cli("muster logs report").0.matches("report sent").count() == 1);
        Ok(())
    };
    until_within("the report is sent", DEADLINE, has_run_once).await.unwrap();
}

#[test(slow, needs(NETWORK, SANDBOX, PYTHON, ROOT, LOOP, FUSE, POSTGRESQL))]
#[ignore = "left to .ci/full: waits for real time"]
async fn a_slow_migration_a_long_query_and_an_idle_pool_restart_nothing() {
    let run = Run::on_own_disks().await;
    run.write_postgres(&format!("{TABLE}{}", "insert into orders select pg_sleep(5);\n".repeat(15)));
    run.up().await;
    let mut idle = run.session().await.unwrap();
    let mut locking = run.session().await.unwrap();
    let mut waiting = run.session().await.unwrap();
    locking.query("begin; lock table orders").await.unwrap();
    let (long, blocked) = tokio::join!(
        locking.query("select pg_sleep(100); commit"),
        waiting.query("select count(*) from orders")
    );
    long.unwrap();
    assert!(blocked.unwrap().ends_with("15"));
    idle.query("select 1").await.unwrap();
    assert_eq!(run.desk.cluster.instances_ever("shop").await.unwrap().len(), 1);
    let events = run.events().await.unwrap();
    assert!(events.iter().all(|event| event.function.is_none() || event.kind == "deployment"), "{events:#?}");
}
