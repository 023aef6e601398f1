//! No command changes what an earlier day costs.

use muster_core::accounts::{self, Role};
use muster_core::ids::{FunctionName, Incarnation, InstanceId, NodeId, PlanName};
use muster_core::instances::{self, LaunchCause, Trigger};
use muster_core::ledger::{self, Usage, UsageRow};
use muster_core::plans::{self, Currency, Prices};
use muster_core::state::AccountScope;
use muster_core::statement::Statement;
use muster_core::units::Timestamp;
use muster_core::version::{self, Version};
use muster_core::{ClusterState, Command, CommandResult};
use proptest::prelude::*;

use crate::generator::{self, FREE, Step, drafts};
use crate::statements::statements;
use crate::world::{LAUNCH, World, account, example};

const DAY: u64 = 86_400_000;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    /// From midnight on, all plans are free. So every total is the amount for the earlier days.
    #[test]
    fn no_later_command_changes_the_amount_for_an_earlier_day(mut earlier in drafts(), later in drafts()) {
        let mut state = ClusterState::default();
        let mut sequence = 0;
        let mut apply = |state: &mut ClusterState, draft: &generator::Draft| {
            sequence += 1;
            state.apply(&generator::entry(state, draft, sequence));
        };
        earlier[0].1.extend(generator::upgrade());
        earlier.iter().for_each(|draft| apply(&mut state, draft));
        let rest_of_day = i64::try_from(DAY - state.clock.0 % DAY).unwrap();
        let all_free = (0..5).map(|plan| Step::Plan(plan, FREE, Some(rest_of_day.unsigned_abs())));
        apply(&mut state, &(0, all_free.collect()));
        apply(&mut state, &(rest_of_day, Vec::new()));
        let owed = statements(&state);
        for (moves, mut steps) in later {
            for step in &mut steps {
                if let Step::Plan(_, prices, _) = step {
                    *prices = FREE + *prices % 2;
                }
            }
            let draft = (moves, steps);
            apply(&mut state, &draft);
            for ((account, month), before) in &owed {
                let now = state.statement(account, *month, None, AccountScope::All, Timestamp(0)).unwrap();
                prop_assert_eq!(now.total, before.total, "{:?} changed {:?} to {:?}", draft, before, now);
            }
        }
    }
}

/// The start of a day of December 2026, which has 31.
fn december(day: u64) -> u64 {
    Timestamp(LAUNCH).month().next().start().0 + (day - 1) * DAY
}

fn put_plan(world: &mut World, at: u64, name: &str, currency: &str, minimum: &str) {
    let prices = Prices { minimum: minimum.parse().unwrap(), ..generator::prices(FREE) };
    let name = PlanName::new(name).unwrap();
    let currency = Currency::new(currency).unwrap();
    world
        .apply(at, Command::Plans(plans::Command::Put { name, currency, prices, from: None, private: None }));
}

fn assign(world: &mut World, at: u64, plan: &str, from: Option<u64>) -> CommandResult {
    let account = account("alice");
    let plan = PlanName::new(plan).unwrap();
    let from = from.map(Timestamp);
    world.try_apply(at, Command::Plans(plans::Command::Assign { account, plan, from }))
}

fn owed(world: &World, name: &str, scope: AccountScope) -> String {
    let month = Timestamp(december(1)).month();
    world.state.statement(&account(name), month, None, scope, Timestamp(0)).unwrap().total.to_string()
}

/// Alice has a minimum of 20 a day since the start of December.
fn with_minimum(mut world: World) -> World {
    put_plan(&mut world, LAUNCH + DAY, "committed", "EUR", "620");
    put_plan(&mut world, LAUNCH + DAY, "free", "EUR", "0");
    assign(&mut world, LAUNCH + DAY, "committed", Some(december(1))).unwrap();
    assert_eq!(owed(&world, "alice", AccountScope::Present), "620");
    world
}

#[test]
fn the_minimum_of_earlier_days_stays_due() {
    let last_moment = december(26) - 1;
    let changes: [fn(&mut World, u64); 2] = [
        |world, at| assert!(assign(world, at, "free", None).is_ok()),
        |world, at| put_plan(world, at, "committed", "EUR", "0"),
    ];
    for change in changes {
        let mut world = with_minimum(example().upgraded());
        change(&mut world, last_moment);
        assert_eq!(owed(&world, "alice", AccountScope::Present), "500");
    }
    let mut world = with_minimum(example().upgraded());
    put_plan(&mut world, last_moment, "committed", "EUR", "3100");
    assert_eq!(owed(&world, "alice", AccountScope::Present), "1100", "a higher one is due for six days");
}

#[test]
fn a_deleted_account_owes_its_days_and_the_next_one_with_its_name_does_not() {
    let mut world = with_minimum(example().upgraded());
    let name = account("alice");
    world.apply(december(11), Command::Accounts(accounts::Command::Delete { name: name.clone() }));
    assert_eq!(owed(&world, "alice", AccountScope::Deleted), "200");
    world.apply(december(21), Command::Accounts(accounts::Command::Create { name, role: Role::User }));
    assert_eq!(owed(&world, "alice", AccountScope::Present), "0");
    assign(&mut world, december(31) - 1, "committed", None).unwrap();
    let all = [AccountScope::Deleted, AccountScope::Present, AccountScope::All];
    assert_eq!(all.map(|scope| owed(&world, "alice", scope)), ["200", "20", "220"]);
}

