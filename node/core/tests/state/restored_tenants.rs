//! Tenants that return from a backup.

use std::ops::Range;

use muster_core::functions::{self, Hosting, Program, RestoreTenants, RestoredTenant, Spec};
use muster_core::ids::{ChangeId, FunctionName, PackageDigest, TenantId};
use muster_core::tenants::{Tenancy, TenantSource};
use muster_core::volumes::{Cause, Content, Durability, Failover, VolumeSpec};
use muster_core::{Command, CommandResult, Rejection};

use crate::world::{World, account, example};

const TENANTS: u32 = 10_000;
const BATCH: u32 = 100;

fn notes() -> FunctionName {
    FunctionName::new("notes").unwrap()
}

fn with_notes(max: u32) -> World {
    let data = VolumeSpec {
        name: "data".parse().unwrap(),
        path: "data".into(),
        size_mb: None,
        failover: Failover::Wait,
        shared: false,
        durability: Durability::Unstated,
    };
    let hosting = Box::new(Hosting { volumes: vec![data], ..Hosting::default() });
    let mut spec = Spec { hosting, ..Spec::new(Program::Command(vec!["a".into()]).into()) };
    spec.app.tenants = Some(Tenancy { from: TenantSource::Header, max: Some(max), delete_after: None });
    let put = functions::Command::Put {
        name: notes(),
        spec,
        owner: account("alice"),
        change: ChangeId(2),
        image: None,
        restart: false,
        if_version: None,
    };
    let mut world = example().upgraded();
    world.apply(world.state.clock.0, Command::Functions(put));
    world
}

/// Each tenant has other files in each `backup`.
fn restore(world: &mut World, numbers: Range<u32>, backup: u8, change: u64) -> CommandResult {
    let tenant = |number: u32| {
        let mut digest = [backup; 32];
        digest[..4].copy_from_slice(&number.to_le_bytes());
        let content = Content {
            manifest: PackageDigest(digest),
            manifest_bytes: 1,
            files: 1,
            used_bytes: 1,
            added_bytes: 1,
        };
        RestoredTenant {
            id: TenantId::new(&number.to_string()).unwrap(),
            was_orphaned: false,
            account_created_at: None,
            volumes: [("data".parse().unwrap(), content)].into(),
        }
    };
    let restore = RestoreTenants {
        name: notes(),
        owner: account("alice"),
        from: TenantSource::Header,
        tenants: numbers.map(tenant).collect(),
        origin: String::new(),
        change: ChangeId(change),
    };
    world.try_apply(
        world.state.clock.0 + 1,
        Command::Functions(functions::Command::RestoreTenants(Box::new(restore))),
    )
}

#[test]
fn thousands_of_stopped_tenants_leave_no_work_for_a_node() {
    let mut world = with_notes(TENANTS);
    for backup in [1, 2] {
        for first in (0..TENANTS).step_by(BATCH as usize) {
            restore(&mut world, first..first + BATCH, backup, backup.into()).unwrap();
        }
        assert_eq!(world.state.volumes.count_of_tenants(), TENANTS as usize);
        assert!(world.state.volumes.iter().all(|(_, volume)| volume.tenant.is_none()));
    }
}

#[test]
fn a_repeated_restore_keeps_the_replaced_files_and_a_refused_one_changes_nothing() {
    let mut world = with_notes(2);
    let id = TenantId::new("0").unwrap();
    for (backup, change) in [(1, 1), (2, 2), (2, 2), (2, 3), (2, 4)] {
        restore(&mut world, 0..1, backup, change).unwrap();
        assert_eq!(world.state.tenants.get(&notes(), &id).unwrap().used_at, world.state.clock);
    }
    let (_, volume) = world.state.volumes.of_tenant(&notes(), &id).next().unwrap();
    let kept: Vec<_> = volume.history.iter().map(|it| (it.cause, it.content.manifest.0[31])).collect();
    assert_eq!(kept, [(Cause::Replaced, 1), (Cause::Import, 2)]);

    let before = world.state.clone();
    assert!(matches!(restore(&mut world, 0..3, 3, 5), Err(Rejection::Limit { max: 2, .. })));
    assert!(world.state.volumes == before.volumes && world.state.tenants == before.tenants);
}
