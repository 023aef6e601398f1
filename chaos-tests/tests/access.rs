//! Who may invoke which version and path: each kind of caller, with each kind of version, in each way to invoke.

use futures_util::future::join_all;
use http::Method;
use muster_api::{Action, EditFunction, FunctionSpec, Route};
use muster_chaos::cluster::send;
use muster_chaos::{Access, SharedCluster, functions};
use serde_json::{from_value, json};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Caller {
    Anonymous,
    /// An account without a grant.
    Stranger,
    /// An instance of that account, with the function in `calls`.
    Instance,
    Grantee,
    Owner,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Way {
    Direct,
    OpenFaas,
    Idempotent,
    Domain,
    Async,
    Lambda,
    LambdaEvent,
    LambdaStream,
}

/// What follows the function's name, and whether it needs no grant while the function is public, then private, and then
/// public with `close_old_versions`.
const VERSIONS: [(&str, [bool; 3]); 10] = [
    ("", [true, false, true]),
    // It was never public.
    (":1", [false, false, false]),
    (":to-private", [false, false, false]),
    (":opened", [true, true, true]),
    // It was public.
    (":2", [true, false, false]),
    (":to-public", [true, false, true]),
    (":closed", [false, false, false]),
    // Their settings override their specs.
    (":3", [true, true, true]),
    (":4", [false, false, false]),
    // The current one of the first stage.
    (":5", [true, false, false]),
];
const ALIASES: [(&str, &str); 4] =
    [("to-private", "1"), ("opened", "1"), ("to-public", "2"), ("closed", "2")];

struct Scene<'a> {
    cluster: &'a Access,
    function: &'static str,
    stranger: String,
    grantee: String,
}

#[test]
async fn a_version_needs_a_grant_unless_it_is_open() {
    let cluster = SharedCluster::join().await.unwrap();
    let scene = Scene::new(&cluster).await;
    scene.check(0).await;
    cluster.client().put_function(scene.function, &scene.routed(false)).await.unwrap();
    scene.check(1).await;
    let mut closing = scene.routed(false);
    closing.set_setting("close_old_versions", true).unwrap();
    closing.public = true;
    cluster.client().put_function(scene.function, &closing).await.unwrap();
    scene.check(2).await;
    assert_eq!(
        scene.status(Caller::Anonymous, ":7", Way::Direct, 2).await,
        Some(200),
        "it is the current one"
    );
}

#[test]
async fn only_managers_reach_what_is_not_in_allowed_paths() {
    use {Caller::*, Way::*};
    let cluster = SharedCluster::join().await.unwrap();
    let scene = Scene::new(&cluster).await;
    let mut limited = scene.routed(true);
    limited.set_setting("allowed_paths", json!(["/open"])).unwrap();
    cluster.client().put_function(scene.function, &limited).await.unwrap();
    cluster.await_applied().await.unwrap();
    // The earlier version has no list of its own.
    for version in ["", ":2", ":to-public"] {
        for way in [Direct, OpenFaas, Idempotent, Domain, Async, Lambda, LambdaEvent] {
            for caller in [Anonymous, Stranger, Instance, Grantee, Owner] {
                for (stage, rest) in ["/open/a", "/opened", ""].into_iter().enumerate() {
                    let is_lambda = matches!(way, Lambda | LambdaEvent);
                    if is_lambda && !rest.is_empty() || (caller, way) == (Anonymous, Async) {
                        continue;
                    }
                    let Some(status) = scene.status_at(rest, caller, version, way, stage).await else {
                        continue;
                    };
                    let wanted = match way {
                        _ if caller != Owner && rest != "/open/a" => 403,
                        Async | LambdaEvent => 202,
                        _ => 200,
                    };
                    assert_eq!(status, wanted, "{caller:?} requests `{version}{rest}`, {way:?}");
                }
            }
        }
    }
}

#[test]
async fn a_public_path_opens_nothing_else() {
    use {Caller::*, Way::*};
    let cluster = SharedCluster::join().await.unwrap();
    let scene = &Scene::new(&cluster).await;
    let secret = cluster.name("hook");
    cluster.client().set_secret(secret, "shared").await.unwrap();
    let mut app = scene.routed(false);
    app.set_setting("public_paths", json!(["/open"])).unwrap();
    app.set_setting("webhook", json!({ "scheme": "github", "secret": secret, "paths": ["/open/hook"] }))
        .unwrap();
    cluster.client().put_function(scene.function, &app).await.unwrap();
    cluster.await_applied().await.unwrap();
    let rests = ["/open/a", "/opened", "/open/..%2Fa", "/open/hook", ""];
    for (version, was_public) in [("", true), (":to-public", true), (":1", false), (":closed", false)] {
        let checks = [Direct, OpenFaas, Idempotent, Domain, Async, Lambda].map(|way| async move {
            for caller in [Anonymous, Stranger, Instance, Grantee] {
                for (stage, rest) in rests.into_iter().enumerate() {
                    if way == Lambda && !rest.is_empty() {
                        continue;
                    }
                    let Some(status) = scene.status_at(rest, caller, version, way, stage).await else {
                        continue;
                    };
                    let is_open = was_public && rest == "/open/a";
                    let wanted = match (caller, way) {
                        (Anonymous, Async) => 401,
                        (Anonymous, Lambda) => 403,
                        (Anonymous, _) if !is_open => 401,
                        (Stranger | Instance, _) if !is_open => 403,
                        (_, Async) => 202,
                        _ => 200,
                    };
                    assert_eq!(status, wanted, "{caller:?} requests `{version}{rest}`, {way:?}");
                }
            }
        });
        join_all(checks).await;
    }
}

