//! Functions with tenants. The tests play the part of the hosts of their volumes.

use super::*;
use crate::functions::Spec;
use crate::ids::{CopyId, PackageDigest, TenantId, VolumeId};
use crate::instances::{Command as C, LaunchCause};
use crate::tenants::{Command as T, Tenancy, TenantRefusal, TenantSource};
use crate::volumes::{Cause, Command as V, Content, Durability, Failover, Volume, VolumeSpec};
use crate::{Applied, CommandResult, Entry, ProposalId};

const HEADER: Tenancy = Tenancy { from: TenantSource::Header, max: None, delete_after: None };

fn app() -> FunctionName {
    "f".parse().unwrap()
}

fn id(tenant: &str) -> TenantId {
    tenant.parse().unwrap()
}

fn with(edit: impl FnOnce(&mut Spec)) -> World {
    let mut world = World::new(3);
    deploy(&mut world, edit);
    world
}

fn deploy(world: &mut World, edit: impl FnOnce(&mut Spec)) {
    world.put("f", |spec| {
        spec.app.tenants = Some(HEADER);
        edit(spec);
    });
    for _ in 0..4 {
        world.ticks(SECOND);
        pass_releases(world);
    }
}

fn data(durability: Durability) -> Vec<VolumeSpec> {
    let name = "data".parse().unwrap();
    vec![VolumeSpec {
        name,
        path: "d".into(),
        size_mb: None,
        failover: Failover::Wait,
        shared: false,
        durability,
    }]
}

/// Returns the tenants whose release commands were running.
fn pass_releases(world: &mut World) -> Vec<String> {
    let live = world.state.instances.live().filter(|(_, it)| it.cause.trigger == Trigger::Release);
    let live: Vec<_> = live.map(|(instance, it)| (instance, it.generation, it.tenant.clone())).collect();
    let mut tenants = Vec::new();
    for (instance, generation, tenant) in live {
        world.apply(vec![Command::Instances(C::PassRelease { instance, generation })]);
        tenants.extend(tenant.map(String::from));
    }
    tenants
}

/// Many requests wait on two nodes for two seconds. Then one is served, if there is an instance.
fn request(world: &mut World, callee: &'static str) -> Vec<Command> {
    world.waiting(callee, &[(1, 50, 100), (2, 50, 100)]);
    let commands = world.ticks(Millis::from_secs(2));
    world.waiting(callee, &[]);
    world.load(callee, 100);
    world.tick();
    world.load(callee, 0);
    commands
}

fn running(world: &World) -> Vec<(String, u64)> {
    let live = world.state.instances.live();
    let mut all: Vec<_> = live.filter_map(|(_, it)| Some((it.tenant.clone()?.into(), it.version))).collect();
    all.sort();
    all
}

fn known(world: &World) -> Vec<&str> {
    world.state.tenants.of(&app()).map(|(id, _)| id.as_str()).collect()
}

fn result(world: &World, command: Command) -> CommandResult {
    let proposal = ProposalId { node: NodeId(9), incarnation: Incarnation(1), sequence: 1 };
    let entry = Entry { at: world.state.clock, proposal, commands: [command].into() };
    let Applied::Results(mut results) = world.state.clone().apply(&entry) else { panic!("repeated") };
    results.remove(0)
}

fn volume(world: &World, tenant: &str) -> (VolumeId, Volume) {
    let found = world.state.volumes.find_for(&app(), &"data".parse().unwrap(), Some(&id(tenant)));
    found.map(|(id, volume)| (id, Volume::clone(volume))).unwrap()
}

fn content(byte: u8) -> Content {
    Content { manifest: PackageDigest([byte; 32]), used_bytes: 1_000, ..Content::default() }
}

fn open(world: &mut World, tenant: &str) {
    let (volume, Volume { users, revision, .. }) = volume(world, tenant);
    let open = V::Open { volume, revision, instance: *users.first().unwrap(), copy: CopyId(1), is_new: true };
    world.apply([V::Seed { volume, content: content(1) }, open].map(Command::Volumes).into());
}

fn vacate(world: &mut World, tenant: &str, byte: u8) {
    let (volume, Volume { revision, requests, .. }) = volume(world, tenant);
    let at = world.state.clock;
    let save = V::Save { volume, revision, content: content(byte), at, requests, closes: true };
    world.apply([save, V::Vacate { volume, revision: revision + 1 }].map(Command::Volumes).into());
}

