//! Properties of statements for random logs, and the example of `docs/operations/billing.md`.

mod tenants;

use std::collections::{BTreeMap, BTreeSet};

use muster_core::accounts::{self, Role};
use muster_core::functions::{self, EngineKind, Program, Spec};
use muster_core::ids::{AccountName, ChangeId, FunctionName, Incarnation, InstanceId, NodeId, PlanName};
use muster_core::instances::{self, LaunchCause, Trigger};
use muster_core::ledger::{self, Usage, UsageRow};
use muster_core::nodes;
use muster_core::plans::{self, Amount, Currency, Decimal, MemorySize, Model, Prices, TieredPrice};
use muster_core::quota::Subject;
use muster_core::quota::estimate::TokenLimits;
use muster_core::state::AccountScope;
use muster_core::statement::{Item, Line, Statement};
use muster_core::units::{Month, Timestamp};
use muster_core::{ClusterState, Command};
use proptest::prelude::*;

use super::generator::{self, Draft, Step, drafts, money};
use super::world::{LAUNCH, World, account, example};

/// All statements: of each account for each month with usage.
pub(crate) fn statements(state: &ClusterState) -> BTreeMap<(AccountName, Month), Statement> {
    let now = state.clock.month();
    let rows = state.ledger.billable().rows().keys().map(|key| (key.0.clone(), key.1));
    let running = state.instances.live().flat_map(|(_, instance)| {
        let months = instance.charged_from().month().0..=now.0;
        let payers: Vec<_> = instance.busy_by.keys().chain([&instance.owner]).cloned().collect();
        months.flat_map(move |month| payers.clone().into_iter().map(move |payer| (payer, Month(month))))
    });
    let keys: BTreeSet<_> = rows.chain(running).collect();
    let statement = |(account, month): (AccountName, Month)| {
        let statement = state.statement(&account, month, None, AccountScope::All, Timestamp(0)).unwrap();
        ((account, month), statement)
    };
    keys.into_iter().map(statement).collect()
}

/// The amount, computed without the code under test: quantity × price, as texts, to 9 decimals.
fn product(quantity: &str, price: &str) -> u128 {
    let parse = |text: &str| {
        let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
        (format!("{whole}{fraction}").parse::<u128>().unwrap(), fraction.len())
    };
    let (a, a_decimals) = parse(quantity);
    let (b, b_decimals) = parse(price);
    let decimals = a_decimals + b_decimals;
    let exact = a.checked_mul(b).expect("the numbers of this test are small");
    if decimals <= 9 {
        return exact * 10_u128.pow(u32::try_from(9 - decimals).unwrap());
    }
    let unit = 10_u128.pow(u32::try_from(decimals - 9).unwrap());
    let down = exact / unit;
    let rest = exact % unit;
    down + u128::from(2 * rest > unit || (2 * rest == unit && down % 2 == 1))
}

fn billionths(amount: Amount) -> u128 {
    assert_eq!(amount.trillionths() % 1000, 0, "{amount} has more than 9 decimals");
    u128::try_from(amount.trillionths() / 1000).expect("there are no credits")
}

