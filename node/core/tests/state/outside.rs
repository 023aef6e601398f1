//! Which files outside of volumes an instance inherits, which are set aside, and for how long.

use muster_core::functions::{self, Program, Spec};
use muster_core::ids::{ChangeId, FunctionName, Incarnation, InstanceId, NodeId, PackageDigest, TenantId};
use muster_core::instances::{self, DrainReason, LaunchCause, Trigger};
use muster_core::nodes::{self, Condition};
use muster_core::tenants::{self, Tenancy, TenantSource};
use muster_core::volumes::{self, Cause, Content, OutsideStep};
use muster_core::{Command, trash};
use proptest::prelude::*;

use crate::world::{World, account, without_usage};
use crate::{bytes, decoded};

const DAY_MS: u64 = 24 * 3_600_000;

/// Plays the hosts of the function `app`. Files are known by one byte.
struct Hosts {
    world: World,
    count: u64,
}

fn app() -> FunctionName {
    FunctionName::new("app").unwrap()
}

impl Hosts {
    fn new() -> Hosts {
        let mut hosts = Hosts { world: without_usage().upgraded(), count: 100 };
        hosts.deploy(|_| {});
        hosts
    }

    fn apply(&mut self, command: Command) {
        self.world.apply(self.world.state.clock.0 + 1, command);
    }

    fn deploy(&mut self, change: impl FnOnce(&mut Spec)) {
        let mut spec =
            Spec { memory_mb: 16, cpu_millis: 10, ..Spec::new(Program::Command(vec!["a".into()]).into()) };
        change(&mut spec);
        self.count += 1;
        self.apply(Command::Functions(functions::Command::Put {
            name: app(),
            spec,
            owner: account("alice"),
            change: ChangeId(self.count),
            image: None,
            restart: true,
            if_version: None,
        }));
    }

    /// Returns the instance, and the files that it has inherited.
    fn start(&mut self) -> (InstanceId, Option<u8>) {
        self.start_for(None)
    }

    fn start_for(&mut self, tenant: Option<TenantId>) -> (InstanceId, Option<u8>) {
        self.count += 1;
        let instance = InstanceId(self.count);
        self.apply(Command::Instances(instances::Command::Place {
            instance,
            function: app(),
            version: self.world.state.functions.get("app").unwrap().current().number,
            by_version: false,
            node: NodeId(1),
            cause: LaunchCause { trigger: Trigger::Minimum, accounts: Vec::new() },
            tenant,
        }));
        let inherited = self.world.state.inheritance(instance).map(|(_, content)| content.manifest);
        if let Some(manifest) = inherited {
            self.report(instance, OutsideStep::Inherit(manifest));
        }
        let generation = self.world.state.instances.get(instance).unwrap().generation;
        self.apply(Command::Instances(instances::Command::MarkReady { instance, generation }));
        (instance, inherited.map(|manifest| manifest.0[0]))
    }

    /// Sends it twice, because a host may repeat it.
    fn report(&mut self, instance: InstanceId, step: OutsideStep) {
        let command = Command::Volumes(volumes::Command::Outside { instance, step });
        self.apply(command.clone());
        let once = self.world.state.volumes.clone();
        self.apply(command);
        assert_eq!(self.world.state.volumes, once);
    }

    fn leave(&mut self, instance: InstanceId, files: u8, has_data: bool) {
        let data = if has_data { vec!["uploads/".to_owned()] } else { Vec::new() };
        self.report(instance, OutsideStep::Note(data));
        let content =
            Content { manifest: PackageDigest([files; 32]), added_bytes: 1 << 20, ..Content::default() };
        self.report(instance, OutsideStep::Leave(content));
    }

    fn stop(&mut self, instance: InstanceId) {
        let generation = self.world.state.instances.get(instance).unwrap().generation;
        self.apply(Command::Instances(instances::Command::Drain { instance, reason: DrainReason::Idle }));
        self.apply(Command::Instances(instances::Command::MarkStopped { instance, generation }));
    }

    /// An instance that starts, writes and stops. Returns what it has inherited.
    fn run(&mut self, files: u8, has_data: bool) -> Option<u8> {
        let (instance, inherited) = self.start();
        self.leave(instance, files, has_data);
        self.stop(instance);
        inherited
    }

    /// The same for a tenant, which is created if need be.
    fn run_for(&mut self, tenant: &str, files: u8) -> Option<u8> {
        let tenant = TenantId::new(tenant).unwrap();
        self.apply(Command::Tenants(tenants::Command::Create { function: app(), tenant: tenant.clone() }));
        let (instance, inherited) = self.start_for(Some(tenant));
        self.leave(instance, files, true);
        self.stop(instance);
        inherited
    }

