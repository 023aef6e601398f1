//! What an admin does and sees in a scenario.

use http::Method;
use muster_core::instances::Phase;
use serde_json::{Value, json};

use super::Cluster;
use crate::admin::{ask, root_key};

impl Cluster {
    /// Sends a request of `root` to the leader's admin API. It must succeed.
    #[track_caller]
    pub fn admin(&mut self, method: Method, path: &str, body: Value) -> Value {
        let leader = self.leader();
        let (services, target) = (self.services(leader).clone(), path.to_owned());
        let asking = async move { ask(&services, &root_key().1, method, &target, body).await };
        let (status, response) = self.wait(self.spawn(leader, asking));
        assert!(status.is_success(), "{path} returned {status}: {response}");
        response
    }

    #[track_caller]
    pub fn get(&mut self, path: &str) -> Value {
        self.admin(Method::GET, path, Value::Null)
    }

    #[track_caller]
    pub fn put(&mut self, path: &str, body: Value) -> Value {
        self.admin(Method::PUT, path, body)
    }

    /// Deploys a new version with this spec, which needs no image. Waits until all running nodes know that `scaling.min`
    /// instances of it are ready.
    #[track_caller]
    pub fn deploy(&mut self, function: &str, mut spec: Value) {
        let min = spec["scaling"]["min"].as_u64().unwrap_or(0);
        spec["image"] = json!("simulated");
        let deployed = self.put(&format!("/v1/functions/{function}?restart=true"), spec);
        self.until("the version is ready", |cluster| {
            cluster.hosts.iter().filter_map(|host| host.services()).all(|services| {
                let state = services.consensus.cluster_state();
                let instances = state.instances.of_function(function);
                let ready =
                    instances.filter(|(_, i)| i.phase == Phase::Ready && deployed["version"] == i.version);
                ready.count() as u64 >= min
            })
        });
    }

    /// Creates an account that may invoke all functions, and returns its key.
    pub fn account(&mut self, name: &str) -> String {
        self.admin(Method::POST, "/v1/accounts", json!({ "name": name, "role": "user" }));
        self.put(&format!("/v1/accounts/{name}/grants/*"), json!({ "actions": ["invoke"] }));
        let created = self.admin(Method::POST, &format!("/v1/accounts/{name}/keys"), json!({}));
        created["key"].as_str().expect("a new key is shown").to_owned()
    }

    /// The node of each ready instance.
    pub fn ready(&self, function: &str) -> Vec<u64> {
        let state = self.state();
        let ready = state.instances.of_function(function).filter(|(_, i)| i.phase == Phase::Ready);
        ready.map(|(_, instance)| instance.node.0).collect()
    }

    /// How many instances have not ended.
    pub fn live(&self, function: &str) -> usize {
        self.state().instances.of_function(function).count()
    }

    /// The reasons of the leader's decisions with this action, such as `launch` or `drain`. The oldest is first.
    pub fn reasons(&mut self, function: &str, action: &str) -> Vec<String> {
        let listed = self.get(&format!("/v1/decisions?function={function}"));
        let decisions: Vec<muster_api::Decision> =
            serde_json::from_value(listed).expect("a list of decisions");
        decisions
            .into_iter()
            .rev()
            .filter(|decision| decision.action == action)
            .map(|decision| decision.reason)
            .collect()
    }

    /// The invocations in the ledger.
    pub fn billed(&self) -> u64 {
        self.state().ledger.usage().values().map(|usage| usage.invocations).sum()
    }

    /// Waits until an async invocation has ended, and returns its status.
    pub fn outcome(&mut self, id: &str) -> muster_api::InvocationStatus {
        let call = id.parse().expect("the id of an async invocation");
        self.until("the job has ended", |cluster| {
            cluster.state().calls.get(call).is_some_and(|call| call.phase.is_ended())
        });
        serde_json::from_value(self.get(&format!("/v1/invocations/{id}"))).expect("a status")
    }
}
