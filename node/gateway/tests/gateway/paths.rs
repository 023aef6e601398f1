//! `public_paths` and `webhook.paths`, through the node of the instance and through another one.

use http::Request;
use muster_core::Command;
use muster_core::functions::{PathPrefixes, Program, Protocol, Scheme, Spec, Webhook};
use muster_core::ids::{ChangeId, SealingKeyId};
use muster_core::secrets;

use crate::cluster::*;
use crate::function::Function;

/// From GitHub's documentation.
const BODY: &str = "Hello, World!";
const SIGNATURE: &str = "sha256=757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17";

/// The statuses of a request without a signature, and of one with a valid signature.
const OPEN: [u16; 2] = [200, 200];
const SIGNED: [u16; 2] = [401, 200];
const CLOSED: [u16; 2] = [401, 401];

fn list(paths: &[&str]) -> PathPrefixes {
    PathPrefixes(paths.iter().map(ToString::to_string).collect())
}

async fn with_secret() -> Cluster {
    let cluster = Cluster::start(2).await;
    cluster.apply(vec![Command::Secrets(secrets::Command::Set {
        owner: "root".parse().unwrap(),
        name: "hook".parse().unwrap(),
        change: ChangeId(1),
        key: SealingKeyId(1),
        continues: false,
        part: secrets::Sealed([1].into()),
    })]);
    cluster
}

fn sign(spec: &mut Spec, paths: Option<PathPrefixes>) {
    spec.webhook = Some(Box::new(Webhook { scheme: Scheme::GitHub, secret: "hook".parse().unwrap(), paths }));
}

async fn status(url: &str, header: (&str, &str)) -> u16 {
    let request = Request::post(url).header(header.0, header.1).body(whole(BODY)).unwrap();
    read(call(request).await).await.0.status
}

async fn statuses(url: &str) -> [u16; 2] {
    [status(url, ("accept", "*/*")).await, status(url, ("x-hub-signature-256", SIGNATURE)).await]
}

#[tokio::test]
async fn each_path_admits_its_own_callers() {
    let cluster = with_secret().await;
    let server = Function::start().await;
    for (name, public, public_paths, webhook_paths) in [
        ("staff", false, &["/up", "/hooks/git/ping"][..], Some(list(&["/hooks/git"]))),
        ("shop", true, &[], Some(list(&["/hooks/git"]))),
        ("api", false, &["/hooks"], Some(list(&["/hooks/git"]))),
        ("bot", false, &["/up"], None),
    ] {
        cluster.deploy(name, |spec| {
            spec.public = public;
            spec.traffic.public_paths = list(public_paths);
            sign(spec, webhook_paths);
        });
        cluster.run(0, name, server.addr);
    }
    let rows = [
        ("staff/up", OPEN),
        ("staff", CLOSED),
        ("staff/up/db?to=/../a", OPEN),
        ("staff?/up", CLOSED),
        ("staff/upload", CLOSED),
        ("staff/UP", CLOSED),
        ("staff//up", CLOSED),
        ("staff/up/../a", CLOSED),
        ("staff/up/%252e%252e/a", CLOSED),
        ("staff/up/..;/a", CLOSED),
        ("staff/up/..%5Ca", CLOSED),
        ("staff/up/../hooks/git", CLOSED),
        ("staff/hooks/git", SIGNED),
        ("staff/hooks/git/ping", OPEN),
        ("staff/hooks/git/ping/..", CLOSED),
        ("staff/hooks/git/%2e%2e/%2e%2e/a", CLOSED),
        ("shop", OPEN),
        ("shop/hooks/gitlab", OPEN),
        ("shop/hooks/git", SIGNED),
        ("shop/a/../hooks/git", SIGNED),
        ("shop//Hooks/%67it;a", SIGNED),
        ("api/hooks/other", OPEN),
        ("api/hooks/git", SIGNED),
        ("api/hooks//git", CLOSED),
        ("api/hooks/GIT.json", CLOSED),
        ("bot/up", OPEN),
        ("bot", SIGNED),
        ("bot/up/../a", SIGNED),
    ];
    for entry in [0, 1] {
        for (path, wanted) in rows {
            assert_eq!(statuses(&cluster.url(entry, path)).await, wanted, "{path}");
        }
    }
}

/// The adapter ignores these headers without a key, so the function would get the request for the path.
#[tokio::test]
async fn the_header_of_an_event_does_not_replace_a_signature() {
    let cluster = with_secret().await;
    cluster.deploy("alpha", |spec| {
        spec.source = Program::Command(vec!["bootstrap".into()]).into();
        spec.protocol = Protocol::Lambda;
        spec.public = true;
        sign(spec, Some(list(&["/hook"])));
    });
    assert_eq!(status(&cluster.url(0, "alpha/hook"), ("ce-type", "a")).await, 401);
}

#[tokio::test]
async fn a_public_path_does_not_admit_the_next_request_and_the_owner_pays() {
    let cluster = Cluster::start(1).await;
    let server = Function::start().await;
    cluster.deploy("alpha", |spec| spec.traffic.public_paths = list(&["/up"]));
    cluster.run(0, "alpha", server.addr);
    for (path, wanted) in [("alpha/up", 200), ("alpha/staff", 401)] {
        assert_eq!(status(&cluster.url(0, path), ("muster-account", "alice")).await, wanted, "{path}");
    }
    assert!(!server.seen()[0].headers.contains_key("muster-account"));
    holds(|| !cluster.nodes[0].meter.rows().is_empty()).await;
    assert_eq!(cluster.nodes[0].meter.rows()[0].account.as_str(), "root");
}

#[tokio::test]
async fn closing_a_path_refuses_its_waiting_requests() {
    let cluster = Cluster::start(1).await;
    let server = Function::start().await;
    cluster.deploy("alpha", |spec| spec.traffic.public_paths = list(&["/a", "/b"]));
    let anonymous = |path: &str| Request::get(cluster.url(0, path)).body(whole("")).unwrap();
    let waiting = ["alpha/a", "alpha/b"].map(|path| spawn(anonymous(path)));
    holds(|| cluster.waiting(0) == 2).await;
    cluster.deploy("alpha", |spec| spec.traffic.public_paths = list(&["/a"]));
    cluster.run(0, "alpha", server.addr);
    for (request, wanted) in waiting.into_iter().zip([200, 401]) {
        assert_eq!(read(done(request).await.unwrap()).await.0.status, wanted);
    }
}