    fn lose_host(&mut self) {
        self.set_host(Condition::Down);
        self.set_host(Condition::Ready);
    }

    fn set_host(&mut self, condition: Condition) {
        self.apply(Command::Nodes(nodes::Command::SetCondition {
            node: NodeId(1),
            incarnation: Incarnation(1),
            condition,
            reason: String::new(),
        }));
    }

    fn has_conflict(&self) -> bool {
        let mut volumes = self.world.state.volumes.unsettled_outside();
        volumes.any(|(_, volume)| !self.world.state.conflicts_in(volume).is_empty())
    }

    fn pass_days(&mut self, days: u64) {
        self.world.apply(self.world.state.clock.0 + days * DAY_MS, Command::Trash(trash::Command::Expire));
    }

    fn stored(&self, cause: Cause) -> Vec<u8> {
        let snapshots = self.world.state.volumes.all().flat_map(|(_, volume)| volume.history.iter());
        snapshots.filter(|it| it.cause == cause).map(|it| it.content.manifest.0[0]).collect()
    }
}

#[test]
fn data_goes_from_instance_to_instance_until_the_code_or_its_settings_change() {
    type Change = fn(&mut Spec);
    let changes: [(Change, bool); 5] = [
        (|_| {}, true),
        (|spec| spec.memory_mb = 32, true),
        (|spec| drop(spec.env.insert("A".into(), "1".into())), false),
        (|spec| spec.source = Program::Command(vec!["b".into()]).into(), false),
        (|spec| spec.hosting.has_disposable_files = true, false),
    ];
    for (row, (change, is_kept)) in changes.into_iter().enumerate() {
        let mut hosts = Hosts::new();
        assert_eq!([hosts.run(1, true), hosts.run(2, true)], [None, Some(1)]);
        hosts.pass_days(30);
        assert_eq!([hosts.stored(Cause::Stop), hosts.stored(Cause::SetAside)], [vec![2], vec![]]);
        hosts.deploy(change);
        assert_eq!(hosts.start().1, is_kept.then_some(2), "row {row}");
        hosts.pass_days(6);
        assert_eq!(hosts.stored(Cause::Stop), [2], "row {row}");
        hosts.pass_days(1);
        assert_eq!(hosts.world.state.volumes.outside().count(), usize::from(is_kept), "row {row}");
    }
}

#[test]
fn what_a_start_has_made_is_handed_over_but_displaces_no_data() {
    let mut hosts = Hosts::new();
    assert_eq!([hosts.run(1, false), hosts.run(2, false)], [None, Some(1)]);
    assert!(hosts.world.state.data_outside(&app()).is_empty());
    hosts.deploy(|_| {});
    let (writer, inherited) = hosts.start();
    let (idler, _) = hosts.start();
    assert_eq!(inherited, Some(2));
    hosts.leave(writer, 3, true);
    hosts.leave(idler, 4, false);
    assert_eq!([hosts.stored(Cause::Stop), hosts.stored(Cause::SetAside)], [vec![3], vec![]]);
}

#[test]
fn the_files_of_several_writers_are_set_aside_for_a_week() {
    let mut hosts = Hosts::new();
    for (files, (instance, _)) in (1..).zip([hosts.start(), hosts.start(), hosts.start()]) {
        hosts.leave(instance, files, true);
        hosts.stop(instance);
    }
    hosts.pass_days(6);
    assert_eq!([hosts.stored(Cause::Stop), hosts.stored(Cause::SetAside)], [vec![3], vec![1, 2]]);
    assert_eq!(hosts.world.state.volumes.owned_bytes(&account("alice")), 3 << 20);
    assert!(hosts.has_conflict());
    hosts.pass_days(1);
    assert!(!hosts.has_conflict());
    assert_eq!([hosts.stored(Cause::Stop), hosts.stored(Cause::SetAside)], [vec![3], vec![]]);
}