#[test]
fn each_tenant_has_one_instance_and_its_own_volume() {
    let mut world = with(|spec| spec.hosting.volumes = data(Durability::Snapshot));
    request(&mut world, "f/a");
    request(&mut world, "f/b");
    world.ticks(Millis::from_secs(15));
    assert_eq!(running(&world), [("a".into(), 1), ("b".into(), 1)]);
    assert_eq!(world.live("f"), 0, "the app's own instance has only shown that the version starts");
    for tenant in ["a", "b"] {
        let (_, instance) = world.state.instances.of_tenant(&app(), &id(tenant)).next().unwrap();
        assert_eq!(instance.volumes, [volume(&world, tenant).0]);
    }
    assert_ne!(volume(&world, "a").0, volume(&world, "b").0);

    let place = |tenant: &str| {
        Command::Instances(C::Place {
            instance: InstanceId(u64::MAX),
            function: app(),
            version: 1,
            node: world.of("f/a", Phase::Ready)[0].1.node,
            cause: LaunchCause { trigger: Trigger::Queued, accounts: Vec::new() },
            by_version: false,
            tenant: Some(id(tenant)),
        })
    };
    assert!(result(&world, place("a")).is_err());
    assert!(result(&world, place("c")).is_ok());
}

#[test]
fn a_stopped_tenant_costs_no_work_and_few_snapshots() {
    let mut world = with(|spec| spec.hosting.volumes = data(Durability::Snapshot));
    for byte in 2..10 {
        request(&mut world, "f/a");
        open(&mut world, "a");
        world.ticks(Millis::from_secs(62));
        vacate(&mut world, "a", byte);
    }
    assert_eq!(world.ticks(SECOND), []);
    assert!(world.memory.callees.keys().all(|callee| callee.tenant.is_none()));
    assert_eq!(world.state.volumes.iter().count(), 1);
    let history = volume(&world, "a").1.history;
    assert_eq!(history.iter().map(|it| it.content).collect::<Vec<_>>(), [content(8), content(9)]);
    assert_eq!(world.state.volumes.owned_bytes(&"owner".parse().unwrap()), (1 << 30) + 1_000);

    world.raise_to(crate::version::SAFE_DEFAULTS_SINCE);
    world.apply(vec![Command::Tenants(T::Delete { function: app(), tenant: id("a") })]);
    let owner = "owner".parse().unwrap();
    assert_eq!(world.state.volumes.owned_bytes(&owner), (1 << 30) + 1_000);
    assert_eq!(world.state.volumes.bytes_by_owner()[&owner], 1 << 30, "what is charged");
    world.let_trash_expire();
    assert_eq!(world.state.volumes.all().count(), 1);
    assert!(world.state.packages.is_empty() && known(&world).is_empty());
}

#[test]
fn the_tenant_that_was_idle_longest_gives_way_and_a_busy_one_never() {
    let mut world = with(|spec| spec.scaling.max = 2);
    for callee in ["f/a", "f/b", "f/a"] {
        request(&mut world, callee);
    }
    world.ticks(Millis::from_secs(3));
    request(&mut world, "f/c");
    assert_eq!(running(&world), [("a".into(), 1), ("c".into(), 1)]);

    world.load("f/a", 500);
    world.load("f/c", 500);
    let commands = request(&mut world, "f/b");
    assert_eq!(holds(&commands), ["2 tenants are in use, which is its `scaling.max`"]);
    assert_eq!(running(&world), [("a".into(), 1), ("c".into(), 1)]);
}

#[test]
fn no_tenant_is_created_beyond_the_limit() {
    let mut world = with(|spec| spec.app.tenants = Some(Tenancy { max: Some(1), ..HEADER }));
    request(&mut world, "f/a");
    request(&mut world, "f/b");
    assert_eq!(known(&world), ["a"]);
}

#[test]
fn a_deployment_reaches_a_tenant_at_its_next_start_after_its_release() {
    let release = |line: &'static str| move |spec: &mut Spec| spec.app.release = Some(line.into());
    let mut world = with(release("one"));
    for (line, version) in [("one", 1), ("two", 2)] {
        deploy(&mut world, release(line));
        assert_eq!(running(&world), []);
        request(&mut world, "f/a");
        assert_eq!(world.live("f/a"), 0);
        assert_eq!(pass_releases(&mut world), ["a"]);
        for _ in 0..2 {
            request(&mut world, "f/a");
            assert_eq!(world.ready("f/a"), 1);
            assert_eq!(running(&world), [("a".into(), version)]);
            world.ticks(Millis::from_secs(if version == 1 { 1 } else { 62 }));
        }
    }
}

