//! The prices of functions and their units, and what tasks cost.

use std::collections::BTreeMap;

use muster_core::accounts::{self, AtEnd, Budget, Limits};
use muster_core::functions::{self, Program, Protocol, Spec};
use muster_core::ids::{AccountName, ChangeId, FunctionName, Incarnation, InstanceId, NodeId, UnitName};
use muster_core::instances::{self, LaunchCause, Trigger};
use muster_core::ledger::{
    self, ROWS_PER_BATCH_MAX, UNIT_COUNT_MAX, UNITS_MAX, UNITS_SINCE, UnitCounts, Usage, UsageRow,
};
use muster_core::plans::{self, Currency, FunctionPrices, PRICED_FUNCTIONS_MAX, Prices, TieredPrice};
use muster_core::quota::estimate::TokenLimits;
use muster_core::quota::{Funds, Subject};
use muster_core::state::AccountScope;
use muster_core::units::{Hour, Millis, Timestamp};
use muster_core::{Command, version};

use crate::generator::{self, FREE};
use crate::world::{LAUNCH, World, account, without_usage};
use crate::{bytes, decoded};

pub(crate) fn run(world: &mut World, command: Command) {
    world.apply(world.state.clock.0 + 1000, command);
}

fn deploy(world: &mut World, name: &str, owner: &str, protocol: Protocol) {
    let spec = Spec { memory_mb: 512, protocol, ..Spec::new(Program::Command(vec!["f".into()]).into()) };
    let name = name.parse().unwrap();
    let owner = account(owner);
    let change = ChangeId(world.state.clock.0);
    let put =
        functions::Command::Put { name, spec, owner, change, image: None, restart: false, if_version: None };
    run(world, Command::Functions(put));
}

pub(crate) fn place(world: &mut World, function: &str) -> InstanceId {
    let version = world.state.functions.get(function).unwrap().current().number;
    let instance = InstanceId(world.state.clock.0);
    let function = function.parse().unwrap();
    let node = NodeId(1);
    let cause = LaunchCause { trigger: Trigger::Minimum, accounts: Vec::new() };
    run(
        world,
        Command::Instances(instances::Command::Place {
            instance,
            function,
            version,
            node,
            cause,
            by_version: false,
            tenant: None,
        }),
    );
    instance
}

/// One invocation by Alice.
fn invoke(world: &mut World, function: &str, instance: InstanceId, tokens: u64) {
    let names: [UnitName; 2] = ["tokens", "unpriced"].map(|name| name.parse().unwrap());
    let usage = Usage {
        invocations: 1,
        units: names.iter().map(|name| (name, tokens)).collect(),
        ..Usage::default()
    };
    let hour = world.state.clock.hour();
    let batch = world.state.clock.0;
    let rows = vec![UsageRow {
        account: account("alice"),
        function: function.parse().unwrap(),
        instance,
        hour,
        usage,
        tenant: None,
        detail: ledger::RowDetail::default(),
    }];
    let node = NodeId(1);
    let incarnation = Incarnation(1);
    run(world, Command::Ledger(ledger::Command::RecordUsage { node, incarnation, batch, rows }));
}

fn set_plan(world: &mut World, of: &str, prices: Prices) {
    let name = "p".parse().unwrap();
    let currency = Currency::new("EUR").unwrap();
    run(world, Command::Plans(plans::Command::Put { name, currency, prices, from: None, private: None }));
    run(
        world,
        Command::Plans(plans::Command::Assign {
            account: account(of),
            plan: "p".parse().unwrap(),
            from: None,
        }),
    );
    run(world, Command::SetPaused { paused: false });
}

/// An invocation costs 1, but one of `f` costs 2 and `token` for each token.
pub(crate) fn sell(world: &mut World, token: u32) {
    let of_f = FunctionPrices {
        owner: world.state.as_owner(&account("owner")),
        million_invocations: "2000000".parse().ok(),
        million_units: BTreeMap::from([(
            "tokens".parse().unwrap(),
            (token * 1_000_000).to_string().parse().unwrap(),
        )]),
    };
    let prices = Prices {
        million_invocations: TieredPrice::flat("1000000".parse().unwrap()),
        functions: BTreeMap::from([("f".parse().unwrap(), of_f)]),
        ..generator::prices(FREE + 1)
    };
    set_plan(world, "alice", prices);
}