pub(crate) fn check(statement: &Statement) {
    for line in &statement.lines {
        let exact = product(&line.quantity(), &line.price());
        assert_eq!(billionths(line.amount), exact, "{line:?}");
    }
    let sum: u128 = statement.lines.iter().map(|line| billionths(line.amount)).sum();
    assert_eq!(billionths(statement.total), sum, "the total is the sum of the lines");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    /// Each entry is followed by a change of plans or a roll-up, which must not change what was used before.
    #[test]
    fn only_usage_changes_a_statement(drafts in drafts(), changes in proptest::collection::vec(money(), 1..40)) {
        let mut state = ClusterState::default();
        let mut closed: BTreeMap<_, Statement> = BTreeMap::new();
        let mut sequence = 0;
        for (draft, change) in drafts.iter().zip(changes.iter().cycle()) {
            sequence += 2;
            state.apply(&generator::entry(&state, draft, sequence - 1));
            let before = statements(&state);
            before.values().for_each(check);
            for (key, statement) in &closed {
                prop_assert_eq!(&before[key], statement, "a closed statement has changed");
            }
            let draft: Draft = (0, vec![change.clone()]);
            state.apply(&generator::entry(&state, &draft, sequence));
            let mut after = statements(&state);
            if matches!(change, Step::Close(_)) {
                closed.extend(after.into_iter().filter(|(_, statement)| statement.closed));
                continue;
            }
            for (key, statement) in before {
                let after = after.remove(&key).unwrap();
                // The minimum includes the rest of the month.
                let used = |lines: Vec<Line>| lines.into_iter().filter(|line| line.item != Item::Minimum).collect::<Vec<_>>();
                prop_assert_eq!(used(after.lines), used(statement.lines), "{:?} changed the past", change);
            }
        }
    }
}

/// The rows of the table under "An example statement": plan, account, item, quantity, price, amount.
fn documented() -> BTreeSet<Vec<String>> {
    let text = include_str!("../../../../docs/operations/billing.md");
    let (_, after) = text.split_once("| plan | account | item | quantity | price | amount |").unwrap();
    let rows = after.lines().skip(2).take_while(|line| line.starts_with('|'));
    let cells = |line: &str| line.trim_matches('|').split('|').map(|cell| cell.trim().to_owned()).collect();
    rows.map(cells).collect()
}

#[test]
fn the_documented_example_is_what_is_charged() {
    let world = example();
    let month = Timestamp(LAUNCH).month();
    let mut rows = BTreeSet::new();
    for plan in ["instance-time", "per-invocation"] {
        for name in ["alice", "bob", "owner"] {
            let plan = PlanName::new(plan).unwrap();
            let statement = world
                .state
                .statement(&account(name), month, Some(&plan), AccountScope::Present, Timestamp(0))
                .unwrap();
            check(&statement);
            for line in &statement.lines {
                let plan = plan.to_string();
                let item = line.item.name().to_owned();
                let amount = line.amount.to_string();
                rows.insert(vec![plan, name.to_owned(), item, line.quantity(), line.price(), amount]);
            }
        }
    }
    assert_eq!(rows, documented());
}

#[test]
fn a_closed_month_does_not_change_and_late_usage_is_on_the_next_statement() {
    let mut world = example();
    let november = Timestamp(LAUNCH).month();
    let late = november.next().start().0 + ledger::GRACE.0;
    assert_eq!(
        ledger::next_closing(&world.state, Timestamp(late - 1))
            .map(|command| matches!(command, ledger::Command::CloseMonths { open } if open == november)),
        Some(true),
        "October is closed first"
    );
    world.apply(late, Command::Ledger(ledger::Command::CloseMonths { open: november }));
    let command = ledger::next_closing(&world.state, Timestamp(late)).unwrap();
    assert_eq!(command, ledger::Command::CloseMonths { open: november.next() });
    let before = world
        .state
        .statement(&account("alice"), november, None, AccountScope::Present, Timestamp(0))
        .unwrap();
    world.apply(late, Command::Ledger(command));
    assert_eq!(ledger::next_closing(&world.state, Timestamp(late)), None);
    // A node that was off reports 10 calls of November now.
    let usage = Usage { invocations: 10, busy_ms: 1000, memory_mb_ms: 128_000, ..Usage::default() };
    let node = NodeId(1);
    let incarnation = Incarnation(1);
    let hour = Timestamp(LAUNCH).hour();
    let function = FunctionName::new("f").unwrap();
    let rows = vec![UsageRow {
        account: account("alice"),
        function,
        instance: InstanceId(1),
        hour,
        usage,
        tenant: None,
        detail: ledger::RowDetail::default(),
    }];
    world.apply(late, Command::Ledger(ledger::Command::RecordUsage { node, incarnation, batch: 2, rows }));
    let after = world
        .state
        .statement(&account("alice"), november, None, AccountScope::Present, Timestamp(0))
        .unwrap();
    assert!(after.closed && !before.closed);
    assert_eq!((after.lines, after.total), (before.lines, before.total));
    let plan = PlanName::new("per-invocation").unwrap();
    let next = world
        .state
        .statement(&account("alice"), november.next(), Some(&plan), AccountScope::Present, Timestamp(0))
        .unwrap();
    let lines: Vec<_> = next.lines.iter().map(|line| (line.item, line.month, line.quantity())).collect();
    assert_eq!(lines, [(Item::Invocations, november, "10".to_owned())]);
}