#[test]
fn a_new_account_is_not_bound_to_the_currency_of_a_deleted_one() {
    let mut world = with_minimum(example().upgraded());
    put_plan(&mut world, december(2), "dollars", "USD", "31");
    let name = account("alice");
    world.apply(december(11), Command::Accounts(accounts::Command::Delete { name: name.clone() }));
    world.apply(december(21) - 1, Command::Accounts(accounts::Command::Create { name, role: Role::User }));
    assign(&mut world, december(22), "dollars", None).unwrap();
    let both = [AccountScope::Deleted, AccountScope::Present];
    assert_eq!(both.map(|scope| owed(&world, "alice", scope)), ["200", "11"]);
}

/// Creates Carol on 22 December. Her first plan has another currency, so it begins with the month.
fn with_late_account(mut world: World) -> World {
    put_plan(&mut world, december(2), "dollars", "USD", "31");
    let create = accounts::Command::Create { name: account("carol"), role: Role::User };
    world.apply(december(22), Command::Accounts(create));
    for name in ["carol", "owner"] {
        let plan = PlanName::new("dollars").unwrap();
        let assign = plans::Command::Assign { account: account(name), plan, from: None };
        world.apply(december(23), Command::Plans(assign));
    }
    world
}

#[test]
fn no_minimum_is_due_for_the_days_before_an_account_was_created() {
    let mut world = with_late_account(example().upgraded());
    assert_eq!(owed(&world, "carol", AccountScope::Present), "10");
    assert_eq!(owed(&world, "owner", AccountScope::Present), "31", "it has existed for the whole month");
    world.apply(december(25), Command::Accounts(accounts::Command::Delete { name: account("carol") }));
    assert_eq!(owed(&world, "carol", AccountScope::Deleted), "3");
}

#[test]
fn a_new_account_keeps_its_whole_minimum_in_a_month_before_the_upgrade() {
    for (upgrade_day, total) in [(31, "10"), (32, "31")] {
        let mut world = example();
        for to in 2..=18 {
            world.apply(december(1), Command::Version(version::Command::Raise { to: Version(to) }));
        }
        let mut world = with_late_account(world);
        put_plan(&mut world, december(upgrade_day), "other", "EUR", "0");
        assert_eq!(owed(&world, "carol", AccountScope::Present), "31");
        assert_eq!(owed(&world.upgraded(), "carol", AccountScope::Present), total);
    }
}

#[test]
fn a_line_keeps_its_plan_and_a_prorated_minimum_has_its_dates() {
    let mut world = with_minimum(example().upgraded());
    assign(&mut world, december(26) - 1, "free", None).unwrap();
    let month = Timestamp(december(1)).month();
    let statement =
        world.state.statement(&account("alice"), month, None, AccountScope::Present, Timestamp(december(27)));
    let Statement { plan, lines, .. } = statement.unwrap();
    assert_eq!([&plan, lines[0].plan.as_ref().unwrap()].map(PlanName::as_str), ["free", "committed"]);
    assert_eq!(lines[0].span, Some(Timestamp(december(1))..Timestamp(december(26))));
}

#[test]
fn a_plan_is_not_backdated_over_costs() {
    let mut world = with_minimum(example().upgraded());
    put_plan(&mut world, december(2), "dollars", "USD", "0");
    for (plan, from) in [("free", Some(december(1))), ("dollars", None)] {
        assign(&mut world, december(26), plan, from).unwrap_err();
        assert_eq!(owed(&world, "alice", AccountScope::Present), "620", "{plan}");
    }
}

#[test]
fn an_upgrade_changes_no_statement_of_an_earlier_month() {
    let mut world = with_minimum(example());
    assign(&mut world, december(26), "free", None).unwrap();
    put_plan(&mut world, december(33), "other", "EUR", "0");
    assert_eq!(owed(&world, "alice", AccountScope::Present), "0");
    assert_eq!(owed(&world.upgraded(), "alice", AccountScope::Present), "0");
}

#[test]
fn a_new_caller_takes_over_no_earlier_day_of_a_shared_instance() {
    let mut world = example().upgraded();
    let node = NodeId(1);
    let instance = InstanceId(2);
    let function = FunctionName::new("f").unwrap();
    let cause = LaunchCause { trigger: Trigger::Queued, accounts: vec![(account("alice"), 1)] };
    let name = function.clone();
    let by_version = false;
    let place = instances::Command::Place {
        instance,
        function: name,
        version: 1,
        by_version,
        node,
        cause,
        tenant: None,
    };
    world.apply(december(1), Command::Instances(place));
    let call = |world: &mut World, at: u64, batch, name| {
        let usage = Usage { invocations: 1, busy_ms: 10, memory_mb_ms: 1280, ..Usage::default() };
        let account = account(name);
        let function = function.clone();
        let hour = Timestamp(at).hour();
        let rows = vec![UsageRow {
            account,
            function,
            instance,
            hour,
            usage,
            tenant: None,
            detail: ledger::RowDetail::default(),
        }];
        let incarnation = Incarnation(1);
        world.apply(at, Command::Ledger(ledger::Command::RecordUsage { node, incarnation, batch, rows }));
    };
    call(&mut world, december(1), 2, "alice");
    put_plan(&mut world, december(3), "other", "EUR", "0");
    let before = owed(&world, "alice", AccountScope::Present);
    call(&mut world, december(3), 3, "bob");
    assert_ne!(before, "0");
    assert_eq!(["alice", "bob"].map(|name| owed(&world, name, AccountScope::Present)), [&before, "0"]);
}