pub(crate) fn lines(world: &World, of: &str) -> Vec<String> {
    let now = world.state.clock;
    let statement =
        decoded(&bytes(&world.state)).statement(&account(of), now.month(), None, AccountScope::Present, now);
    let lines = statement.unwrap().lines.into_iter();
    lines
        .map(|line| {
            format!(
                "{}: {} {} = {}",
                line.function.as_ref().unwrap(),
                line.quantity(),
                line.unit(),
                line.amount
            )
        })
        .collect()
}

#[test]
fn a_function_has_its_own_prices_and_they_never_change_the_past() {
    let mut world = without_usage().upgraded();
    deploy(&mut world, "g", "owner", Protocol::Http1);
    let [f, g] = ["f", "g"].map(|name| place(&mut world, name));
    invoke(&mut world, "f", f, 1000);
    sell(&mut world, 3);
    invoke(&mut world, "f", f, 10);
    invoke(&mut world, "g", g, 10);
    sell(&mut world, 5);
    invoke(&mut world, "f", f, 1);
    assert_eq!(
        lines(&world, "alice"),
        ["f: 2 invocation = 4", "f: 10 tokens = 30", "f: 1 tokens = 5", "g: 1 invocation = 1"]
    );
}

#[test]
fn the_next_owner_of_a_name_cannot_charge_its_prices() {
    let mut world = without_usage().upgraded();
    sell(&mut world, 3);
    let earlier = place(&mut world, "f");
    run(
        &mut world,
        Command::Functions(functions::Command::Delete { name: "f".parse().unwrap(), force: true }),
    );
    let generation = world.state.instances.get(earlier).unwrap().generation;
    run(&mut world, Command::Instances(instances::Command::MarkStopped { instance: earlier, generation }));
    deploy(&mut world, "f", "bob", Protocol::Http1);
    let later = place(&mut world, "f");
    invoke(&mut world, "f", later, UNIT_COUNT_MAX);
    assert_eq!(lines(&world, "alice"), ["f: 1 invocation = 1"]);
    invoke(&mut world, "f", earlier, 10);
    assert_eq!(lines(&world, "alice"), ["f: 1 invocation = 1", "f: 1 invocation = 2", "f: 10 tokens = 30"]);
}

fn set_budget(world: &mut World, amount: &str, at_end: AtEnd) {
    let budget = Some(Budget { amount: amount.parse().unwrap(), at_end });
    let limits = Limits { budget, ..Limits::default() };
    run(world, Command::Accounts(accounts::Command::SetLimits { name: account("alice"), limits }));
}

/// What Alice reserves for a request of 44 bytes to `f`, if it declares these units.
fn reservation(world: &World, units: &[&str], generated: Option<u64>, choices: u64) -> String {
    let mut spec = Spec::new(Program::Command(vec!["f".into()]).into());
    spec.traffic.units = units.iter().map(|unit| unit.parse().unwrap()).collect();
    let tokens = TokenLimits { prompt_bytes: 44, generated, choices };
    let function = "f".parse().unwrap();
    world.state.reservation(&account("alice"), &function, &spec, tokens, world.state.clock).to_string()
}