/// All nodes were off for three days.
#[test]
fn the_time_while_a_node_was_off_is_not_charged() {
    let mut world = example();
    let node = NodeId(1);
    let instance = InstanceId(2);
    let function = FunctionName::new("f").unwrap();
    let cause = LaunchCause { trigger: Trigger::Queued, accounts: vec![(account("alice"), 1)] };
    let place = instances::Command::Place {
        instance,
        function,
        version: 1,
        by_version: false,
        node,
        cause,
        tenant: None,
    };
    world.apply(LAUNCH + 10_000, Command::Instances(place));
    let run = nodes::PreviousRun { last_alive: Timestamp(LAUNCH + 12_000), host_restarted: false };
    let back = LAUNCH + 3 * 24 * 3_600_000;
    for incarnation in [1, 2] {
        let incarnation = Incarnation(incarnation);
        world.apply(
            back,
            Command::Nodes(nodes::Command::EndPreviousRun { node, incarnation, run, survivors: None }),
        );
        let ended_at = world.state.instances.get(instance).unwrap().ended_at;
        let is_new = incarnation == Incarnation(2);
        assert_eq!(ended_at, is_new.then_some(run.last_alive), "only a new run ends the previous one");
    }
}

#[test]
fn a_node_that_returns_late_from_an_outage_of_all_is_not_charged_for_it() {
    const WEEKEND: u64 = 3 * 24 * 3_600_000;
    let late = NodeId(1);
    let early = NodeId(2);
    let stopped = LAUNCH + 12_000;
    let down = |node| {
        let reason = "no report".to_owned();
        let condition = nodes::Condition::Down;
        Command::Nodes(nodes::Command::SetCondition { node, incarnation: Incarnation(1), condition, reason })
    };
    for (case, away, was_missed, down_after, is_backdated) in [
        ("an outage", WEEKEND, false, 15_000, true),
        ("a failure long after an outage", WEEKEND, false, 600_000, false),
        ("the others ran on", WEEKEND, true, 15_000, false),
        ("a quick restart", 3000, false, 15_000, false),
    ] {
        let mut world = example().upgraded();
        let profile = world.state.nodes.get(late).unwrap().profile.clone();
        let register = nodes::Command::Register { node: early, incarnation: Incarnation(1), profile };
        world.apply(LAUNCH + 10_000, Command::Nodes(register));
        let instance = InstanceId(2);
        let place = instances::Command::Place {
            instance,
            function: FunctionName::new("f").unwrap(),
            version: 1,
            by_version: false,
            node: late,
            cause: LaunchCause { trigger: Trigger::Minimum, accounts: Vec::new() },
            tenant: None,
        };
        world.apply(LAUNCH + 10_000, Command::Instances(place));
        if was_missed {
            world.apply(stopped + 5000, down(early));
        }
        let run = nodes::PreviousRun { last_alive: Timestamp(stopped), host_restarted: true };
        let end =
            nodes::Command::EndPreviousRun { node: early, incarnation: Incarnation(2), run, survivors: None };
        world.apply(stopped + away, Command::Nodes(end));
        let noticed = stopped + away + down_after;
        world.apply(noticed, down(late));
        let expected = Timestamp(if is_backdated { stopped } else { noticed });
        assert_eq!(world.state.instances.get(instance).unwrap().ended_at, Some(expected), "{case}");
    }
}