fn spec(public: bool) -> FunctionSpec {
    let mut spec = functions::faulty("hello");
    spec.public = public;
    spec.concurrency = 32;
    spec.scaling.max = 1;
    spec.cpu_millis = 100;
    spec.set_setting("close_old_versions", false).unwrap();
    spec
}

impl<'a> Scene<'a> {
    async fn new(cluster: &'a Access) -> Self {
        let [function, stranger, grantee, proxy] = cluster.names(["payroll", "stranger", "grantee", "proxy"]);
        let client = cluster.client();
        let scene = Scene {
            cluster,
            function,
            stranger: cluster.key_for(stranger).await.unwrap(),
            grantee: cluster.key_for(grantee).await.unwrap(),
        };
        for public in [false, true, false, true] {
            client.put_function(function, &spec(public)).await.unwrap();
        }
        let open = json!({ "public": true });
        let closed = json!({ "public": false });
        let alias = |version: &str| from_value(json!({ "weights": { version: 1 } })).unwrap();
        let edit = EditFunction {
            if_revision: 4,
            aliases: ALIASES.map(|(name, version)| (name.to_owned(), alias(version))).into(),
            settings: from_value(json!({ "3": open, "4": closed, "opened": open, "closed": closed }))
                .unwrap(),
            ..EditFunction::default()
        };
        client.edit_function(function, &edit).await.unwrap();
        client.put_function(function, &scene.routed(true)).await.unwrap();
        client.put_grant(grantee, function, &[Action::Invoke]).await.unwrap();
        client.put_grant(stranger, proxy, &[Action::Manage]).await.unwrap();
        let mut reach = functions::faulty("reach");
        reach.calls.push(function.into());
        cluster.client_of(&[1], &scene.stranger).put_function(proxy, &reach).await.unwrap();
        scene
    }

    /// With a domain for the function and for each alias.
    fn routed(&self, public: bool) -> FunctionSpec {
        let route = |alias: Option<&str>| Route {
            host: self.host(alias.unwrap_or_default()),
            path: "/".into(),
            alias: alias.map(str::to_owned),
        };
        let mut spec = spec(public);
        spec.routes = ALIASES.iter().map(|(alias, _)| Some(*alias)).chain([None]).map(route).collect();
        spec
    }

    fn host(&self, alias: &str) -> String {
        format!("{}{alias}.test", self.function)
    }

    async fn check(&self, stage: usize) {
        use {Caller::*, Way::*};
        self.cluster.await_applied().await.unwrap();
        for (version, is_open) in VERSIONS {
            let ways = [Direct, OpenFaas, Idempotent, Domain, Async, Lambda, LambdaEvent, LambdaStream];
            let checks = ways.map(|way| async move {
                for caller in [Anonymous, Stranger, Instance, Grantee, Owner] {
                    let Some(status) = self.status(caller, version, way, stage).await else { continue };
                    let wanted = match (caller, way) {
                        (Anonymous, Async) => 401,
                        (Anonymous, Lambda | LambdaEvent | LambdaStream) => 403,
                        (Anonymous, _) if !is_open[stage] => 401,
                        (Stranger | Instance, _) if !is_open[stage] => 403,
                        (_, Async | LambdaEvent) => 202,
                        _ => 200,
                    };
                    assert_eq!(status, wanted, "stage {stage}: {caller:?} invokes `{version}`, {way:?}");
                }
            });
            join_all(checks).await;
        }
    }

    async fn status(&self, caller: Caller, version: &str, way: Way, stage: usize) -> Option<u16> {
        self.status_at("", caller, version, way, stage).await
    }

    /// `rest`: the path for the function. `None` if there is no such request.
    async fn status_at(
        &self,
        rest: &str,
        caller: Caller,
        version: &str,
        way: Way,
        stage: usize,
    ) -> Option<u16> {
        let cluster = self.cluster;
        let called = format!("{}{version}", self.function);
        let path = match way {
            Way::Direct | Way::Idempotent => format!("/function/{called}{rest}"),
            Way::OpenFaas => format!("/function/{called}.openfaas-fn{rest}"),
            Way::Domain if version.contains(char::is_numeric) => return None,
            Way::Domain => format!("/{}", rest.trim_start_matches('/')),
            Way::Async => format!("/async-function/{called}{rest}"),
            Way::Lambda | Way::LambdaEvent => format!("/2015-03-31/functions/{called}/invocations"),
            Way::LambdaStream => format!("/2021-11-15/functions/{called}/response-streaming-invocations"),
        };
        let key = match caller {
            Caller::Anonymous => None,
            Caller::Stranger => Some(&*self.stranger),
            Caller::Grantee => Some(&*self.grantee),
            Caller::Owner => Some(cluster.root_key()),
            Caller::Instance if matches!(way, Way::Direct | Way::Async) => {
                let target = format!("{}/call{path}", cluster.name("proxy"));
                let told = cluster.invoke(1, &self.stranger, &target, "").await.unwrap().body;
                return Some(String::from_utf8_lossy(&told)[..3].parse().unwrap());
            }
            Caller::Instance => return None,
        };
        let request = cluster.request(2, Method::POST, &path, key).body("{}");
        let request = match way {
            Way::Idempotent => request.header("idempotency-key", format!("{called}-{stage}")),
            Way::Domain => request.header("host", self.host(version.trim_start_matches(':'))),
            Way::LambdaEvent => request.header("x-amz-invocation-type", "Event"),
            _ => request,
        };
        let response = send(request).await.unwrap();
        // On a slow machine, the head of a stream precedes the refusal.
        let is_refused = String::from_utf8_lossy(&response.body).contains("has no grant");
        Some(if way == Way::LambdaStream && is_refused { 403 } else { response.status })
    }
}