#[test]
fn a_request_reserves_what_it_may_cost() {
    let mut world = without_usage().upgraded();
    let price =
        |unit: &str, each: u64| (unit.parse().unwrap(), (each * 1_000_000).to_string().parse().unwrap());
    let units = [price("prompt_tokens", 1), price("completion_tokens", 10), price("unpriced", 1)];
    let owner = world.state.as_owner(&account("owner"));
    let of_f =
        FunctionPrices { owner, million_invocations: "2000000".parse().ok(), million_units: units.into() };
    let functions = [("f".parse().unwrap(), of_f)].into();
    let gib_second = TieredPrice::flat("8".parse().unwrap());
    let prices = Prices { gib_second, functions, ..generator::prices(FREE + 1) };
    set_plan(&mut world, "alice", prices);
    assert_eq!(reservation(&world, &[], None, 1), "0", "without a budget");
    set_budget(&mut world, "1", AtEnd::Warn);
    assert_eq!(reservation(&world, &[], None, 1), "0", "a warning holds nothing back");
    set_budget(&mut world, "1", AtEnd::Stop);
    // The invocation costs 2, and its 30 seconds of 128 MB cost 30.
    for (units, generated, choices, expected) in [
        (&[][..], None, 1, "32"),
        (&["pages"], None, 1, "32"),
        (&["prompt_tokens"], None, 1, "332"),
        (&["completion_tokens"], Some(100), 1, "1032"),
        (&["prompt_tokens", "completion_tokens"], Some(100), 2, "2632"),
        (&["completion_tokens"], None, 1, "81952"),
        (&["completion_tokens"], Some(u64::MAX), u64::MAX, "10000000000032"),
        (&["unpriced"], None, 1, "1032"),
    ] {
        assert_eq!(reservation(&world, units, generated, choices), expected, "{units:?} {generated:?}");
    }
    let instance = place(&mut world, "f");
    let reserved = |world: &World| reservation(world, &["unpriced"], None, 1);
    invoke(&mut world, "f", instance, 10);
    assert_eq!(reserved(&world), "42", "small requests run side by side from the second on");
    invoke(&mut world, "f", instance, 70);
    (0..50).for_each(|_| invoke(&mut world, "f", instance, 10));
    assert_eq!(reserved(&world), "102", "the largest count");
    for expected in ["102", "42"] {
        world.apply(world.state.clock.month().next().start().0 + 1, Command::SetPaused { paused: false });
        invoke(&mut world, "f", instance, 10);
        assert_eq!(reserved(&world), expected, "it counts for one more month");
    }
    for (request_bytes, expected) in [(3000, "332"), (44, "3032")] {
        let mut row =
            UsageRow::new(account("alice"), "f".parse().unwrap(), instance, None, world.state.clock);
        row.usage.request_bytes = request_bytes;
        row.usage.units = [(&"prompt_tokens".parse::<UnitName>().unwrap(), 3000)].into_iter().collect();
        let batch = world.state.clock.0;
        let usage = ledger::Command::RecordUsage {
            node: NodeId(1),
            incarnation: Incarnation(1),
            batch,
            rows: vec![row],
        };
        run(&mut world, Command::Ledger(usage));
        assert_eq!(
            reservation(&world, &["prompt_tokens"], None, 1),
            expected,
            "after a body of {request_bytes} bytes"
        );
    }
}

