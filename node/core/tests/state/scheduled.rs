//! Scheduled changes, the currency of amounts, and corrections of open months.

use muster_core::accounts::{self, AtEnd, Budget, Limits, Role};
use muster_core::ids::{ChangeId, FunctionName, Incarnation, InstanceId, NodeId, PlanName};
use muster_core::ledger::{self, Usage, UsageRow};
use muster_core::plans::{self, Currency, Prices, Schedule, TieredPrice};
use muster_core::state::AccountScope::{self, Deleted, Present};
use muster_core::units::Timestamp;
use muster_core::{Command, version};

use crate::generator::{self, FREE};
use crate::world::{LAUNCH, World, account, example};

/// The start of a day of December 2026. Day 32 is the first of January.
fn day(day: u64) -> Timestamp {
    Timestamp(Timestamp(LAUNCH).month().next().start().0 + (day - 1) * 86_400_000)
}

fn name(text: &str) -> PlanName {
    PlanName::new(text).unwrap()
}

/// `each`: the price of an invocation.
fn put(plan: &str, each: u64, from: Option<u64>) -> Command {
    let million_invocations = TieredPrice::flat(format!("{each}000000").parse().unwrap());
    let prices = Prices { million_invocations, ..generator::prices(FREE) };
    let currency = Currency::new(if plan.starts_with("huf") { "HUF" } else { "EUR" }).unwrap();
    Command::Plans(plans::Command::Put {
        name: name(plan),
        currency,
        prices,
        from: from.map(day),
        private: None,
    })
}

fn assign(plan: &str, from: Option<u64>) -> Command {
    Command::Plans(plans::Command::Assign {
        account: account("alice"),
        plan: name(plan),
        from: from.map(day),
    })
}

fn alice() -> Schedule {
    Schedule::Account(account("alice"))
}

fn shift(of: Schedule, from: Option<u64>, to: Option<u64>) -> Command {
    Command::Plans(plans::Command::Move { of, from: from.map(day), to: to.map(day) })
}

fn cancel(of: Schedule, from: Option<u64>) -> Command {
    Command::Plans(plans::Command::Cancel { of, from: from.map(day) })
}

fn budget(amount: Option<&str>) -> Command {
    let budget = amount.map(|amount| Budget { amount: amount.parse().unwrap(), at_end: AtEnd::Stop });
    let limits = Limits { budget, ..Limits::default() };
    Command::Accounts(accounts::Command::SetLimits { name: account("alice"), limits })
}

fn correct_december(change: u64, scope: AccountScope, amount: &str) -> Command {
    let account = account("alice");
    let month = day(1).month();
    let change = ChangeId(change);
    let amount = amount.parse().unwrap();
    let reason = "goodwill".to_owned();
    Command::Ledger(ledger::Command::CorrectMonth { account, scope, month, change, amount, reason })
}

fn close_december() -> Command {
    Command::Ledger(ledger::Command::CloseMonths { open: day(32).month() })
}

fn with_plans(mut world: World) -> World {
    for (plan, each) in [("p1", 1), ("p2", 2), ("p3", 3), ("huf", 400), ("huf2", 800)] {
        world.apply(day(1).0, put(plan, each, None));
    }
    world
}

fn world() -> World {
    with_plans(example().upgraded())
}

#[track_caller]
fn refuses(world: &mut World, today: u64, command: Command, why: &str) {
    let before = world.state.plans.clone();
    let refusal = world.try_apply(day(today).0, command).unwrap_err().to_string();
    assert!(refusal.contains(why), "{refusal}");
    assert_eq!(world.state.plans, before);
}

/// What an invocation costs Alice on the days 3 to 9, one digit for each.
fn week(world: &World) -> String {
    let prices = |at| world.state.plans.of(&account("alice"), at).1.prices.at(at);
    (3..=9).map(|at| prices(day(at)).million_invocations.price.to_string().remove(0)).collect()
}

fn total(world: &World, today: u64, scope: AccountScope) -> String {
    let statement =
        world.state.statement(&account("alice"), day(today).month(), None, scope, day(today)).unwrap();
    format!("{} {}", statement.total, statement.currency)
}

#[test]
fn prices_and_plans_are_moved_and_cancelled_alike() {
    for of in [Schedule::Prices(name("p1")), alice()] {
        let set = |each, from| match of {
            Schedule::Prices(_) => put("p1", each, from),
            Schedule::Account(_) => assign(&format!("p{each}"), from),
        };
        let shift = |from, to| shift(of.clone(), from, to);
        let cancel = |from| cancel(of.clone(), from);
        let mut world = world();
        world.apply(day(1).0, assign("p1", None));
        for (command, expected) in [
            (set(2, Some(5)), Ok("1122222")),
            (set(2, Some(7)), Ok("1111222")),
            (set(2, Some(7)), Ok("1111222")),
            (set(2, Some(4)), Ok("1222222")),
            (set(3, Some(6)), Ok("1223333")),
            (set(2, Some(8)), Ok("1223322")),
            (shift(Some(4), Some(5)), Ok("1123322")),
            (shift(Some(5), Some(6)), Err("another change")),
            (shift(Some(8), None), Err("another change")),
            (shift(Some(5), Some(2)), Err("the past")),
            (shift(None, Some(9)), Err("choose one")),
            (cancel(Some(4)), Err("no change")),
            (cancel(Some(6)), Ok("1122222")),
            (shift(None, Some(9)), Ok("1111112")),
            (cancel(None), Ok("1111111")),
            (set(3, Some(6)), Ok("1113333")),
            (set(1, None), Ok("1111111")),
            (set(3, Some(6)), Ok("1113333")),
            (shift(None, None), Ok("3333333")),
            (cancel(None), Err("is final")),
            (set(3, Some(6)), Ok("3333333")),
        ] {
            match expected {
                Ok(expected) => {
                    world.apply(day(2).0, command.clone());
                    assert_eq!(week(&world), expected, "{command:?}");
                }
                Err(why) => refuses(&mut world, 2, command, why),
            }
        }
    }
}