#[test]
fn running_writers_have_one_snapshot_each_and_are_no_conflict_until_they_stop() {
    let mut hosts = Hosts::new();
    let writers = [hosts.start().0, hosts.start().0, hosts.start().0];
    for round in [10, 20] {
        for (files, instance) in (round..).zip(writers) {
            hosts.leave(instance, files, true);
        }
        assert_eq!(hosts.stored(Cause::Stop), [round]);
        assert_eq!(hosts.stored(Cause::SetAside), [round + 1, round + 2]);
        assert!(!hosts.has_conflict());
    }
    let saved = hosts.world.state.saved_outside(&app());
    let saved: Vec<_> = saved.iter().map(|it| (it.content.manifest.0[0], it.is_set_aside)).collect();
    assert_eq!(saved, [(20, false), (21, true), (22, true)]);

    assert_eq!(hosts.start().1, Some(20));
    for (files, instance) in [20, 31, 22].into_iter().zip(writers) {
        hosts.leave(instance, files, true);
        hosts.stop(instance);
    }
    assert_eq!([hosts.stored(Cause::Stop), hosts.stored(Cause::SetAside)], [vec![20], vec![22, 31]]);
    let (_, volume) = hosts.world.state.volumes.outside().next().unwrap();
    assert_eq!(hosts.world.state.conflicts_in(volume).len(), 2);
}

#[test]
fn a_lost_instance_does_not_overwrite_its_successor() {
    for has_successor in [false, true] {
        let mut hosts = Hosts::new();
        hosts.run(1, true);
        let (lost, _) = hosts.start();
        hosts.lose_host();
        if has_successor {
            hosts.start();
        }
        hosts.leave(lost, 2, true);
        let expected = if has_successor { [vec![1], vec![2]] } else { [vec![2], vec![]] };
        assert_eq!([hosts.stored(Cause::Stop), hosts.stored(Cause::SetAside)], expected);
        assert_eq!(hosts.has_conflict(), has_successor);
    }
}

#[test]
fn data_on_a_host_that_is_down_still_counts() {
    let mut hosts = Hosts::new();
    let (instance, _) = hosts.start();
    hosts.report(instance, OutsideStep::Note(vec!["uploads/".to_owned()]));
    hosts.set_host(Condition::Down);
    assert_eq!(hosts.world.state.data_outside(&app()), ["uploads/"].into());
    hosts.set_host(Condition::Ready);
    assert!(hosts.world.state.data_outside(&app()).is_empty());
}

#[test]
fn what_a_deployment_has_dropped_is_no_conflict() {
    let mut hosts = Hosts::new();
    hosts.run(1, true);
    hosts.deploy(|spec| drop(spec.env.insert("A".into(), "1".into())));
    assert_eq!(hosts.run(2, true), None);
    assert_eq!(hosts.stored(Cause::SetAside), [1]);
    assert!(!hosts.has_conflict());
}

#[test]
fn an_only_instance_lacks_data_that_arrives_late_unless_it_has_overtaken_that() {
    for (late_has_data, successors, has_written, gives_way) in
        [(true, 1, false, true), (false, 1, false, false), (true, 2, false, false), (true, 1, true, false)]
    {
        let mut hosts = Hosts::new();
        let (late, _) = hosts.start();
        hosts.lose_host();
        let started: Vec<_> = (0..successors).map(|_| hosts.start().0).collect();
        if has_written {
            hosts.report(started[0], OutsideStep::Note(vec!["own".to_owned()]));
        }
        hosts.leave(late, 1, late_has_data);
        assert_eq!(hosts.world.state.lacks_inheritance(started[0]), gives_way);
        if gives_way {
            hosts.leave(started[0], 2, false);
            hosts.stop(started[0]);
            let (heir, inherited) = hosts.start();
            assert_eq!(inherited, Some(1));
            assert!(!hosts.world.state.lacks_inheritance(heir));
        }
    }
}

fn with_tenants(spec: &mut Spec) {
    spec.app.tenants = Some(Tenancy { from: TenantSource::Header, max: None, delete_after: None });
}

/// Hosts whose app serves tenants.
fn serving_tenants() -> Hosts {
    let mut hosts = Hosts::new();
    hosts.deploy(with_tenants);
    let (proof, _) = hosts.start();
    hosts.stop(proof);
    hosts
}

#[test]
fn each_tenant_gets_its_own_files_until_a_week_after_the_code_has_changed() {
    let mut hosts = serving_tenants();
    assert_eq!([hosts.run_for("a", 1), hosts.run_for("b", 2)], [None, None]);
    hosts.pass_days(30);
    assert_eq!(hosts.world.state.volumes.unsettled_outside().count(), 1, "stopped tenants cost no work");
    assert_eq!(
        [hosts.run_for("a", 3), hosts.run_for("b", 4), hosts.run_for("c", 5)],
        [Some(1), Some(2), None]
    );
    assert_eq!(hosts.world.state.data_outside(&app()), ["files of its tenants"].into());
    assert_eq!(decoded(&bytes(&hosts.world.state)), hosts.world.state);

    hosts.deploy(|spec| {
        with_tenants(spec);
        spec.env.insert("A".into(), "1".into());
    });
    let (proof, _) = hosts.start();
    hosts.stop(proof);
    hosts.pass_days(6);
    assert_eq!(hosts.stored(Cause::Stop).len(), 3);
    hosts.pass_days(1);
    hosts.pass_days(0);
    assert_eq!(hosts.world.state.volumes.all().count(), 0);
}