#[test]
fn releases_that_fail_leave_the_snapshot_from_before_the_first() {
    let release = |line: String| {
        move |spec: &mut Spec| {
            spec.app.release = Some(line);
            spec.hosting.volumes = data(Durability::Snapshot);
        }
    };
    let mut world = with(release("1".into()));
    for version in 1..6 {
        deploy(&mut world, release(version.to_string()));
        request(&mut world, "f/a");
        open(&mut world, "a");
        if version == 1 {
            pass_releases(&mut world);
        } else {
            let (instance, release) = world.state.instances.of_tenant(&app(), &id("a")).next().unwrap();
            let generation = release.generation;
            let failure = C::MarkFailed { instance, generation, reason: "half done".into(), observed: None };
            world.apply(vec![Command::Instances(failure)]);
        }
        vacate(&mut world, "a", 10 + version);
    }
    let history = volume(&world, "a").1.history;
    let before_releases = history.iter().filter(|it| it.cause == Cause::Release);
    assert_eq!(before_releases.map(|it| it.content.manifest.0[0]).collect::<Vec<_>>(), [11]);
}

#[test]
fn a_version_that_fails_to_start_changes_nothing_for_tenants() {
    let mut world = with(|_| ());
    request(&mut world, "f/a");
    world.broken_versions.insert(2);
    deploy(&mut world, |spec| spec.app.tenants = None);
    request(&mut world, "f/b");
    assert_eq!(running(&world), [("a".into(), 1), ("b".into(), 1)]);

    deploy(&mut world, |spec| {
        spec.app.tenants = None;
        spec.env.insert("FIXED".into(), String::new());
    });
    assert_eq!(running(&world), []);
    assert_eq!(known(&world), ["a", "b"]);
}

#[test]
fn a_rollback_neither_merges_tenants_nor_deletes_them_sooner() {
    let roll_back = |to| {
        let change = crate::ids::ChangeId(u64::MAX - to);
        Command::Functions(functions::Command::RollBack {
            name: app(),
            to: Some(to),
            by: "owner".parse().unwrap(),
            change,
        })
    };
    let mut world = with(|spec| spec.app.tenants = None);
    let expiring = Tenancy { max: Some(7), delete_after: Some(Millis::from_secs(600)), ..HEADER };
    deploy(&mut world, |spec| spec.app.tenants = Some(expiring));
    deploy(&mut world, |_| ());
    assert!(result(&world, roll_back(1)).is_ok(), "there is no tenant yet");
    request(&mut world, "f/a");
    assert!(result(&world, roll_back(1)).unwrap_err().to_string().contains("has no `[tenants]`"));
    world.apply(vec![roll_back(2)]);
    world.ticks(Millis::from_secs(4));
    assert_eq!(world.state.tenancy(&app()), Some(&Tenancy { delete_after: None, ..expiring }));
}

#[test]
fn a_tenant_that_fails_to_start_harms_no_other() {
    let mut world = with(|_| ());
    world.broken.insert("f");
    for _ in 0..3 {
        request(&mut world, "f/a");
    }
    world.broken.clear();
    let is_looping =
        |name| world.state.called(&callee(name), world.state.clock).unwrap().health.is_crash_loop();
    assert_eq!(["f/a", "f/b", "f"].map(is_looping), [true, false, false]);
    request(&mut world, "f/b");
    assert_eq!(running(&world), [("b".into(), 1)]);
}

#[test]
fn a_deleted_tenant_stops_before_its_id_is_used_again() {
    let mut world = with(|spec| spec.hosting.volumes = data(Durability::Snapshot));
    request(&mut world, "f/a");
    open(&mut world, "a");
    let (old, _) = volume(&world, "a");
    world.frozen = true;
    world.apply(vec![Command::Tenants(T::Delete { function: app(), tenant: id("a") })]);
    assert_eq!(holds(&request(&mut world, "f/a")), ["the tenant is being deleted"]);
    world.frozen = false;
    request(&mut world, "f/a");
    assert!(world.state.volumes.was_deleted(old));
    assert_eq!(volume(&world, "a").1.history.latest(), None);
}

#[test]
fn a_new_tenant_does_not_own_the_instances_of_a_deleted_one_with_its_id() {
    let placed =
        |world: &World| world.state.instances.of_tenant(&app(), &id("a")).next().unwrap().1.generation;
    let owns = |world: &World, instance| world.state.tenants.get(&app(), &id("a")).unwrap().owns(instance);
    let mut world = with(|_| {});
    request(&mut world, "f/a");
    let old = placed(&world);
    world.apply(vec![Command::Tenants(T::Create { function: app(), tenant: id("a") })]);
    assert!(owns(&world, old));

    world.apply(vec![Command::Tenants(T::Delete { function: app(), tenant: id("a") })]);
    request(&mut world, "f/a");
    assert!(!owns(&world, old));
    assert!(owns(&world, placed(&world)));
}

