//! The instances of a scenario, and how their programs behave.

use muster_core::ids::InstanceId;
use muster_core::instances::Phase;
use serde_json::{Value, json};

use super::{Cluster, Condition};

/// Adds to a spec what `muster up` writes for a web server, unless the spec sets it.
pub fn like_up(mut spec: Value) -> Value {
    let fill = |setting: &mut Value, value: Value| {
        if setting.is_null() {
            *setting = value;
        }
    };
    fill(&mut spec["concurrency"], json!(32));
    fill(&mut spec["scaling"]["sleep_after_ms"], json!("adaptive"));
    fill(&mut spec["scaling"]["keep_alive_ms"], json!("adaptive"));
    spec
}

impl Cluster {
    /// The ready instances with their nodes, in the order of the nodes.
    pub fn instances(&self, function: &str) -> Vec<(u64, InstanceId)> {
        let state = self.state();
        let ready = state.instances.of_function(function).filter(|(_, i)| i.phase == Phase::Ready);
        let mut instances: Vec<_> = ready.map(|(id, instance)| (instance.node.0, id)).collect();
        instances.sort_unstable();
        instances
    }

    /// How many instances are frozen.
    pub fn frozen(&self, function: &str) -> usize {
        let is_frozen = |id| self.hosts.iter().any(|host| host.containers.is_paused(id));
        self.state().instances.of_function(function).filter(|(id, _)| is_frozen(*id)).count()
    }

    pub fn set_condition(&self, instance: InstanceId, condition: Condition) {
        self.hosts.iter().for_each(|host| host.containers.programs().set_condition(instance, condition));
    }

    /// From now on, engines start a program within 5 ms, and it listens this much later.
    pub fn set_startup(&self, startup_ms: u64) {
        for host in &self.hosts {
            host.containers.set_trouble(0, (1, 1));
            host.containers.programs().set_startup(startup_ms);
        }
    }
}
