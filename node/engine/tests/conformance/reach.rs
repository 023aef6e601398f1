//! The `services` and `egress` of sandboxes, and the log lines about refused connections.

use std::io::Read;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use futures_util::future::BoxFuture;
use muster_core::ids::FunctionName;
use muster_core::services::Target;
use muster_engine::{Connector, Launch, Reach, Stream};
use muster_testing::wait::{DEADLINE, done};
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc;

use crate::bench::{Bench, get, sandbox_engine, until};
use crate::needs::{NETNS, SANDBOX};
use crate::own_host::{on_own_host, replacing};
use crate::sandbox::serve;
use crate::stand_in::{StandIn, shell};

async fn connects(instance: SocketAddr, to: impl std::fmt::Display) -> bool {
    get(instance, &format!("/connect/{to}")).await == "connected"
}

async fn await_line(bench: &Bench, launch: &Launch, part: &str) {
    let output = async || String::from_utf8(bench.engine.output(launch.instance).await.unwrap()).unwrap();
    until(part, async || output().await.contains(part).then_some(())).await;
}

#[test(needs(SANDBOX))]
async fn a_service_on_the_hosts_loopback_is_reached_until_it_is_taken_away() {
    let mut bench = Bench::sandbox().await;
    let database = TcpListener::bind("127.0.0.1:0").unwrap();
    let at = database.local_addr().unwrap();
    let port = at.port();
    let services = [("db".to_owned(), at.to_string().parse().ok().map(Target::Address))].into();
    let mut reach = Reach { services, unlisted: vec!["cache".into()], ..Reach::default() };
    let launch = Launch { reach: reach.clone(), ..bench.launch("serve") };
    let own = serve(&bench, &launch).await;
    let (other_launch, other) = bench.serving("serve").await;
    assert!(get(own, "/env").await.contains(&format!("MUSTER_SERVICE_DB=db.internal:{port}\n")));

    assert!(!connects(own, format!("cache.internal:{port}")).await);
    await_line(&bench, &launch, r#"services = ["cache"]"#).await;
    let hosts = get(own, "/read/etc/hosts").await;
    let named = hosts.lines().find_map(|line| line.strip_suffix(" db.internal")).unwrap();
    assert!(!connects(other, format!("{named}:{port}")).await, "the address works only in its sandbox");
    assert!(!connects(other, SocketAddr::new(bench.engine.host_address().await.unwrap(), port)).await);
    await_line(&bench, &other_launch, &format!("muster service set NAME 127.0.0.1:{port}")).await;

    // The node restarts.
    bench.engine = sandbox_engine(&bench.folder().join("other"), |_| ()).await;
    bench.engine = sandbox_engine(&bench.folder().join("own"), |_| ()).await;
    until("the new relay", async || bench.engine.set_reach(launch.instance, &reach).await.ok()).await;
    assert_eq!(get(own, &format!("/stream/db.internal:{port}")).await, "connected");
    let accepting = tokio::task::spawn_blocking(move || {
        let (mut connection, _) = database.accept().unwrap();
        connection.set_read_timeout(Some(DEADLINE)).unwrap();
        connection.read_exact(&mut [0]).map(|()| connection)
    });
    let mut connection = accepting.await.unwrap().unwrap();

    // Nothing listens any more.
    get(own, &format!("/connect/db.internal:{port}")).await;
    await_line(&bench, &launch, "cannot connect to the service `db`").await;

    reach.services.insert("db".into(), None);
    bench.engine.set_reach(launch.instance, &reach).await.unwrap();
    let ending = tokio::task::spawn_blocking(move || connection.read_to_end(&mut Vec::new()));
    done(ending).await.unwrap().ok();
    assert!(!connects(own, format!("db.internal:{port}")).await);
}

/// Reports the function of each connection, and keeps the connection until the instance closes it.
#[derive(Debug)]
struct Functions(mpsc::Sender<String>);

impl Connector for Functions {
    fn carry<'a>(
        &'a self,
        to: &'a FunctionName,
        _: Option<u16>,
        mut client: &'a mut dyn Stream,
    ) -> BoxFuture<'a, std::io::Result<()>> {
        Box::pin(async move {
            self.0.send(to.to_string()).await.unwrap();
            tokio::io::copy(&mut client, &mut tokio::io::sink()).await.map(drop)
        })
    }
}

#[test]
async fn a_process_reaches_a_function_at_the_address_in_its_variable() {
    let bench = Bench::process();
    let (reports, mut reached) = mpsc::channel(8);
    let target = Target::Function { name: "shop-db".parse().unwrap(), port: 5432 };
    let reach = Reach {
        services: [("db".to_owned(), Some(target))].into(),
        connector: Some(Arc::new(Functions(reports))),
        ..Reach::default()
    };
    let own = serve(&bench, &Launch { reach, ..bench.launch("serve") }).await;
    let variables = get(own, "/env").await;
    let address = variables.lines().find_map(|line| line.strip_prefix("MUSTER_SERVICE_DB=")).unwrap();
    assert!(connects(own, address).await);
    assert_eq!(done(reached.recv()).await.unwrap(), "shop-db");
}