#[test]
fn a_container_that_exits_while_its_node_is_off_ends_when_that_was_last_alive() {
    let node = NodeId(1);
    let last_alive = Timestamp(LAUNCH + 12_000);
    let containers = [InstanceId(2), InstanceId(3)];
    for (running, version, ended_at) in [
        (Some(&containers[..1]), 19, [None, Some(last_alive)]),
        (Some(&containers[..]), 19, [None, None]),
        (None, 1, [None, None]),
    ] {
        let mut world = example().upgraded();
        let at = LAUNCH + 10_000;
        let mut profile = world.state.nodes.get(node).unwrap().profile.clone();
        profile.engines.insert(EngineKind::Docker);
        world.apply(
            at,
            Command::Nodes(nodes::Command::Register { node, incarnation: Incarnation(1), profile }),
        );
        let function = FunctionName::new("boxed").unwrap();
        let put = functions::Command::Put {
            name: function.clone(),
            spec: Spec::new(Program::Image("alpine".into()).into()),
            owner: account("owner"),
            change: ChangeId(2),
            image: None,
            restart: false,
            if_version: None,
        };
        world.apply(at, Command::Functions(put));
        for instance in containers {
            let place = instances::Command::Place {
                instance,
                function: function.clone(),
                version: 1,
                by_version: false,
                node,
                cause: LaunchCause { trigger: Trigger::Minimum, accounts: Vec::new() },
                tenant: None,
            };
            world.apply(at, Command::Instances(place));
        }
        let generation = |id: &InstanceId| world.state.instances.get(*id).unwrap().generation;
        let survivors = running.map(|running| running.iter().map(generation).collect());
        let run = nodes::PreviousRun { last_alive, host_restarted: false };
        let incarnation = Incarnation(2);
        let end = Command::Nodes(nodes::Command::EndPreviousRun { node, incarnation, run, survivors });
        assert_eq!(end.required_version().0, version);
        world.apply(LAUNCH + 3 * 24 * 3_600_000, end);
        assert_eq!(containers.map(|id| world.state.instances.get(id).unwrap().ended_at), ended_at);
    }
}

#[test]
fn a_new_account_with_an_old_name_pays_nothing_for_the_old_one() {
    let mut world = example();
    let alice = account("alice");
    let at = LAUNCH + 5_000;
    let spent =
        |world: &World| world.state.balance(&Subject::Caller(account("alice")), Timestamp(0)).unwrap().spent;
    let node = NodeId(1);
    let incarnation = Incarnation(1);
    let function = FunctionName::new("f").unwrap();
    // Alice calls an instance that runs on after the account was deleted.
    let cause = LaunchCause { trigger: Trigger::Minimum, accounts: Vec::new() };
    let instance = InstanceId(2);
    let name = function.clone();
    let place = instances::Command::Place {
        instance,
        function: name,
        version: 1,
        by_version: false,
        node,
        cause,
        tenant: None,
    };
    world.apply(at - 3_000, Command::Instances(place));
    let call = |world: &mut World, at: u64, batch, instance| {
        let usage = Usage { invocations: 1, busy_ms: 10, memory_mb_ms: 1280, ..Usage::default() };
        let account = account("alice");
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
        world.apply(at, Command::Ledger(ledger::Command::RecordUsage { node, incarnation, batch, rows }));
    };
    call(&mut world, at - 2_000, 2, instance);
    let plan = PlanName::new("per-invocation").unwrap();
    let assign = plans::Command::Assign { account: alice.clone(), plan, from: None };
    world.apply(at, Command::Plans(assign));
    assert!(spent(&world) > Decimal::ZERO);
    world.apply(at, Command::Accounts(accounts::Command::Delete { name: alice.clone() }));
    world.apply(at, Command::Accounts(accounts::Command::Create { name: alice.clone(), role: Role::User }));
    let month = Timestamp(at).month();
    let statement = |world: &World, holder| {
        world.state.statement(&alice, month, None, holder, Timestamp(at + 60_000)).unwrap().lines.len()
    };
    assert_eq!((statement(&world, AccountScope::Present), spent(&world)), (0, Decimal::ZERO));
    assert!(statement(&world, AccountScope::Deleted) > 0);
    let plan = PlanName::new("per-invocation").unwrap();
    world.apply(at + 1, Command::Plans(plans::Command::Assign { account: alice.clone(), plan, from: None }));
    call(&mut world, at + 2, 3, instance);
    let lines = world
        .state
        .statement(&alice, month, None, AccountScope::Present, Timestamp(at + 60_000))
        .unwrap()
        .lines;
    // Its part of the instance has the prices since its first call, which do not charge for it.
    let items: Vec<_> = lines.iter().map(|line| line.item).collect();
    assert_eq!(items, [Item::Invocations], "it pays for its own calls from the first one on");
}

