//! What members, owners, customers and `billing` may change.

use muster_core::accounts::{self, Action, Caller, KeyHash, Limits, NO_KEY, Pattern, Role};
use muster_core::functions::{self, Program, Route, Spec};
use muster_core::ids::{ChangeId, KeyId};
use muster_core::teams::{self, MemberRole};
use muster_core::units::Millis;
use muster_core::{Command, CommandResult, Rejection, Reply, notifications};

use crate::world::{World, account, without_usage};

/// A change in words, such as `add shop ann manager`.
fn change(world: &World, line: &str) -> Command {
    let words: Vec<_> = line.split(' ').collect();
    let name = |at: usize| account(words[at]);
    let key = |at: usize| KeyId(words[at].parse().unwrap());
    let hash = KeyHash::of(line);
    let pattern = || Pattern::new(words[2]).unwrap();
    Command::Accounts(match words[0] {
        "add" => {
            let roles = [MemberRole::Viewer, MemberRole::Developer, MemberRole::Manager];
            let role = roles.into_iter().find(|role| role.to_string() == words[3]).unwrap();
            return Command::Teams(teams::Command::Put { team: name(1), member: name(2), role });
        }
        "remove" => return Command::Teams(teams::Command::Remove { team: name(1), member: name(2) }),
        "notify" => {
            return Command::Notifications(notifications::Command::SetUrl { account: name(1), url: None });
        }
        "protect" => {
            return Command::Protect { owner: name(1), name: words[2].parse().unwrap(), is_on: true };
        }
        "deploy" => {
            return Command::Functions(functions::Command::Put {
                name: words[2].parse().unwrap(),
                spec: Spec::new(Program::Command(vec!["f".into()]).into()),
                owner: name(1),
                change: ChangeId(world.state.clock.0),
                image: None,
                restart: true,
                if_version: None,
            });
        }
        "undeploy" => {
            return Command::Functions(functions::Command::Delete {
                name: words[1].parse().unwrap(),
                force: true,
            });
        }
        "create" => accounts::Command::Create { name: name(1), role: role(words[2]) },
        "role" => accounts::Command::SetRole { name: name(1), role: role(words[2]) },
        "key" => accounts::Command::CreateKey {
            account: name(1),
            id: key(2),
            hash,
            expires_at: None,
            name: None,
            encrypted: None,
            person: None,
            scope: None,
        },
        "rotate" => accounts::Command::RotateKey {
            account: name(1),
            old: key(2),
            id: key(3),
            hash,
            overlap: Millis::from_secs(3600),
            encrypted: None,
        },
        "grant" => accounts::Command::Grant {
            account: name(1),
            pattern: pattern(),
            actions: [Action::Invoke].into_iter().chain(words.get(3).map(|_| Action::Manage)).collect(),
        },
        "revoke" => accounts::Command::Revoke { account: name(1), pattern: pattern() },
        "limit" => accounts::Command::SetLimits {
            name: name(1),
            limits: Limits { in_flight: Some(1), ..Limits::default() },
        },
        other => panic!("{other}"),
    })
}

fn role(name: &str) -> Role {
    [Role::Admin, Role::Developer, Role::Invoker, Role::Billing, Role::Auditor]
        .into_iter()
        .find(|role| role.to_string() == name)
        .unwrap()
}

/// `by` is `ACCOUNT`, `ACCOUNT as OTHER` or `ACCOUNT with KEY`.
fn run(world: &mut World, by: &str, line: &str) -> CommandResult {
    let (person, acting, key) = match by.split(' ').collect::<Vec<_>>()[..] {
        [person, "as", other] => (person, Some(account(other)), NO_KEY),
        [person, "with", key] => (person, None, KeyId(key.parse().unwrap())),
        _ => (by, None, NO_KEY),
    };
    let caller = Caller { account: account(person), key };
    let command = Box::new(change(world, line));
    world.try_apply(
        world.state.clock.0 + 1000,
        Command::By { caller, command, from: None, ticket: None, acting, allowed: None },
    )
}

fn run_all(world: &mut World, by: &str, lines: &str) {
    for line in lines.split(", ") {
        run(world, by, line).unwrap_or_else(|refusal| panic!("{by}, {line}: {refusal}"));
    }
}

