//! Sandboxes on hosts with the resolvers, firewalls and uplinks that people have.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket};

use muster_engine::{Launch, Probes, Reach, SandboxEngine, SandboxSettings, blocked_ports};

use crate::bench::{Bench, get, sandbox_engine, until};
use crate::needs::{NFT, SANDBOX};
use crate::own_host::{on_own_host, replacing, serve_names, settings};
use crate::sandbox::serve;
use crate::stand_in::{StandIn, shell};

const WITHOUT_IPTABLES: &str =
    "if found=$(command -v iptables); then mount --bind /bin/false \"$found\"; fi\n";
/// A usual `nftables.conf`.
const DROPPING: &str = "nft -f - <<END
flush ruleset
table inet filter {
    chain input { type filter hook input priority 0; policy drop; ct state established accept; iif lo accept; }
    chain forward { type filter hook forward priority 0; policy drop; }
}
END
";
/// The base chains of firewalld, and a rule of the operator.
const REJECTING: &str = "nft -f - <<END
table inet firewalld {
    chain filter_INPUT { type filter hook input priority 10; ct state established accept; iifname lo accept; reject; }
    chain filter_FORWARD {
        type filter hook forward priority 10; ct state established accept; ip daddr 10.9.0.0/16 reject; reject;
    }
}
END
";

async fn connects(instance: SocketAddr, to: impl std::fmt::Display) -> bool {
    get(instance, &format!("/connect/{to}")).await == "connected"
}

fn ipv4(host: &StandIn) -> Ipv4Addr {
    let IpAddr::V4(address) = host.address.ip() else { unreachable!("stand-ins have IPv4 addresses") };
    address
}

fn trial_settings() -> SandboxSettings {
    SandboxSettings {
        program: env!("CARGO_BIN_EXE_sandbox-for-tests").into(),
        ..SandboxSettings::new("".into())
    }
}

#[test(needs(SANDBOX))]
fn names_are_looked_up_wherever_the_hosts_server_is() {
    let setup = replacing("/etc/resolv.conf", "") + "ip address add 10.255.255.254/32 dev lo";
    on_own_host(&setup, async || {
        let mut bench = Bench::sandbox().await;
        let remote = StandIn::remote();
        let link_local = StandIn::link_local();
        let own = ["127.0.0.53:53", "10.255.255.254:53"].map(|own| UdpSocket::bind(own).unwrap());
        let (_, instance) = bench.serving("serve").await;
        let named = format!("api.corp.example:{}", remote.address.port());
        for server in [link_local.udp(53)].into_iter().chain(own) {
            let address = server.local_addr().unwrap().ip();
            shell("echo nameserver 127.0.0.99 >/etc/resolv.conf");
            assert!(!connects(instance, &named).await);
            shell(&format!("echo nameserver {address} >>/etc/resolv.conf"));
            serve_names(server, ipv4(&remote));
            assert!(connects(instance, &named).await, "{address}");
        }
        assert!(!connects(instance, link_local.address).await);

        // The node restarts.
        bench.engine = sandbox_engine(&bench.folder().join("other"), |_| ()).await;
        bench.engine = sandbox_engine(&bench.folder().join("own"), |_| ()).await;
        until("the new resolver", async || connects(instance, &named).await.then_some(())).await;
    });
}

#[test(needs(SANDBOX))]
fn the_hosts_file_applies_without_any_name_server() {
    let files = replacing("/etc/resolv.conf", "search corp.example\\n") + &replacing("/etc/hosts", "");
    on_own_host(&files, async || {
        let bench = Bench::sandbox().await;
        let remote = StandIn::remote();
        let (_, instance) = bench.serving("serve").await;
        let named = format!("db:{}", remote.address.port());
        assert!(!connects(instance, &named).await);
        shell(&format!("echo {} db >>/etc/hosts", ipv4(&remote)));
        assert!(connects(instance, &named).await);
    });
}