#[test]
fn only_time_in_which_a_tenant_could_be_used_expires_it() {
    let expiring = |spec: &mut Spec| {
        spec.app.tenants = Some(Tenancy { delete_after: Some(Millis::from_secs(20)), ..HEADER });
        spec.scaling.keep_alive = KeepAlive::Fixed(SECOND);
    };
    let mut world = with(expiring);
    let create = |tenant| Command::Tenants(T::Create { function: app(), tenant: id(tenant) });
    world.apply(["idle", "used", "waiting"].map(create).into());
    world.apply(vec![Command::SetPaused { paused: true }]);
    world.ticks(Millis::from_secs(40));
    world.apply(vec![Command::SetPaused { paused: false }]);
    world.ticks(Millis::from_secs(15));
    assert_eq!(known(&world), ["idle", "used", "waiting"]);

    request(&mut world, "f/used");
    for node in 1..=3 {
        world.condition(node, Condition::Draining);
    }
    request(&mut world, "f/waiting");
    world.ticks(Millis::from_secs(10));
    assert_eq!(known(&world), ["used", "waiting"]);
    world.ticks(Millis::from_secs(60));
    assert_eq!(known(&world), [""; 0]);
}

#[test]
fn a_caller_gets_only_a_tenant_that_it_may_use() {
    let [owner, ada, stranger]: [AccountName; 3] = ["owner", "ada", "stranger"].map(|it| it.parse().unwrap());
    let create = |name: &AccountName| {
        Command::Accounts(accounts::Command::Create { name: name.clone(), role: accounts::Role::User })
    };
    let tenant = |world: &World, caller, named| world.state.tenant_for(&app(), caller, named);
    let mut world = with(|_| ());
    world.apply(vec![create(&stranger)]);
    assert_eq!(tenant(&world, Some(&owner), Some("a")), Ok(Some(id("a"))));
    assert_eq!(tenant(&world, Some(&owner), None), Err(TenantRefusal::Missing));
    assert_eq!(tenant(&world, Some(&stranger), Some("a")), Err(TenantRefusal::Forbidden));
    assert_eq!(tenant(&world, None, Some("a")), Err(TenantRefusal::Anonymous));
    for bad in ["", " a", "a\n", "é", &"a".repeat(257)] {
        assert!(matches!(
            world.state.tenant_for(&app(), Some(&owner), Some(bad)),
            Err(TenantRefusal::Invalid(_))
        ));
    }

    let mut world = with(|spec| spec.app.tenants = Some(Tenancy { from: TenantSource::Account, ..HEADER }));
    world.apply(vec![create(&ada)]);
    assert_eq!(tenant(&world, Some(&ada), Some("owner")), Ok(Some(id("ada"))));
    request(&mut world, "f/ada");
    world.apply(vec![Command::Accounts(accounts::Command::Delete { name: ada.clone() }), create(&ada)]);
    assert_eq!(tenant(&world, Some(&ada), None), Err(TenantRefusal::Orphaned));
    assert_eq!(tenant(&world, Some(&owner), Some("ada")), Ok(Some(id("ada"))));

    let mut spec = Spec::clone(&world.state.functions.get("f").unwrap().current().spec);
    spec.app.tenants = Some(HEADER);
    let change = crate::ids::ChangeId(u64::MAX);
    let put = functions::Command::Put {
        name: app(),
        spec,
        owner: owner.clone(),
        change,
        image: None,
        restart: false,
        if_version: None,
    };
    assert!(result(&world, Command::Functions(put)).unwrap_err().to_string().contains("`tenants.from`"));
}

#[test]
fn only_a_replicated_volume_leaves_a_lost_host_by_itself() {
    for (durability, moves) in [(Durability::Replicated, true), (Durability::Snapshot, false)] {
        let mut world = with(|spec| spec.hosting.volumes = data(durability));
        request(&mut world, "f/a");
        open(&mut world, "a");
        for byte in 2..50 {
            let (volume, Volume { revision, .. }) = volume(&world, "a");
            let at = world.state.clock;
            world.apply(vec![Command::Volumes(V::Replicate {
                volume,
                revision,
                content: content(byte),
                at,
            })]);
        }
        let history = volume(&world, "a").1.history;
        let kept: Vec<_> = history.iter().map(|it| (it.cause, it.content.manifest.0[0])).collect();
        assert_eq!(kept, [(Cause::First, 1), (Cause::Replicated, 49)]);
        assert_eq!(world.state.packages.len(), 2);

        let host = volume(&world, "a").1.open_on().unwrap().0;
        world.silent.insert(host);
        world.ticks(Millis::from_secs(25));
        assert_eq!(volume(&world, "a").1.is_open, !moves, "{durability:?}");
        world.waiting("f/a", &[(host % 3 + 1, 1, 100)]);
        world.ticks(SECOND);
        assert_eq!(world.ready("f/a"), usize::from(moves), "{durability:?}");
    }
}