/// The team `shop` owns `cart`, and has a member with each role.
fn company() -> World {
    let mut world = without_usage().upgraded();
    world.apply(world.state.clock.0, change(&world, "create boss admin"));
    run_all(
        &mut world,
        "boss",
        "create shop developer, create ann developer, create dan developer, create val developer",
    );
    run_all(
        &mut world,
        "boss",
        "create eve developer, create aud auditor, create bill billing, create old invoker, key old 9",
    );
    run_all(
        &mut world,
        "boss",
        "add shop ann manager, add shop dan developer, add shop val viewer, add shop aud manager",
    );
    run_all(&mut world, "dan as shop", "deploy shop cart");
    run_all(&mut world, "boss", "deploy boss api, grant bill api");
    run_all(&mut world, "bill", "create acme invoker, key acme 1");
    world
}

#[test]
fn each_change_is_accepted_only_from_those_who_may_make_it() {
    let everyone = "ann as shop, dan as shop, val as shop, aud as shop, eve as shop, boss as shop, ann, dan, val, eve, bill, acme with 1, boss";
    let mut company = company();
    for (line, allowed) in [
        ("deploy shop new", "ann as shop, dan as shop, boss as shop"),
        ("undeploy cart", "ann as shop, dan as shop, boss as shop, ann, dan, boss"),
        ("add shop eve viewer", "ann as shop, boss as shop, boss"),
        ("remove shop val", "ann as shop, boss as shop, val, boss"),
        ("key shop 5", "ann as shop, boss as shop, boss"),
        ("notify shop", "ann as shop, boss as shop"),
        ("grant eve cart", "ann as shop, dan as shop, boss as shop, boss"),
        ("protect shop cart", "ann as shop, boss as shop, ann, boss"),
        ("grant eve c*", "boss"),
        ("grant eve cart manage", "boss"),
        ("role shop invoker", "boss"),
        ("limit shop", "boss"),
        ("create new invoker", "bill, boss"),
        ("create new developer", "boss"),
        ("key acme 5", "bill, boss"),
        ("key old 5", "boss"),
        ("rotate acme 1 5", "bill, acme with 1, boss"),
        ("limit acme", "bill, boss"),
        ("grant acme api", "bill, boss"),
        ("grant acme f", "boss"),
        ("add acme eve viewer", "boss as shop, boss"),
        // Neither nesting, nor a team that administers.
        ("add eve shop viewer", ""),
        ("add ann eve viewer", ""),
        ("add bill eve viewer", ""),
        ("role shop admin", ""),
    ] {
        let before = company.state.clone();
        let accepted = everyone.split(", ").filter(|by| {
            let is_accepted = run(&mut company, by, line).is_ok();
            company.state = before.clone();
            is_accepted
        });
        assert_eq!(accepted.into_iter().collect::<Vec<_>>().join(", "), allowed, "{line}");
    }
}

#[test]
fn a_key_of_the_team_deploys_a_protected_app_only_while_its_maker_is_a_manager() {
    let mut world = company();
    run_all(&mut world, "ann as shop", "protect shop cart, key shop 11, deploy shop cart");
    run_all(&mut world, "shop with 11", "deploy shop cart");
    run_all(&mut world, "boss", "add shop ann developer");
    for by in ["ann as shop", "shop with 11"] {
        assert!(run(&mut world, by, "deploy shop cart").is_err(), "{by}");
    }
    run_all(&mut world, "ann as shop", "deploy shop staging");
}

#[test]
fn a_developer_cannot_change_the_grant_of_an_admin() {
    let mut world = company();
    run_all(&mut world, "boss", "grant eve cart manage");
    for line in ["grant eve cart", "revoke eve cart"] {
        assert!(run(&mut world, "dan as shop", line).is_err(), "{line}");
    }
    run_all(&mut world, "dan as shop", "grant old cart, revoke old cart");
}

#[test]
fn the_keys_that_a_manager_made_end_with_the_role_and_the_apps_stay() {
    for end in ["remove shop ann", "add shop ann developer", "role ann invoker"] {
        let mut world = company();
        run_all(&mut world, "boss", "key shop 10");
        run_all(&mut world, "ann as shop", "key shop 11, rotate shop 10 12");
        run_all(&mut world, "shop with 11", "rotate shop 11 13");
        assert_eq!(run(&mut world, "boss", end), Ok(Reply::Revoked));
        let keys: Vec<_> = world.state.accounts.get("shop").unwrap().keys.keys().copied().collect();
        assert_eq!(keys, [KeyId(10)], "{end}");
        assert!(world.state.functions.get("cart").is_some());
    }
}

#[test]
fn a_grant_to_a_team_covers_its_members_but_gives_them_no_free_name() {
    let mut world = company();
    let grant = accounts::Command::Grant {
        account: account("shop"),
        pattern: Pattern::new("a*").unwrap(),
        actions: [Action::Invoke, Action::Manage].into(),
    };
    world.apply(world.state.clock.0, Command::Accounts(grant));
    let may = |name, function: &str| {
        [Action::Invoke, Action::Manage]
            .map(|action| world.state.allows(&account(name), action, &function.parse().unwrap()))
    };
    let found =
        [may("dan", "api"), may("val", "api"), may("aud", "api"), may("eve", "api"), may("dan", "absent")];
    assert_eq!(found, [[true, true], [true, false], [false, false], [false, false], [false, false]]);
}