/// Alice's plan charges more for large instances. Someone else runs one.
#[test]
fn instances_of_others_do_not_change_what_a_call_costs() {
    let mut world = example().upgraded();
    let price = |text: &str| text.parse::<Decimal>().unwrap();
    let prices = Prices {
        model: Model::PerInvocation,
        gib_second: TieredPrice::flat(price("0.001")),
        million_invocations: TieredPrice::default(),
        burst_startup_gib_second: Decimal::ZERO,
        package_gib_month: Decimal::ZERO,
        memory_sizes: vec![MemorySize { above_mb: 512, gib_second: price("1") }],
        minimum: Decimal::ZERO,
        sleep_gib_second: Decimal::ZERO,
        functions: BTreeMap::new(),
    };
    let plan = PlanName::new("sized").unwrap();
    let currency = Currency::new("EUR").unwrap();
    let put = plans::Command::Put { name: plan.clone(), currency, prices, from: None, private: None };
    world.apply(LAUNCH + 4000, Command::Plans(put));
    let assign = plans::Command::Assign { account: account("alice"), plan, from: None };
    world.apply(LAUNCH + 4000, Command::Plans(assign));
    let budget = Some(accounts::Budget { amount: price("1"), at_end: accounts::AtEnd::Stop });
    let limits = accounts::Limits { budget, ..accounts::Limits::default() };
    world.apply(
        LAUNCH + 4000,
        Command::Accounts(accounts::Command::SetLimits { name: account("alice"), limits }),
    );
    let per_call = |world: &World| {
        let function = "f".parse().unwrap();
        let spec = Spec::new(Program::Command(vec!["f".into()]).into());
        let tokens = TokenLimits { prompt_bytes: 0, generated: None, choices: 1 };
        world.state.reservation(&account("alice"), &function, &spec, tokens, Timestamp(LAUNCH + 9000))
    };
    let before = per_call(&world);
    assert!(before > Decimal::ZERO);
    let function = FunctionName::new("large").unwrap();
    let spec = Spec { memory_mb: 1024, ..Spec::new(Program::Command(vec!["f".into()]).into()) };
    let name = function.clone();
    let owner = account("owner");
    let change = ChangeId(2);
    let put =
        functions::Command::Put { name, spec, owner, change, image: None, restart: false, if_version: None };
    world.apply(LAUNCH + 5000, Command::Functions(put));
    let instance = InstanceId(2);
    let node = NodeId(1);
    let cause = LaunchCause { trigger: Trigger::Minimum, accounts: Vec::new() };
    let place = instances::Command::Place {
        instance,
        function,
        version: 1,
        by_version: false,
        node,
        cause,
        tenant: None,
    };
    world.apply(LAUNCH + 5000, Command::Instances(place));
    assert_eq!(per_call(&world), before);
}

