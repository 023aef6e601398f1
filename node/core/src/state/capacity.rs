//! Explains why an instance cannot be placed: no node is large enough, or other instances use the resources.

use std::collections::BTreeMap;

use super::ClusterState;
use crate::accounts::Action;
use crate::functions::{Callee, ResolvedCallee, Spec};
use crate::ids::{AccountName, FunctionName};
use crate::instances::{InstanceTotals, Phase};
use crate::nodes::{Condition, Node, Resources};
use crate::units::Timestamp;

/// Functions that [`ClusterState::room_holders`] names.
const HOLDERS_MAX: usize = 5;

impl ClusterState {
    /// The most memory that an instance may take if it grows. A plan bills what is reserved, so that is all which its accounts get.
    pub fn memory_ceiling_mb(&self, instance: &crate::instances::Instance) -> u64 {
        let reserved = instance.resources.memory_mb;
        let has_plan = self.plans.of(&instance.owner, self.clock).0.as_str() != crate::plans::DEFAULT_PLAN;
        if has_plan || self.can_end_requests(&instance.owner) {
            return reserved;
        }
        let of_host = self.nodes.get(instance.node).map_or(0, |node| node.profile.capacity.memory_mb);
        let of_owner = self.limits_of(&instance.accountable).memory_mb.unwrap_or(u64::MAX);
        of_host.min(of_owner).max(reserved)
    }

    /// Why no node could run an instance of `spec`, even if it were empty. `None` if one could, in any condition.
    pub fn never_fits(&self, spec: &Spec) -> Option<String> {
        let need = spec.resources();
        let engine = spec.engine();
        let is_placed = |node: &Node| spec.hosting.is_placed_at(&node.profile.labels);
        let able = |node: &&Node| is_placed(node) && node.has_engine_for(spec);
        let capacities = || self.nodes.iter().map(|(_, node)| node).filter(able).map(|n| n.profile.capacity);
        if self.nodes.iter().next().is_none() || capacities().any(|capacity| need.fits(&capacity)) {
            return None;
        }
        let most = |of: fn(&Resources) -> u64| capacities().map(|capacity| of(&capacity)).max();
        let (Some(memory_mb), Some(cpu_millis)) = (most(|c| c.memory_mb), most(|c| c.cpu_millis)) else {
            let lack = match self.nodes.iter().any(|(_, node)| node.has_engine_for(spec)) {
                true if spec.hosting.volumes.iter().any(|volume| volume.shared) => {
                    "its shared volume needs a node with `volumes.shared_dir`, and the labels in `placement`"
                        .to_owned()
                }
                true => "no node that could run it has the labels in `placement`".to_owned(),
                false if engine == spec.source.engine() => {
                    format!("it needs the {engine} engine, which no node has")
                }
                false
                    if spec.hosting.volumes.iter().any(|volume| volume.is_absolute())
                        && spec.hosting.egress.is_none() =>
                {
                    format!(
                        "a volume with an absolute `path` needs the {engine} engine, which no node has: use a relative one"
                    )
                }
                false => format!(
                    "its `services`, `egress` or `disk_mb` need the {engine} engine, which no node has"
                ),
            };
            return Some(self.with_refusal(lack));
        };
        Some(if need.memory_mb > memory_mb {
            format!("it needs {} MB of memory, and the largest node has {memory_mb} MB", need.memory_mb)
        } else if need.cpu_millis > cpu_millis {
            let needed = need.cpu_millis;
            format!("it needs {needed} thousandths of a core, and the largest node has {cpu_millis}")
        } else {
            let Resources { memory_mb, cpu_millis } = need;
            format!("no node has both {memory_mb} MB of memory and {cpu_millis} thousandths of a core")
        })
    }