#[test]
fn the_files_of_a_deleted_tenant_come_back_with_it_and_reach_no_other_one() {
    let a = || TenantId::new("a").unwrap();
    let delete = || Command::Tenants(tenants::Command::Delete { function: app(), tenant: a() });
    let mut hosts = serving_tenants();
    hosts.run_for("a", 1);
    let (lost, _) = hosts.start_for(Some(a()));
    hosts.lose_host();
    hosts.apply(delete());
    let (entry, _) = hosts.world.state.trash.iter().next().unwrap();
    hosts.pass_days(1);
    assert_eq!(hosts.run_for("a", 2), None);
    assert!(hosts.world.state.minded(lost).is_none());

    hosts.apply(delete());
    hosts.apply(Command::Trash(trash::Command::Undelete { app: app(), entry }));
    assert_eq!(hosts.run_for("a", 3), Some(1));
    let purge = trash::Command::PurgeTenant { owner: account("alice"), function: app(), tenant: a() };
    hosts.apply(Command::Trash(purge));
    assert!(hosts.stored(Cause::Stop).is_empty());
}

#[test]
fn files_come_back_with_their_app_and_reach_no_other_one() {
    for purges in [false, true] {
        let mut hosts = Hosts::new();
        let (instance, _) = hosts.start();
        hosts.apply(Command::Functions(functions::Command::Delete { name: app(), force: true }));
        hosts.leave(instance, 1, true);
        hosts.stop(instance);
        if purges {
            let purge = trash::Command::PurgeApp { owner: account("alice"), name: app(), force: false };
            hosts.apply(Command::Trash(purge));
            assert_eq!(hosts.world.state.volumes.iter().count(), 0);
            continue;
        }
        let (entry, _) = hosts.world.state.trash.iter().next().unwrap();
        hosts.deploy(|_| {});
        let (stranger, inherited) = hosts.start();
        assert_eq!(inherited, None);
        hosts.stop(stranger);
        hosts.apply(Command::Functions(functions::Command::Delete { name: app(), force: true }));
        hosts.apply(Command::Trash(trash::Command::Undelete { app: app(), entry }));
        assert_eq!(hosts.start().1, Some(1));
    }
}

#[test]
fn an_instance_that_stops_after_its_app_is_back_still_leaves_its_files() {
    let mut hosts = Hosts::new();
    let (instance, _) = hosts.start();
    hosts.apply(Command::Functions(functions::Command::Delete { name: app(), force: true }));
    let (entry, _) = hosts.world.state.trash.iter().next().unwrap();
    hosts.apply(Command::Trash(trash::Command::Undelete { app: app(), entry }));
    hosts.leave(instance, 1, true);
    hosts.stop(instance);
    assert_eq!(hosts.start().1, Some(1));
}

proptest! {
    /// Each instance adds its number to the files that it has inherited.
    #[test]
    fn no_order_of_starts_stops_and_deployments_loses_data(steps in prop::collection::vec((0..5_u8, any::<usize>()), 1..25)) {
        let mut hosts = Hosts::new();
        let mut running = Vec::new();
        let mut parents = std::collections::BTreeMap::new();
        for (files, (step, choice)) in (1_u8..).zip(steps) {
            match step {
                0 => hosts.deploy(|spec| drop(spec.env.insert("A".into(), (choice % 2).to_string()))),
                1 | 2 if running.len() < 3 => running.push(hosts.start()),
                _ if running.is_empty() => {}
                _ => {
                    let (instance, inherited) = running.swap_remove(choice % running.len());
                    if hosts.world.state.minded(instance).is_some() {
                        hosts.leave(instance, files, true);
                        parents.insert(files, inherited);
                    }
                    hosts.stop(instance);
                }
            }
        }
        let stored = [hosts.stored(Cause::Stop), hosts.stored(Cause::SetAside)].concat();
        let within = stored.into_iter().flat_map(|last| std::iter::successors(Some(last), |it| parents[it]));
        let within: std::collections::BTreeSet<_> = within.collect();
        prop_assert!(within.iter().eq(parents.keys()));
        prop_assert_eq!(&decoded(&bytes(&hosts.world.state)), &hosts.world.state);
    }
}