#[test]
fn a_new_owner_pays_for_running_instances() {
    let mut world = example();
    let node = NodeId(1);
    let instance = InstanceId(2);
    let function = FunctionName::new("f").unwrap();
    let cause = LaunchCause { trigger: Trigger::Minimum, accounts: Vec::new() };
    let place = instances::Command::Place {
        instance,
        function: function.clone(),
        version: 1,
        by_version: false,
        node,
        cause,
        tenant: None,
    };
    let paid = |world: &World, name: &str, now: u64| {
        let month = Timestamp(LAUNCH).month();
        let statement =
            world.state.statement(&account(name), month, None, AccountScope::Present, Timestamp(now));
        let lines = statement.unwrap().lines;
        lines.iter().map(|line| billionths(line.amount)).sum::<u128>()
    };
    let before = paid(&world, "bob", LAUNCH + 10_000);
    world.apply(LAUNCH + 10_000, Command::Instances(place));
    let owner = account("bob");
    world.apply(LAUNCH + 40_000, Command::Functions(functions::Command::SetOwner { name: function, owner }));
    let first = paid(&world, "owner", LAUNCH + 40_000);
    assert!(first > 0);
    assert_eq!(paid(&world, "owner", LAUNCH + 100_000), first);
    assert_eq!(paid(&world, "bob", LAUNCH + 40_000), before);
    assert_eq!(paid(&world, "bob", LAUNCH + 70_000) - before, first, "each pays for 30 seconds");
    assert_eq!(world.state.instances.totals(&account("bob")).instances, 1);
}

/// The host costs 0.01 a second. The function had 1/32 of its memory for 3 seconds, and was busy 3 to 1.
#[test]
fn the_margin_divides_the_cost_of_hosts_among_callers() {
    let world = example();
    let month = Timestamp(LAUNCH).month();
    let margin = world.state.margin(month, Timestamp(0));
    let seconds = u128::from(world.state.clock.since(month.start()).0) / 1000;
    assert_eq!(margin.cost.trillionths(), seconds * 10_000_000_000);
    let rows: Vec<_> = margin.rows.iter().map(|row| (row.account.as_str(), row.cost.to_string())).collect();
    assert_eq!(rows, [("alice", "0.000703125".to_owned()), ("bob", "0.000234375".to_owned())]);
    let costs: u128 = margin.rows.iter().map(|row| row.cost.trillionths()).sum();
    assert_eq!(margin.idle_cost.trillionths() + costs, margin.cost.trillionths());
    let paid = |name| {
        world.state.statement(&account(name), month, None, AccountScope::Present, Timestamp(0)).unwrap().total
    };
    assert_eq!(Amount::from(margin.charged), [paid("alice"), paid("bob")].into_iter().sum());
}

#[test]
fn corrections_are_new_lines_of_the_present_month() {
    let mut world = example();
    let month = Timestamp(LAUNCH).month();
    let statement = |world: &World, plan| {
        world.state.statement(&account("alice"), month, plan, AccountScope::Present, Timestamp(0))
    };
    let before = statement(&world, None).unwrap();
    let correct = |change, amount: &str| {
        let amount = amount.parse().unwrap();
        let reason = "an outage".to_owned();
        Command::Ledger(ledger::Command::Correct {
            account: account("alice"),
            change: ChangeId(change),
            amount,
            reason,
        })
    };
    for (change, amount) in [(1, "-12.5"), (1, "-12.5"), (2, "2")] {
        world.apply(LAUNCH + 9_000, correct(change, amount));
    }
    let after = statement(&world, None).unwrap();
    assert_eq!(after.lines[..before.lines.len()], before.lines);
    let added: Vec<_> =
        after.lines[before.lines.len()..].iter().map(|line| line.amount.to_string()).collect();
    assert_eq!(added, ["-12.5", "2"], "a repeated change counts once");
    assert_eq!(after.total, [before.total, "-10.5".parse().unwrap()].into_iter().sum());
    let with_plan = statement(&world, Some(&before.plan)).unwrap();
    assert_eq!(with_plan.total, before.total, "a comparison of plans has no corrections");
}