#[test]
fn a_running_request_costs_its_time_and_its_units_if_a_limit_can_end_it() {
    let mut world = without_usage().upgraded();
    let of_f = FunctionPrices {
        owner: world.state.as_owner(&account("owner")),
        million_invocations: None,
        million_units: [("tokens".parse().unwrap(), "100000".parse().unwrap())].into(),
    };
    let functions = [("f".parse().unwrap(), of_f)].into();
    let gib_second = TieredPrice::flat("8".parse().unwrap());
    set_plan(&mut world, "alice", Prices { gib_second, functions, ..generator::prices(FREE + 1) });
    let cost = |world: &World, busy_ms: u64, unit: &str, count: u64| {
        let unit: UnitName = unit.parse().unwrap();
        let units: UnitCounts = [(&unit, count)].into_iter().collect();
        let state = &world.state;
        let cost = state.running_cost(
            &account("alice"),
            &"f".parse().unwrap(),
            128,
            Millis(busy_ms),
            &units,
            state.clock,
        );
        let left = state.left_for_running(&account("alice"), state.clock);
        assert_eq!(cost.is_some(), left.is_some());
        cost.zip(left).map(|(cost, left)| format!("{} of {left}", cost.time.plus(cost.units)))
    };
    assert_eq!(cost(&world, 2000, "tokens", UNIT_COUNT_MAX), None, "without a limit");
    // A second costs 1, and so do ten tokens.
    for (at_end, busy_ms, unit, count, expected) in [
        (AtEnd::Stop, 500, "tokens", 0, Some("0.5 of 1")),
        (AtEnd::Stop, 2000, "tokens", 6, Some("2.6 of 1")),
        (AtEnd::Stop, 500, "unpriced", 6, Some("0.5 of 1")),
        (AtEnd::Warn, 2000, "tokens", 100, None),
        (AtEnd::Throttle, 2000, "tokens", 100, None),
    ] {
        set_budget(&mut world, "1", at_end);
        assert_eq!(
            cost(&world, busy_ms, unit, count).as_deref(),
            expected,
            "{at_end:?} {busy_ms} {unit} {count}"
        );
    }
    let amount = "5".parse().unwrap();
    let top_up = ledger::Command::TopUp { account: account("alice"), reference: "a".to_owned(), amount };
    run(&mut world, Command::Ledger(top_up));
    assert_eq!(
        cost(&world, 0, "tokens", 50).unwrap(),
        "5 of 5",
        "credit is a limit beside a budget that throttles"
    );
}

#[test]
fn only_recorded_spending_uses_up_a_budget_and_a_refund_frees_it() {
    let mut world = without_usage().upgraded();
    sell(&mut world, 3);
    let alice = Subject::Caller(account("alice"));
    let left = |world: &World| match world.state.funds(&alice, world.state.clock) {
        Funds::Left(left) => Some(left.to_string()),
        Funds::UsedUp(_) => None,
        Funds::Unlimited => panic!("Alice has a budget"),
    };
    set_budget(&mut world, "0", AtEnd::Stop);
    assert_eq!(left(&world), None, "nothing is free");
    set_budget(&mut world, "33", AtEnd::Stop);
    let instance = place(&mut world, "f");
    invoke(&mut world, "f", instance, 10);
    assert_eq!(left(&world).unwrap(), "1", "although the last request cost 32");
    invoke(&mut world, "f", instance, 0);
    assert_eq!(left(&world), None);
    for (change, amount, expected) in [(1, "-10", Some("9")), (2, "4", Some("5")), (3, "100", None)] {
        let correct = ledger::Command::Correct {
            account: account("alice"),
            change: ChangeId(change),
            amount: amount.parse().unwrap(),
            reason: "goodwill".to_owned(),
        };
        run(&mut world, Command::Ledger(correct));
        assert_eq!(left(&world).as_deref(), expected, "{amount}");
    }
    set_budget(&mut world, "35", AtEnd::Stop);
    assert_eq!(left(&world).unwrap(), "1", "a fee is no usage");
}

#[test]
fn a_budget_of_zero_allows_the_free_invocations() {
    let mut world = without_usage().upgraded();
    let million_invocations = TieredPrice { free: 2, ..TieredPrice::flat("1000000".parse().unwrap()) };
    set_plan(&mut world, "alice", Prices { million_invocations, ..generator::prices(FREE) });
    set_budget(&mut world, "0", AtEnd::Stop);
    let instance = place(&mut world, "f");
    for is_allowed in [true, true, false] {
        let funds = world.state.funds(&Subject::Caller(account("alice")), world.state.clock);
        assert_eq!(matches!(funds, Funds::Left(_)), is_allowed, "{funds:?}");
        invoke(&mut world, "f", instance, 0);
    }
}