#[test(needs(SANDBOX))]
fn a_name_server_that_never_responds_is_passed_over() {
    let servers = "nameserver 127.0.0.2\\nnameserver 127.0.0.3\\noptions timeout:1 attempts:1\\n";
    on_own_host(&replacing("/etc/resolv.conf", servers), async || {
        let bench = Bench::sandbox().await;
        let remote = StandIn::remote();
        let [_silent, second] = ["127.0.0.2:53", "127.0.0.3:53"].map(|own| UdpSocket::bind(own).unwrap());
        serve_names(second, ipv4(&remote));
        let (_, instance) = bench.serving("serve").await;
        let named = format!("api.test:{}", remote.address.port());
        until("the name is found", async || connects(instance, &named).await.then_some(())).await;
    });
}

#[test(needs(SANDBOX, NFT))]
fn a_lan_behind_a_bridge_is_reached_but_no_network_of_docker() {
    let behind = |name: &str| {
        let host = StandIn::remote();
        let device = format!("far{:x}", ipv4(&host).to_bits());
        shell(&format!("ip link set {device} down; ip link set {device} name {name} up"));
        std::net::TcpStream::connect(host.address).unwrap();
        host
    };
    for tools in ["", WITHOUT_IPTABLES] {
        on_own_host(tools, async || {
            let lan = behind("br-lan");
            let bench = Bench::sandbox().await;
            let docker = behind("br-0123456789ab");
            let (_, own) = bench.serving("serve").await;
            assert!(connects(own, lan.address).await && !connects(own, docker.address).await, "{tools}");
            bench.engine.close_ports([lan.address.to_string()].into()).await;
            assert!(!connects(own, lan.address).await, "the port of a node: {tools}");
        });
    }
}

/// Sandboxes reach what they should and nothing else, also after `firewall` is loaded again, and leave the host as it was.
fn assert_works_behind(tools: &str, firewall: &str) {
    on_own_host(&format!("{tools}{firewall}"), async || {
        let remote = StandIn::remote();
        let node = StandIn::remote();
        let link_local = StandIn::link_local();
        let before = settings();
        let bench = Bench::sandbox().await;
        assert!(
            !bench.engine.limitations().concat().contains("firewall"),
            "{:?}",
            bench.engine.limitations()
        );
        let (_, own) = bench.serving("serve").await;
        let (_, other) = bench.serving("serve").await;
        let listeners = [(); 2].map(|()| TcpListener::bind("0.0.0.0:0").unwrap());
        let host = bench.engine.host_address().await.unwrap();
        let [calls, private] =
            listeners.each_ref().map(|it| SocketAddr::new(host, it.local_addr().unwrap().port()));
        bench.engine.open_port(calls).await;
        assert!(connects(own, node.address).await);
        bench.engine.close_ports([node.address.to_string()].into()).await;
        let reached = async || {
            let mut reached = Vec::new();
            for to in [remote.address, calls, private, other, node.address, link_local.address] {
                reached.push(connects(own, to).await);
            }
            reached
        };
        let expected = [true, true, false, false, false, false];
        assert_eq!(reached().await, expected);
        shell(&format!("nft flush ruleset\n{firewall}"));
        until("the rules are back", async || (reached().await == expected).then_some(())).await;

        let address = format!("127.0.0.1:{}", private.port()).parse().unwrap();
        let services = [("db".to_owned(), Some(muster_core::services::Target::Address(address)))].into();
        let egress = Some(vec![format!("{}:1", remote.address.ip()).parse().unwrap()]);
        let launch =
            Launch { reach: Reach { services, egress, ..Reach::default() }, ..bench.launch("serve") };
        let gated = serve(&bench, &launch).await;
        assert!(connects(gated, format!("db.internal:{}", private.port())).await);
        assert!(!connects(gated, remote.address).await && connects(gated, calls).await);
        drop(bench);
        assert_eq!(settings(), before);
    });
}

#[test(needs(SANDBOX, NFT))]
#[ignore = "left to .ci/full: waits for the firewall's periodic check"]
fn sandboxes_work_with_nftables_alone() {
    assert_works_behind(WITHOUT_IPTABLES, DROPPING);
}