#[test(needs(SANDBOX))]
async fn functions_are_reached_by_name_beside_egress_also_if_they_come_later() {
    let mut bench = Bench::sandbox().await;
    let function = |name: &str| Some(Target::Function { name: name.parse().unwrap(), port: 5432 });
    let (reports, mut reached) = mpsc::channel(8);
    let mut reach = Reach {
        services: [("db".to_owned(), function("shop-db"))].into(),
        egress: Some(Vec::new()),
        connector: Some(Arc::new(Functions(reports))),
        ..Reach::default()
    };
    let launch = Launch { reach: reach.clone(), ..bench.launch("serve") };
    let own = serve(&bench, &launch).await;
    assert!(get(own, "/env").await.contains("MUSTER_SERVICE_DB=db.internal:5432\n"));
    assert!(connects(own, "db:5432").await);
    assert_eq!(done(reached.recv()).await.unwrap(), "shop-db");

    // The node restarts, and the app gets an accessory whose name sorts first. Only the name server knows it.
    bench.engine = sandbox_engine(&bench.folder().join("other"), |_| ()).await;
    bench.engine = sandbox_engine(&bench.folder().join("own"), |_| ()).await;
    reach.services.insert("cache".into(), function("shop-cache"));
    until("the new relays", async || bench.engine.set_reach(launch.instance, &reach).await.ok()).await;
    for (name, expected) in [("db", "shop-db"), ("db.internal", "shop-db"), ("cache.", "shop-cache")] {
        until(name, async || connects(own, format!("{name}:5432")).await.then_some(())).await;
        assert_eq!(done(reached.recv()).await.unwrap(), expected);
    }
    assert!(!connects(own, "db:5433").await);
}

#[test(needs(SANDBOX, NETNS))]
async fn egress_closes_everything_else_and_opens_nothing_that_is_closed() {
    let bench = Bench::sandbox().await;
    let hosts = [StandIn::remote(), StandIn::remote(), StandIn::link_local()];
    let [allowed, other, link_local] = hosts.each_ref().map(|host| host.address);
    let rules = [allowed.to_string(), format!("{}:1", other.ip()), link_local.to_string()];
    let egress = Some(rules.map(|rule| rule.parse().unwrap()).into());
    let launch = Launch { reach: Reach { egress, ..Reach::default() }, ..bench.launch("serve") };
    let own = serve(&bench, &launch).await;
    assert!(connects(own, allowed).await);
    assert!(!connects(own, other).await && !connects(own, link_local).await);
    await_line(&bench, &launch, &format!(r#"egress = ["{other}"]"#)).await;
}

#[test(needs(SANDBOX))]
fn a_host_name_in_egress_leads_to_each_of_its_addresses_at_its_port() {
    on_own_host(&(replacing("/etc/resolv.conf", "") + &replacing("/etc/hosts", "")), async || {
        let bench = Bench::sandbox().await;
        let hosts = [(); 3].map(|()| StandIn::remote());
        let all @ [first, second, later] = hosts.each_ref().map(|host| host.address);
        shell(&format!("printf '%s api.test\\n' {} {} >/etc/hosts", first.ip(), second.ip()));
        let egress = Some(all.map(|it| format!("api.test:{}", it.port()).parse().unwrap()).into());
        let launch = Launch { reach: Reach { egress, ..Reach::default() }, ..bench.launch("serve") };
        let own = serve(&bench, &launch).await;
        // Unlike `connects`, this tries all addresses.
        let reaches =
            async |to: SocketAddr| get(own, &format!("/stream/api.test:{}", to.port())).await == "connected";
        assert!(reaches(first).await && reaches(second).await && !connects(own, later).await);
        assert!(!connects(own, "api.test:1").await);
        await_line(&bench, &launch, r#"egress = ["api.test:1"]"#).await;

        shell(&format!("echo {} api.test >/etc/hosts", later.ip()));
        assert!(reaches(first).await, "the name must lead only to addresses that are allowed");
        bench.engine.set_reach(launch.instance, &launch.reach).await.unwrap();
        assert!(reaches(later).await && connects(own, first).await);
    });
}

#[test(needs(SANDBOX))]
fn a_service_is_reached_at_the_address_that_responds_and_is_kept_alive() {
    // Packets for the first address vanish.
    let silent = "ip link add void type veth; ip address add 192.0.2.1/24 dev void; ip link set void up
                  ip neighbour add 192.0.2.2 lladdr 02:00:00:00:00:02 dev void";
    on_own_host(
        &(replacing("/etc/hosts", "192.0.2.2 db.test\\n127.0.0.1 db.test\\n") + silent),
        async || {
            let bench = Bench::sandbox().await;
            let database = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
            let port = database.local_addr().unwrap().port();
            let services =
                [("db".to_owned(), format!("db.test:{port}").parse().ok().map(Target::Address))].into();
            let launch = Launch { reach: Reach { services, ..Reach::default() }, ..bench.launch("serve") };
            get(serve(&bench, &launch).await, &format!("/stream/db.internal:{port}")).await;
            let (mut connection, _) = done(database.accept()).await.unwrap();
            until("a keep-alive timer", async || {
                shell(&format!("ss -tno dport = :{port}")).contains("keepalive").then_some(())
            })
            .await;

            // As PostgreSQL responds to BEGIN and COMMIT.
            for (response, is_open) in [(b"Z\0\0\0\x05T", true), (b"Z\0\0\0\x05I", false)] {
                connection.write_all(response).await.unwrap();
                let seen = async || {
                    bench
                        .engine
                        .activity(launch.instance)
                        .await
                        .filter(|it| it.has_open_transaction == is_open)
                };
                assert_eq!(until("the transaction is noticed", seen).await.connections.len(), 1);
            }
        },
    );
}
