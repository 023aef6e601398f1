//! The list of a month's statements, and closing a month on request.

use muster_core::accounts::{self, Role};
use muster_core::ids::PlanName;
use muster_core::plans::{self, Amount, Currency, Prices};
use muster_core::state::HolderStatement;
use muster_core::units::{Month, Timestamp};
use muster_core::{Caller, ClusterState, Command, ledger};
use proptest::prelude::*;

use crate::generator::{self, FREE, drafts};
use crate::statements::statements;
use crate::world::{LAUNCH, World, account, example};

fn list(state: &ClusterState, month: Month) -> Vec<HolderStatement> {
    let names = state.billed_accounts(month);
    names.iter().flat_map(|name| state.holder_statements(name, month, Timestamp(0))).collect()
}

/// The start of a day of December 2026, which has 31.
fn december(day: u64) -> u64 {
    Timestamp(LAUNCH).month().next().start().0 + (day - 1) * 86_400_000
}

/// Creates an account that owes a minimum of 20 a day, and uses nothing.
fn join(world: &mut World, day: u64, name: &str) {
    let at = december(day);
    let plan = PlanName::new("committed").unwrap();
    let prices = Prices { minimum: "620".parse().unwrap(), ..generator::prices(FREE) };
    let currency = Currency::new("EUR").unwrap();
    world.apply(
        at - 9,
        Command::Plans(plans::Command::Put {
            name: plan.clone(),
            currency,
            prices,
            from: None,
            private: None,
        }),
    );
    world.apply(
        at - 9,
        Command::Accounts(accounts::Command::Create { name: account(name), role: Role::User }),
    );
    let from = Some(Timestamp(at));
    world.apply(at - 5, Command::Plans(plans::Command::Assign { account: account(name), plan, from }));
}

#[test]
fn each_holder_of_a_name_is_listed_and_counts_in_the_margin() {
    let mut world = example().upgraded();
    for (name, from, until) in [("gone", 2, 3), ("shop", 4, 6), ("shop", 7, 10)] {
        join(&mut world, from, name);
        world.apply(december(until), Command::Accounts(accounts::Command::Delete { name: account(name) }));
    }
    join(&mut world, 22, "shop");
    let month = Timestamp(december(1)).month();
    let owed = |month| {
        let charged = list(&world.state, month).into_iter().filter(|one| !one.statement.lines.is_empty());
        charged
            .map(|HolderStatement { holder, deleted, statement }| {
                format!("{} {holder} {deleted} {}", statement.account, statement.total)
            })
            .collect::<Vec<_>>()
    };
    assert_eq!(owed(month), ["gone 1 true 20", "shop 1 true 40", "shop 2 true 60", "shop 3 false 200"]);
    assert_eq!(owed(month.next()), ["shop 3 false 620"]);
    assert_eq!(world.state.margin(month, Timestamp(0)).charged.to_string(), "320");
}

#[test]
fn a_new_account_is_not_added_to_an_earlier_month() {
    let mut world = example().upgraded();
    let november = Timestamp(LAUNCH).month();
    let prices = Prices { minimum: "30".parse().unwrap(), ..generator::prices(FREE) };
    let name = PlanName::new(plans::DEFAULT_PLAN).unwrap();
    let currency = Currency::new("EUR").unwrap();
    world.apply(
        LAUNCH + 60_000,
        Command::Plans(plans::Command::Put { name, currency, prices, from: None, private: None }),
    );
    world.apply(december(4), Command::Ledger(ledger::Command::CloseMonths { open: november.next() }));
    let before = list(&world.state, november);
    for day in [9, 12] {
        join(&mut world, day, "late");
        assert_eq!(list(&world.state, november), before);
        let delete = accounts::Command::Delete { name: account("late") };
        world.apply(december(day + 1), Command::Accounts(delete));
        assert_eq!(list(&world.state, november), before);
    }
}

#[test]
fn only_a_requested_closing_needs_the_new_version() {
    let close = Command::Ledger(ledger::Command::CloseMonths { open: Month(1) });
    assert_eq!(close.required_version().0, 1);
    assert_eq!(close.by(Caller { account: account("alice"), key: accounts::NO_KEY }).required_version().0, 9);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::with_cases(50) })]

    #[test]
    fn the_list_has_everything_that_a_name_owes_once(mut drafts in drafts()) {
        let mut state = ClusterState::default();
        drafts[0].1.splice(0..0, generator::upgrade());
        for (sequence, draft) in (1..).zip(&drafts) {
            state.apply(&generator::entry(&state, draft, sequence));
        }
        for ((name, month), whole) in statements(&state) {
            let parts = list(&state, month).into_iter().filter(|one| one.statement.account == name);
            prop_assert_eq!(parts.map(|one| one.statement.total).sum::<Amount>(), whole.total);
        }
    }
}

#[test]
fn the_default_plan_has_no_minimum_before_an_account_existed() {
    let mut world = example().upgraded();
    let name = PlanName::new(plans::DEFAULT_PLAN).unwrap();
    let currency = Currency::new("EUR").unwrap();
    let prices = Prices { minimum: "620".parse().unwrap(), ..generator::prices(FREE) };
    let from = Some(Timestamp(december(1)));
    world.apply(
        LAUNCH + 9000,
        Command::Plans(plans::Command::Put { name, currency, prices, from, private: None }),
    );
    world.apply(
        december(40),
        Command::Accounts(accounts::Command::Create { name: account("late"), role: Role::User }),
    );
    let total = |name, day| {
        let month = Timestamp(december(day)).month();
        let scope = muster_core::state::AccountScope::Present;
        world.state.statement(&account(name), month, None, scope, Timestamp(0)).unwrap().total.to_string()
    };
    assert_eq!([total("late", 1), total("late", 40), total("bob", 1)], ["0", "460", "620"]);
}