#[test(needs(SANDBOX, NFT))]
#[ignore = "left to .ci/full: waits for the firewall's periodic check"]
fn sandboxes_work_beside_the_table_of_firewalld() {
    assert_works_behind("", REJECTING);
}

#[test(needs(SANDBOX, NFT, crate::needs::IPTABLES))]
#[ignore = "left to .ci/full: waits for the firewall's periodic check"]
fn sandboxes_work_beside_iptables_chains_that_refuse_everything() {
    let rules = "iptables -N last; iptables -A last -j REJECT; iptables -A FORWARD -j last; iptables -P INPUT DROP
                 iptables -A INPUT -i lo -j ACCEPT; iptables -A INPUT -m conntrack --ctstate ESTABLISHED -j ACCEPT\n";
    assert_works_behind("", rules);
}

#[test(needs(SANDBOX, NFT))]
#[ignore = "left to .ci/full: waits for the firewall's periodic check"]
fn lost_rules_are_restored_while_the_node_is_stopped() {
    for tools in ["", WITHOUT_IPTABLES] {
        on_own_host(tools, async || {
            let remote = StandIn::remote();
            let node = StandIn::remote();
            let before = settings();
            let mut bench = Bench::sandbox().await;
            let (_, own) = bench.serving("serve").await;
            let (_, other) = bench.serving("serve").await;
            let listeners = [(); 2].map(|()| TcpListener::bind("0.0.0.0:0").unwrap());
            let host = bench.engine.host_address().await.unwrap();
            let [calls, private] =
                listeners.each_ref().map(|it| SocketAddr::new(host, it.local_addr().unwrap().port()));
            bench.engine.close_ports([node.address.to_string()].into()).await;
            bench.engine.open_port(calls).await;
            let reached = async || {
                let mut reached = Vec::new();
                for to in [remote.address, calls, private, other, node.address] {
                    reached.push(connects(own, to).await);
                }
                reached
            };
            let expected = [true, true, false, false, false];

            // The node stops. The engine in its place sets no rules once it is cleared.
            bench.engine = sandbox_engine(&bench.folder().join("other"), |_| ()).await;
            bench.engine.clear().await.unwrap();
            assert_eq!(reached().await, expected, "{tools}");
            shell("nft flush ruleset");
            until("the rules are back", async || (reached().await == expected).then_some(())).await;

            // The node returns, and has not closed any port yet.
            bench.engine = sandbox_engine(&bench.folder().join("own"), |_| ()).await;
            assert_eq!(reached().await, expected, "{tools}");

            let lock = std::fs::File::open(bench.folder().join("own/firewall.lock")).unwrap();
            assert!(lock.try_lock().is_err(), "the keeper still works");
            drop(bench);
            assert!(lock.try_lock().is_ok(), "the keeper has exited");
            assert_eq!(settings(), before);
        });
    }
}

#[test(needs(SANDBOX, NFT))]
#[ignore = "left to .ci/full: waits for the firewall's periodic check"]
fn a_host_that_did_not_forward_becomes_no_router() {
    for tools in ["", WITHOUT_IPTABLES] {
        on_own_host(&format!("{tools}echo 0 >/proc/sys/net/ipv4/conf/all/accept_redirects"), async || {
            let from = StandIn::remote();
            let to = StandIn::remote();
            [&from, &to].into_iter().for_each(StandIn::route_through_host);
            let before = settings();
            let bench = Bench::sandbox().await;
            assert!(!from.connects(to.address));
            until("forwarding works without rules", async || {
                shell("nft flush ruleset");
                from.connects(to.address).then_some(())
            })
            .await;
            until("the rules are back", async || (!from.connects(to.address)).then_some(())).await;
            drop(bench);
            assert_eq!(settings(), before);
        });
    }
}