    /// Adds the reason of a node that has left out an engine. If no node has an engine, that is the whole explanation.
    fn with_refusal(&self, lack: String) -> String {
        let refusing = self.nodes.iter().find_map(|(id, node)| Some((id, node.profile.refusal()?)));
        let Some((id, why)) = refusing else { return lack };
        let refusal = format!("node {id} does not take it without `engine.trusted`: {why}");
        if self.nodes.iter().all(|(_, node)| node.profile.engines.is_empty()) {
            refusal
        } else {
            format!("{lack}; {refusal}")
        }
    }

    /// The version that gets the calls of a callee while the current one cannot start: the last of which an instance has
    /// been ready. `None` if the current one has been ready, if the other cannot run either, or if it was deployed by an
    /// account that may not manage the function any more: its code could read what the function may read now.
    pub fn fallback(&self, callee: &Callee, now: Timestamp) -> Option<ResolvedCallee<'_>> {
        let function = self.functions.get(callee.function.as_str())?;
        if callee.version.is_some() || callee.tenant.is_some() {
            return None;
        }
        let fallback = function.fallback()?.at(&self.instances, callee, now);
        let can_run = !fallback.health.has_given_up(now)
            && self.allows(&fallback.version.by, Action::Manage, &callee.function)
            && self.check_package(&callee.function, fallback.version).is_ok()
            && self.never_fits(&fallback.version.spec).is_none();
        can_run.then_some(fallback)
    }

    /// The earlier version that serves the calls of a function now: the [fallback](Self::fallback), if the current version
    /// cannot start or an instance of the other one is still ready.
    pub fn serving_fallback(&self, name: &FunctionName) -> Option<u64> {
        let callee = name.clone().into();
        let ResolvedCallee { function, version, .. } = self.fallback(&callee, self.clock)?;
        let number = version.number;
        let is_used = function.health.consecutive_failures > 0
            || !function.current().release.has_passed()
            || self.instances.serving(&callee).any(|(_, i)| i.version == number && i.phase == Phase::Ready)
            || self.never_fits(&function.current().spec).is_some();
        is_used.then_some(number)
    }

    /// The functions whose instances hold the room on the nodes that could run `callee`, those with the most instances
    /// first. Functions that `reader` may not invoke are counted, but not named. `None` if there are no instances, or if
    /// a limit of the owner is the obstacle and not the room.
    pub fn room_holders(&self, callee: &Callee, reader: Option<&AccountName>) -> Option<String> {
        let spec = &self.functions.called(callee)?.version.spec;
        self.check_owner_room(&callee.function, spec.resources(), InstanceTotals::default()).ok()?;
        let mut counts: BTreeMap<Option<&FunctionName>, u32> = BTreeMap::new();
        for (id, node) in self.nodes.iter() {
            let suits = node.condition == Condition::Ready
                && node.has_engine_for(spec)
                && spec.hosting.is_placed_at(&node.profile.labels)
                && spec.resources().fits(&node.profile.capacity);
            if suits {
                for (_, instance) in self.instances.on_node(id) {
                    let name = &instance.function;
                    let shown = reader
                        .is_some_and(|reader| self.allows(reader, Action::Invoke, name))
                        .then_some(name);
                    *counts.entry(shown).or_default() += 1;
                }
            }
        }
        let mut hidden = counts.remove(&None).unwrap_or_default();
        let mut named: Vec<_> = counts.into_iter().filter_map(|(name, count)| Some((name?, count))).collect();
        named.sort_by(|a, b| b.1.cmp(&a.1).then_with(|| a.0.cmp(b.0)));
        hidden += named.iter().skip(HOLDERS_MAX).map(|(_, count)| count).sum::<u32>();
        named.truncate(HOLDERS_MAX);
        let mut parts: Vec<String> =
            named.iter().map(|(name, count)| format!("{} of `{name}`", instances(*count))).collect();
        if hidden > 0 {
            parts.push(format!("{} of other functions", instances(hidden)));
        }
        (!parts.is_empty()).then(|| parts.join(", "))
    }
}

fn instances(count: u32) -> String {
    if count == 1 { "1 instance".to_owned() } else { format!("{count} instances") }
}
