//! A host admits starts by its CPU, and waiting for that is no fault of a function.

use muster_core::instances::Phase;
use muster_simulation::scenario::{Cluster, LOAD_CPU_MS, Setup, assert_within, request, scenario_with};
use serde_json::{Value, json};

fn one_core() -> Setup {
    Setup::founders(1).configure(|_, config| {
        (config.capacity.cpu_millis, config.capacity.cpu_overcommit) = (Some(1_000), 32)
    })
}

fn app(cpu_ms: u64, startup_timeout_ms: u64, min: u32) -> Value {
    let env = json!({ LOAD_CPU_MS: cpu_ms.to_string() });
    json!({ "env": env, "cpu_millis": 1_000, "startup_timeout_ms": startup_timeout_ms, "scaling": { "min": min } })
}

fn count(cluster: &Cluster, phase: Phase) -> usize {
    cluster.state().instances.iter().filter(|(_, instance)| instance.phase == phase).count()
}

/// Deploys ten apps, and reboots until their instances count as lost.
fn reboot_with(cluster: &mut Cluster, spec: &Value) {
    (0..10).for_each(|n| cluster.deploy(&format!("app{n}"), spec.clone()));
    cluster.reboot_all();
    cluster.until("it is back", |cluster| cluster.serves(1) && count(cluster, Phase::Lost) == 10);
}

#[test]
fn a_mass_start_ends_when_its_cpu_time_is_spent_and_the_first_are_ready_early() {
    scenario_with(one_core(), |cluster| {
        // Not even two of them fit into the timeout together.
        reboot_with(cluster, &app(1_000, 1_500, 1));
        let first_ms = cluster.until("one is ready", |cluster| count(cluster, Phase::Ready) > 0);
        let all_ms = first_ms + cluster.until("all are ready", |cluster| count(cluster, Phase::Ready) == 10);
        assert_within(first_ms, 1_000..=3_000);
        assert_within(all_ms, 10_000..=13_000);
        assert_eq!(count(cluster, Phase::Failed), 0);
    });
}

#[test]
fn a_start_that_a_request_waits_for_does_not_wait_for_the_others() {
    scenario_with(one_core(), |cluster| {
        cluster.deploy("quick", app(100, 1_000, 0));
        reboot_with(cluster, &app(2_000, 60_000, 1));
        cluster.pass(500);
        let response = cluster.invoke(1, request("quick"));
        assert!(response.status == 200 && response.took_ms() <= 1_000, "{response:?}");
    });
}

#[test]
fn starts_that_only_wait_do_not_hold_up_each_other() {
    scenario_with(one_core(), |cluster| {
        cluster.set_startup(3_000);
        reboot_with(cluster, &app(10, 60_000, 1));
        assert_within(
            cluster.until("all are ready", |cluster| count(cluster, Phase::Ready) == 10),
            3_000..=4_200,
        );
    });
}

#[test]
fn a_program_that_computes_for_too_long_still_fails() {
    scenario_with(one_core(), |cluster| {
        cluster.deploy("endless", app(3_600_000, 2_000, 0));
        let _waits = cluster.send(1, request("endless"));
        assert_within(cluster.until("it fails", |cluster| count(cluster, Phase::Failed) > 0), 2_000..=3_000);
    });
}