#[test]
fn a_per_invocation_plan_charges_workers_from_the_upgrade_on() {
    let mut world = without_usage();
    let raise = |world: &mut World| {
        let to = world.state.version.next();
        run(world, Command::Version(version::Command::Raise { to }));
    };
    while world.state.version < UNITS_SINCE.previous() {
        raise(&mut world);
    }
    let gib_second = TieredPrice::flat("1".parse().unwrap());
    set_plan(&mut world, "owner", Prices { gib_second, ..generator::prices(FREE + 1) });
    let budget = Some(Budget { amount: "5".parse().unwrap(), at_end: AtEnd::Stop });
    let name = account("owner");
    let limits = Limits { budget, ..Limits::default() };
    run(&mut world, Command::Accounts(accounts::Command::SetLimits { name, limits }));
    for (name, protocol) in [("server", Protocol::Http1), ("worker", Protocol::None)] {
        deploy(&mut world, name, "owner", protocol);
        place(&mut world, name);
    }
    raise(&mut world);
    assert_eq!(lines(&world, "owner"), [""; 0]);
    let stops = |world: &World| {
        let state = &world.state;
        let owner = account("owner");
        (state.is_out_of_budget_for_tasks(&owner, state.clock), state.is_out_of_budget(&owner, state.clock))
    };
    place(&mut world, "worker");
    assert_eq!(stops(&world), (false, false));
    world.apply(world.state.clock.0 + 10_000, Command::SetPaused { paused: false });
    assert_eq!(lines(&world, "owner"), ["worker: 10.5 GiB-second = 10.5"]);
    assert_eq!(stops(&world), (true, false), "an idle server costs nothing");
}

#[test]
fn a_statement_names_a_plan_in_the_millisecond_of_its_assignment() {
    let mut world = without_usage().upgraded();
    let alice = account("alice");
    let plan = "per-invocation".parse().unwrap();
    world.apply(LAUNCH, Command::Plans(plans::Command::Assign { account: alice.clone(), plan, from: None }));
    let now = Timestamp(LAUNCH);
    let statement = world.state.statement(&alice, now.month(), None, AccountScope::Present, now).unwrap();
    assert_eq!(statement.plan.as_str(), "per-invocation");
}

#[test]
fn the_largest_batch_and_the_largest_plan_fit_a_log_record() {
    let owner: AccountName = "a".repeat(63).parse().unwrap();
    let function = |number: usize| format!("{number:064}").parse::<FunctionName>().unwrap();
    let units: Vec<_> =
        (0..UNITS_MAX).map(|number| format!("u{number:031}").parse::<UnitName>().unwrap()).collect();
    let most = u64::MAX;
    let price = "1000000000".parse().unwrap();
    let usage = Usage {
        invocations: most,
        failures: most,
        errors: most,
        cold_starts: most,
        busy_ms: most,
        memory_mb_ms: most,
        request_bytes: most,
        response_bytes: most,
        units: units.iter().map(|name| (name, most)).collect(),
    };
    let row = UsageRow {
        account: owner.clone(),
        function: function(0),
        instance: InstanceId(most),
        hour: Hour(u32::MAX),
        usage,
        tenant: Some("t".repeat(256).parse().unwrap()),
        detail: ledger::RowDetail {
            is_reported_late: true,
            minute: Some(59),
            withdrawn: units.iter().map(|name| (name, most)).collect(),
            stored: Some(ledger::StoredResponse {
                key: u128::MAX,
                access: ledger::Access::Read,
                is_by_customer: true,
            }),
            ..ledger::RowDetail::default()
        },
    };
    let of_one = FunctionPrices {
        owner: muster_core::references::Owner { account: owner, created_at: Timestamp(most) },
        million_invocations: Some(price),
        million_units: units.into_iter().map(|name| (name, price)).collect(),
    };
    let functions: BTreeMap<_, _> =
        (0..PRICED_FUNCTIONS_MAX).map(|number| (function(number), of_one.clone())).collect();
    let config = bincode::config::standard();
    let sizes = [
        bincode::serde::encode_to_vec(vec![row; ROWS_PER_BATCH_MAX], config),
        bincode::serde::encode_to_vec(functions, config),
    ];
    assert!(sizes.into_iter().all(|encoded| encoded.unwrap().len() < 60 * 1024));
}