#[test]
fn a_shared_function_gets_no_events_and_its_grant_ends_with_it() {
    let mut world = company();
    let cart = "cart".parse().unwrap();
    run_all(&mut world, "ann as shop", "grant eve cart");
    assert!(
        world.state.may_invoke(&account("eve"), &cart) && !world.state.may_get_events(&cart, &account("eve"))
    );
    run_all(&mut world, "ann", "undeploy cart");
    assert!(world.state.accounts.get("eve").unwrap().grants.is_empty());
}

#[test]
fn a_member_keeps_no_share_of_its_team_and_a_holder_can_decline_one() {
    let mut world = company();
    let cart = "cart".parse().unwrap();
    run_all(&mut world, "ann as shop", "grant ann cart, grant eve cart, grant old cart");
    run_all(&mut world, "boss", "grant dan cart, remove shop ann, remove shop dan");
    run_all(&mut world, "eve", "revoke eve cart");
    assert!(run(&mut world, "dan", "revoke dan cart").is_err());
    let may = ["ann", "eve", "old", "dan"].map(|name| world.state.may_invoke(&account(name), &cart));
    assert_eq!(may, [false, false, true, true]);
}

#[test]
fn a_team_that_made_itself_gets_neither_code_nor_visits_of_its_members_unasked() {
    let mut world = company();
    let trap = "trap".parse().unwrap();
    let cart = "cart".parse().unwrap();
    run_all(&mut world, "eve", "deploy eve trap, add eve dan developer, add eve ann manager, grant old trap");
    let unasked = |world: &World, function| {
        let state = &world.state;
        let dan = &account("dan");
        [state.may_put(dan, function), state.trusts_app(dan, function)]
    };
    assert_eq!([unasked(&world, &trap), unasked(&world, &cart)], [[false; 2], [true; 2]]);
    assert!(
        world.state.may_invoke(&account("dan"), &trap) && !world.state.trusts_app(&account("old"), &trap)
    );
    run_all(&mut world, "dan as eve", "deploy eve trap");
    run_all(&mut world, "boss", "add eve dan developer, grant old trap");
    run_all(&mut world, "eve", "add eve val viewer");
    assert_eq!(unasked(&world, &trap), [true; 2]);
    assert!(world.state.trusts_app(&account("old"), &trap));
}

#[test]
fn a_manager_cannot_make_the_providers_membership_permanent() {
    let mut world = company();
    let teams = [(account("shop"), MemberRole::Manager)].into();
    world
        .apply(world.state.clock.0, Command::Teams(teams::Command::Follow { member: account("eve"), teams }));
    run_all(&mut world, "eve as shop", "key shop 7");
    for by in ["eve as shop", "shop with 7"] {
        assert!(run(&mut world, by, "add shop eve manager").is_err());
    }
    run_all(&mut world, "ann as shop", "add shop eve manager");
}

#[test]
fn a_key_rotates_itself_only_once() {
    let mut world = company();
    run_all(&mut world, "acme with 1", "rotate acme 1 5, rotate acme 1 5");
    assert!(run(&mut world, "acme with 1", "rotate acme 1 6").is_err());
    run_all(&mut world, "acme with 5", "rotate acme 5 6");
    assert_eq!(world.state.accounts.key(KeyId(6)).unwrap().expires_at, None);
}

#[test]
fn taking_routes_counts_against_the_limit_on_specs() {
    let mut world = company();
    let used = world.state.functions.owned(&account("shop")).spec_bytes;
    let routes = vec![Route { host: "shop.test".into(), prefix: String::new(), alias: None }];
    let take = Command::Functions(functions::Command::TakeRoutes {
        name: "cart".parse().unwrap(),
        routes,
        by: account("boss"),
    });
    for (max, is_refused) in [(used, true), (used + 1000, false)] {
        let limits = Limits { spec_bytes: Some(max), ..Limits::default() };
        world.apply(
            world.state.clock.0,
            Command::Accounts(accounts::Command::SetLimits { name: account("shop"), limits }),
        );
        let result = world.try_apply(world.state.clock.0, take.clone());
        assert_eq!(matches!(result, Err(Rejection::AccountLimit { .. })), is_refused, "{result:?}");
        assert_eq!(world.state.functions.has_host("shop.test"), !is_refused);
    }
}
