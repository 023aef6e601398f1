//! What rollbacks do to routes and to closed versions.

use muster_core::accounts::{self, Role};
use muster_core::functions::{self, ROUTES_MAX, Route, Spec};
use muster_core::ids::ChangeId;
use muster_core::version::Version;
use muster_core::{Command, CommandResult};

use crate::world::{World, account, example};

/// `owner` has the function `f` with 128 MiB and no route.
fn start() -> World {
    let mut world = example().upgraded();
    let create = accounts::Command::Create { name: account("root"), role: Role::Admin };
    world.apply(world.state.clock.0, Command::Accounts(create));
    world
}

fn run(world: &mut World, command: impl FnOnce(ChangeId) -> functions::Command) -> CommandResult {
    let at = world.state.clock.0 + 1;
    world.try_apply(at, Command::Functions(command(ChangeId(at))))
}

/// `routes`: words of the form `HOST` or `HOST:ALIAS`.
fn deploy(world: &mut World, by: &str, name: &str, memory_mb: u32, routes: &str) -> CommandResult {
    let routes = routes.split_whitespace().map(|word| {
        let (host, alias) = word.split_once(':').unwrap_or((word, ""));
        Route { host: host.into(), prefix: String::new(), alias: alias.parse().ok() }
    });
    let spec = Spec { memory_mb, routes: routes.collect(), close_old_versions: false, ..spec(world).clone() };
    let name = name.parse().unwrap();
    let owner = account(by);
    run(world, |change| functions::Command::Put {
        name,
        spec,
        owner,
        change,
        image: None,
        restart: false,
        if_version: None,
    })
}

fn roll_back(world: &mut World, by: &str, to: Option<u64>) -> CommandResult {
    run(world, |change| functions::Command::RollBack {
        name: "f".parse().unwrap(),
        to,
        by: account(by),
        change,
    })
}

fn spec(world: &World) -> &Spec {
    &world.state.functions.get("f").unwrap().current().spec
}

fn hosts(world: &World) -> String {
    spec(world).routes.iter().map(Route::to_string).collect::<Vec<_>>().join(" ")
}

#[test]
fn a_host_name_stays_on_the_way_back_and_forward() {
    let mut world = start();
    deploy(&mut world, "owner", "f", 129, "").unwrap();
    deploy(&mut world, "root", "f", 130, "a.test").unwrap();
    for (by, to, memory_mb) in [("owner", Some(2), 129), ("root", None, 128), ("owner", Some(3), 130)] {
        roll_back(&mut world, by, to).unwrap();
        assert_eq!((spec(&world).memory_mb, hosts(&world).as_str()), (memory_mb, "a.test"));
        assert_eq!(world.state.functions.route("a.test", "/").unwrap().0.as_str(), "f");
        deploy(&mut world, "root", "g", 128, "a.test").unwrap_err();
    }
}

#[test]
fn an_old_route_returns_only_if_the_caller_may_add_it() {
    let full = (0..ROUTES_MAX).map(|number| format!("h{number}.test")).collect::<Vec<_>>().join(" ");
    for (by, present, of_another, expected) in [
        ("owner", "", "", ""),
        ("owner", "b.test", "", "b.test"),
        ("root", "b.test", "", "a.test b.test"),
        ("root", "", "a.test", ""),
        ("root", full.as_str(), "", full.as_str()),
    ] {
        let mut world = start();
        deploy(&mut world, "root", "f", 129, "a.test").unwrap();
        deploy(&mut world, "root", "f", 130, present).unwrap();
        deploy(&mut world, "root", "g", 128, of_another).unwrap();
        let chosen = roll_back(&mut world, by, Some(2));
        assert_eq!(chosen.is_err(), expected.is_empty(), "{by}, {present}");
        chosen.or_else(|_| roll_back(&mut world, by, None)).unwrap();
        assert!(spec(&world).memory_mb < 130);
        assert_eq!(hosts(&world), expected, "{by}, {present}");
    }
}

#[test]
fn a_route_gets_its_old_target_unless_that_is_gone() {
    for (old, present) in [("a.test:gone", "a.test"), ("a.test", "a.test:typo")] {
        let mut world = start();
        deploy(&mut world, "root", "f", 129, old).unwrap();
        deploy(&mut world, "owner", "f", 130, present).unwrap();
        roll_back(&mut world, "owner", Some(2)).unwrap();
        assert_eq!(spec(&world).routes[0].alias, None, "{old}");
    }
}

#[test]
fn a_repeated_command_rolls_back_once() {
    let mut world = start();
    deploy(&mut world, "root", "f", 129, "a.test").unwrap();
    let name = "f".parse().unwrap();
    let by = account("owner");
    let command = functions::Command::RollBack { name, to: None, by, change: ChangeId(7) };
    for _ in 0..2 {
        run(&mut world, |_| command.clone()).unwrap();
        assert_eq!(world.state.functions.get("f").unwrap().current().number, 3);
    }
    roll_back(&mut world, "owner", None).expect_err("version 1 differs only in the route that was kept");
}

#[test]
fn cluster_version_7_restores_the_whole_spec() {
    let mut world = start();
    world.state.version = Version::SEVENTH;
    deploy(&mut world, "root", "f", 129, "a.test").unwrap();
    roll_back(&mut world, "owner", None).unwrap();
    assert_eq!(hosts(&world), "");
    roll_back(&mut world, "owner", Some(2)).unwrap_err();
}

#[test]
fn a_rollback_keeps_old_versions_closed() {
    for close_old_versions in [false, true] {
        let mut world = start();
        deploy(&mut world, "root", "f", 200, "").unwrap();
        let newest = Spec { memory_mb: 300, close_old_versions, ..spec(&world).clone() };
        let name = "f".parse().unwrap();
        let owner = account("root");
        run(&mut world, |change| functions::Command::Put {
            name,
            spec: newest,
            owner,
            change,
            image: None,
            restart: false,
            if_version: None,
        })
        .unwrap();
        // The upgrade has closed version 1.
        for (to, memory_mb, close_old_versions) in [(Some(2), 200, close_old_versions), (None, 128, true)] {
            roll_back(&mut world, "root", to).unwrap();
            assert_eq!(
                (spec(&world).memory_mb, spec(&world).close_old_versions),
                (memory_mb, close_old_versions)
            );
        }
    }
}