#[test(needs(SANDBOX))]
fn the_mtu_follows_the_uplink() {
    let uplink =
        "ip link add uplink mtu 1450 type veth peer name far; ip link set uplink up; ip link set far up
                  ip address add 10.1.0.1/24 dev uplink";
    on_own_host(uplink, async || {
        let bench = Bench::sandbox().await;
        let mtu = async || {
            let (_, instance) = bench.serving("serve").await;
            shell(&format!("ip link show $(ip route get {} | grep -o 'mus[0-9a-f]*')", instance.ip()))
        };
        assert!(mtu().await.contains(" mtu 1450 "));
        shell("ip route add default via 10.1.0.2 mtu 1380");
        until("the route's MTU", async || mtu().await.contains(" mtu 1380 ").then_some(())).await;
    });
}

#[test(needs(SANDBOX, NFT))]
fn a_diagnosis_finds_what_blocks_sandboxes_and_changes_nothing() {
    let routes = "ip link add vpn type bridge; ip link set vpn up; ip address add 198.18.7.1/24 dev vpn\n";
    let files =
        replacing("/etc/resolv.conf", "nameserver 127.0.0.99\\n") + &replacing("/etc/hosts", "10.0.0.5 db");
    on_own_host(&format!("{routes}{files}{REJECTING}"), async || {
        let remote = StandIn::remote();
        let before = settings();
        let targets =
            vec![remote.address, "10.9.0.1:443".parse().unwrap(), "127.0.0.1:5432".parse().unwrap()];
        let probes = Probes { names: vec!["db".into(), "absent.example".into()], targets };
        let diagnosis = SandboxEngine::diagnose(trial_settings(), &probes).await.unwrap();
        let passed = diagnosis.passed.join("\n");
        let findings = format!("{:#?}", diagnosis.findings);
        for part in
            ["can look up db", "connect to other hosts", &format!("can connect to {}", remote.address)]
        {
            assert!(passed.contains(part), "{part}: {passed}\n{findings}");
        }
        for part in
            ["127.0.0.99:53 does not", "for absent.example", "to 10.9.0.1:443", "service set", "through vpn"]
        {
            assert!(findings.contains(part), "{part}: {findings}");
        }
        assert_eq!(settings(), before);

        shell("nft insert rule inet firewalld filter_FORWARD tcp dport 443 drop");
        let diagnosis = SandboxEngine::diagnose(trial_settings(), &Probes::default()).await.unwrap();
        assert!(
            format!("{:?}", diagnosis.findings).contains("from connecting to other hosts"),
            "{diagnosis:?}"
        );
        shell("nft insert rule inet firewalld filter_INPUT tcp dport 8081 accept");
        let blocked = blocked_ports(&[8081, 9081]).await;
        assert!(matches!(&blocked[..], [only] if only.problem.contains("9081")), "{blocked:?}");
    });
}

#[test(needs(SANDBOX, NFT, crate::needs::IPTABLES))]
#[ignore = "left to .ci/full: waits for the firewall's periodic check"]
fn rules_that_the_operator_appends_later_apply_to_sandboxes() {
    let in_iptables = "iptables -N later; iptables -A FORWARD -j later; iptables -A later -d TO -j REJECT";
    for (firewall, rule) in
        [("", in_iptables), (DROPPING, "nft add rule inet filter forward ip daddr TO reject")]
    {
        on_own_host(firewall, async || {
            let bench = Bench::sandbox().await;
            let denied = StandIn::remote();
            let other = StandIn::remote();
            let (_, own) = bench.serving("serve").await;
            assert!(connects(own, denied.address).await);
            shell(&rule.replace("TO", &ipv4(&denied).to_string()));
            until("the rule applies", async || (!connects(own, denied.address).await).then_some(())).await;
            assert!(connects(own, other.address).await);
        });
    }
}

#[test(needs(SANDBOX, crate::needs::IPTABLES))]
#[ignore = "left to .ci/full: waits for the firewall's periodic check"]
fn a_policy_that_dropped_before_a_reload_is_left_in_place() {
    on_own_host("iptables -P FORWARD DROP", async || {
        let drops = || shell("iptables -S FORWARD").starts_with("-P FORWARD DROP");
        let bench = Bench::sandbox().await;
        shell("iptables -P FORWARD ACCEPT");
        until("the policy is back", async || drops().then_some(())).await;
        drop(bench);
        assert!(drops());
    });
}