#[test]
fn a_plan_without_accounts_keeps_its_prices_until_the_date() {
    let mut world = world();
    for command in [put("p1", 2, Some(5)), put("p1", 3, Some(7)), assign("p1", None)] {
        world.apply(day(2).0, command);
    }
    assert_eq!(week(&world), "1122333");
}

#[test]
fn version_7_keeps_its_rules_and_its_changes_move_after_the_upgrade() {
    let mut world = with_plans(example());
    for to in (2..=7).map(version::Version) {
        world.apply(day(1).0, Command::Version(version::Command::Raise { to }));
    }
    for command in [assign("p1", None), put("p1", 2, Some(5)), put("p1", 2, Some(7))] {
        world.apply(day(2).0, command);
    }
    assert_eq!(week(&world), "1122222");
    let mut world = world.upgraded();
    world.apply(day(2).0, put("p1", 2, Some(7)));
    assert_eq!(week(&world), "1111222");
}

#[test]
fn a_currency_changes_only_with_a_month() {
    let mut world = world();
    refuses(&mut world, 2, assign("huf", Some(40)), "one currency");
    world.apply(day(2).0, assign("huf", Some(32)));
    refuses(&mut world, 2, assign("huf", Some(40)), "one currency");
    world.apply(day(2).0, assign("huf2", Some(40)));
    for command in
        [cancel(alice(), Some(32)), shift(alice(), Some(32), Some(33)), shift(alice(), Some(32), None)]
    {
        refuses(&mut world, 2, command, "one currency");
    }
    world.apply(day(2).0, cancel(alice(), None));
    assert_eq!(total(&world, 41, Present), "0 EUR");
}

#[test]
fn a_credit_keeps_its_currency() {
    let mut world = world();
    world.apply(day(2).0, correct_december(1, Present, "-100"));
    refuses(&mut world, 2, assign("huf", None), "-100 EUR");
    refuses(&mut world, 33, assign("huf", Some(1)), "-100 EUR");
    world.apply(day(33).0, assign("huf", None));
    assert_eq!([31, 33].map(|day| total(&world, day, Present)), ["-100 EUR", "0 HUF"]);
}

#[test]
fn a_budget_keeps_its_currency() {
    let mut world = world();
    world.apply(day(2).0, budget(Some("50")));
    for from in [None, Some(32)] {
        refuses(&mut world, 2, assign("huf", from), "budget of 50 EUR");
    }
    for command in [assign("p1", None), budget(None), assign("huf", Some(32))] {
        world.apply(day(2).0, command);
    }
    refuses(&mut world, 3, budget(Some("50")), "from EUR to HUF");
    world.apply(day(32).0, budget(Some("20000")));
}

#[test]
fn late_usage_is_priced_in_the_currency_of_its_statement() {
    for (next, expected) in [("p2", "1 EUR"), ("huf", "400 HUF")] {
        let mut world = world();
        world.apply(day(2).0, assign("p1", None));
        world.apply(day(2).0, assign(next, Some(32)));
        world.apply(day(36).0, close_december());
        let usage = Usage { invocations: 1, ..Usage::default() };
        let function = FunctionName::new("f").unwrap();
        let row = UsageRow {
            account: account("alice"),
            function,
            instance: InstanceId(1),
            hour: day(9).hour(),
            usage,
            tenant: None,
            detail: ledger::RowDetail::default(),
        };
        let node = NodeId(1);
        let incarnation = Incarnation(1);
        let rows = vec![row];
        world.apply(
            day(36).0,
            Command::Ledger(ledger::Command::RecordUsage { node, incarnation, batch: 2, rows }),
        );
        assert_eq!(total(&world, 36, Present), expected);
    }
}

#[test]
fn a_month_is_corrected_until_it_closes_even_for_a_deleted_account() {
    let mut world = world();
    let name = account("alice");
    refuses(&mut world, 2, correct_december(1, Deleted, "1"), "no account");
    world.apply(day(5).0, Command::Accounts(accounts::Command::Delete { name: name.clone() }));
    refuses(&mut world, 6, correct_december(1, Present, "1"), "no account");
    world.apply(day(7).0, Command::Accounts(accounts::Command::Create { name, role: Role::User }));
    world.apply(day(8).0, assign("huf", None));
    for (change, scope, amount) in [(1, Deleted, "-3"), (2, Present, "70"), (2, Present, "70")] {
        world.apply(day(33).0, correct_december(change, scope, amount));
    }
    world.apply(day(35).0, close_december());
    refuses(&mut world, 35, correct_december(3, Present, "1"), "closed");
    assert_eq!([Deleted, Present].map(|scope| total(&world, 31, scope)), ["-3 EUR", "70 HUF"]);
    assert_eq!(total(&world, 35, Present), "0 HUF");
}
