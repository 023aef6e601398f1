//! Compares statements with an independent [`model`], for random histories with sleep, bursts and scheduled changes.

mod cases;
mod cluster;
mod model;

use std::collections::BTreeMap;

use muster_core::Command;
use muster_core::functions::Payer;
use muster_core::ids::PlanName;
use muster_core::instances::Trigger;
use muster_core::plans::{self, Currency, Decimal, Prices, Schedule, TieredPrice};
use muster_core::state::AccountScope;
use muster_core::statement::Item;
use muster_core::units::Timestamp;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;

use self::cluster::{Cluster, MEMORY_MB};
use self::model::{Call, DAY, Dated, HOUR, Life, Line, MONTH_ENDS, Model, Name, PLANS};
use crate::world::account;

const ACCOUNTS: [Name; 3] = ["alice", "bob", "owner"];

/// Times count from the step.
#[derive(Clone, Copy, Debug)]
enum Step {
    Launch {
        is_burst: bool,
        of_alice: u32,
        startup_ms: u64,
    },
    /// Happens to one of the live instances.
    On(usize, Event),
    Transfer(Name),
    ReuseName(Name),
    Price {
        plan: Name,
        price: u64,
        from: Option<u64>,
    },
    Assign {
        name: Name,
        plan: Name,
        from: Option<u64>,
    },
    /// Moves one of the scheduled changes, or cancels it.
    Reschedule(usize, Option<u64>),
}

#[derive(Clone, Copy, Debug)]
enum Event {
    Call {
        by: Name,
        busy_ms: u64,
        overtakes_wake: bool,
    },
    Sleep,
    /// The leader wakes it, or takes back an order to sleep.
    Wake,
    Stop,
    Fail,
}

fn span() -> impl Strategy<Value = u64> {
    prop_oneof![20 => 2..60_000_u64, 5 => 2..600_000_u64, 3 => 2..3 * HOUR, 2 => 2..3 * DAY]
}

fn step() -> impl Strategy<Value = Step> {
    let name = || select(ACCOUNTS.to_vec());
    let plan = || select(PLANS.to_vec());
    let from = || prop::option::weighted(0.7, span().prop_map(|span| 10 * span));
    let event = prop_oneof![
        8 => (name(), 1..5000_u64, any::<bool>())
            .prop_map(|(by, busy_ms, overtakes_wake)| Event::Call { by, busy_ms, overtakes_wake }),
        4 => Just(Event::Sleep),
        3 => select(vec![Event::Wake, Event::Stop, Event::Fail]),
    ];
    prop_oneof![
        4 => (prop::bool::weighted(0.8), 1..9_u32, 100..9000_u64)
            .prop_map(|(is_burst, of_alice, startup_ms)| Step::Launch { is_burst, of_alice, startup_ms }),
        20 => (0..6_usize, event).prop_map(|(which, event)| Step::On(which, event)),
        1 => name().prop_map(Step::Transfer),
        1 => name().prop_map(Step::ReuseName),
        3 => (plan(), 1..4_u64, from()).prop_map(|(plan, price, from)| Step::Price { plan, price, from }),
        4 => (name(), plan(), from()).prop_map(|(name, plan, from)| Step::Assign { name, plan, from }),
        3 => (0..6_usize, from()).prop_map(|(which, to)| Step::Reschedule(which, to)),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn statements_match_the_model(
        is_shared in prop::bool::weighted(0.8),
        left_of_month in span(),
        steps in prop::collection::vec((span(), step()), 1..70),
    ) {
        let both = Both::new(9, is_shared, MONTH_ENDS[0] - left_of_month - 600_000);
        prop_assert_eq!(differences(both, steps), []);
    }
}

#[test]
fn the_model_rejects_the_rules_of_version_7() {
    let launch = Step::Launch { is_burst: true, of_alice: 1, startup_ms: 900 };
    let call = |by| Step::On(0, Event::Call { by, busy_ms: 10, overtakes_wake: false });
    let assign = |from| Step::Assign { name: "alice", plan: PLANS[1], from };
    let sleep = Step::On(0, Event::Sleep);
    for (steps, item) in [
        ([assign(None), launch, call("alice"), sleep], "burst_startup"),
        ([launch, call("alice"), sleep, call("bob")], "instance_time"),
        ([assign(Some(1500)), assign(Some(DAY)), launch, call("alice")], "busy_time"),
    ] {
        let at =
            |version| differences(Both::new(version, true, MONTH_ENDS[0]), steps.map(|step| (1000, step)));
        assert!(at(7).iter().any(|(line, ..)| line.item == item), "{item}");
        assert_eq!(at(9), []);
    }
}

/// Takes each step after its pause. Returns the lines that differ, with the quantities of the cluster and of the model.
fn differences(mut both: Both, steps: impl IntoIterator<Item = (u64, Step)>) -> Vec<(Line, u64, u64)> {
    for (pause, step) in steps {
        both.cluster.after(pause).close_months();
        both.take(step);
    }
    both.cluster.after(HOUR);
    let found = lines(&both.cluster);
    let expected = both.model.lines(both.cluster.now);
    let differs = |line: &Line| {
        let found = found.get(line).copied().unwrap_or(0);
        let (expected, rounding) = expected.get(line).copied().unwrap_or_default();
        (found.abs_diff(expected) > rounding).then_some((*line, found, expected))
    };
    let missing = expected.keys().filter(|line| !found.contains_key(line));
    found.keys().chain(missing).filter_map(differs).collect()
}

/// The quantities on all statements.
fn lines(cluster: &Cluster) -> BTreeMap<Line, u64> {
    let mut lines = BTreeMap::new();
    for (month, at) in [MONTH_ENDS[0] - 1, MONTH_ENDS[0], MONTH_ENDS[1]].into_iter().enumerate() {
        for (name, is_deleted) in ACCOUNTS.into_iter().flat_map(|name| [(name, false), (name, true)]) {
            let scope = if is_deleted { AccountScope::Deleted } else { AccountScope::Present };
            let of = Timestamp(at).month();
            let now = Timestamp(cluster.now);
            let statement = cluster.world.state.statement(&account(name), of, None, scope, now).unwrap();
            crate::statements::check(&statement);
            for line in statement.lines {
                let item = line.item.name();
                let price = line.plan_price.to_string().parse().unwrap();
                let unit = if line.item == Item::Invocations { 1 } else { MEMORY_MB };
                *lines.entry(Line { account: name, is_deleted, month, item, price }).or_default() +=
                    u64::try_from(line.units).unwrap() / unit;
            }
        }
    }
    lines
}

/// Tells the cluster and the model the same history. The model learns nothing from the cluster.
struct Both {
    cluster: Cluster,
    model: Model,
    is_shared: bool,
}

impl Both {
    fn new(version: u16, is_shared: bool, now: u64) -> Self {
        let model = Model {
            lives: Vec::new(),
            owner: Dated::new("owner"),
            prices: PLANS.map(|plan| (plan, Dated::new(0))).into(),
            plans: ACCOUNTS.map(|name| (name, Dated::new(PLANS[0]))).into(),
            reused: BTreeMap::new(),
        };
        let cluster = Cluster::new(version, if is_shared { Payer::Callers } else { Payer::Owner }, now);
        let mut both = Both { cluster, model, is_shared };
        for plan in PLANS {
            both.take(Step::Price { plan, price: 1, from: None });
        }
        both
    }

    fn take(&mut self, step: Step) {
        let Both { cluster, model, is_shared } = self;
        let now = cluster.now;
        let next_id = model.lives.len() as u64;
        let owner = model.owner.at(now);
        let mut live: Vec<_> = (0..).zip(&mut model.lives).filter(|(_, life)| life.end.is_none()).collect();
        match step {
            Step::Launch { is_burst, of_alice, startup_ms } if live.len() < 3 => {
                let waiting = vec![("alice", of_alice), ("bob", 2)];
                cluster.launch(
                    next_id,
                    if is_burst { Trigger::Queued } else { Trigger::Minimum },
                    &waiting,
                    startup_ms,
                );
                let is_shared = *is_shared;
                let waiting = if is_burst { waiting } else { Vec::new() };
                model.lives.push(Life {
                    is_shared,
                    placed: now,
                    ready: now + startup_ms,
                    waiting,
                    ..Life::default()
                });
            }
            Step::On(which, event) if !live.is_empty() => {
                let (id, life) = live.swap_remove(which % live.len());
                happen(cluster, id, life, event);
            }
            Step::Transfer(to) if to != owner => {
                cluster.transfer(to);
                model.owner.set(now, now, to);
                for (_, life) in live {
                    life.departures.push((now, owner));
                }
            }
            Step::ReuseName(name) if name != owner => {
                cluster.delete(name);
                cluster.create(name);
                model.reused.insert(name, now);
                model.plans.get_mut(name).unwrap().set(now, now + 1, PLANS[0]);
                for (_, life) in live {
                    if life.counted(now).0.iter().any(|call| call.by == name) {
                        life.departures.push((now, name));
                    }
                    for (who, _) in
                        life.waiting.iter_mut().filter(|(who, _)| *who == name && life.sleeps.is_empty())
                    {
                        *who = "nobody";
                    }
                }
            }
            Step::Price { plan, price, from } => {
                model.prices.get_mut(plan).unwrap().set(now, now + from.unwrap_or(1), price);
                cluster.apply(put(plan, price, from.map(|from| Timestamp(now + from))));
            }
            Step::Assign { name, plan, from } => {
                model.plans.get_mut(name).unwrap().set(now, now + from.unwrap_or(1), plan);
                let plan = PlanName::new(plan).unwrap();
                let from = from.map(|from| Timestamp(now + from));
                cluster.apply(Command::Plans(plans::Command::Assign { account: account(name), plan, from }));
            }
            Step::Reschedule(which, to) => self.reschedule(which, to.map(|to| now + to)),
            Step::Launch { .. } | Step::On(..) | Step::Transfer(_) | Step::ReuseName(_) => {}
        }
    }

    fn reschedule(&mut self, which: usize, to: Option<u64>) {
        let now = self.cluster.now;
        let Model { prices, plans, .. } = &mut self.model;
        let of_prices = prices.iter().flat_map(|(name, dated)| dated.0.keys().map(|at| (*name, *at)));
        let of_plans = plans.iter().flat_map(|(name, dated)| dated.0.keys().map(|at| (*name, *at)));
        let scheduled: Vec<_> = of_prices.chain(of_plans).filter(|(_, at)| *at > now + 1).collect();
        let Some(&(name, from)) = scheduled.get(which % scheduled.len().max(1)) else { return };
        let (of, is_allowed) = match prices.get_mut(name) {
            Some(dated) => (Schedule::Prices(PlanName::new(name).unwrap()), dated.reschedule(from, to)),
            None => (Schedule::Account(account(name)), plans.get_mut(name).unwrap().reschedule(from, to)),
        };
        let from = Some(Timestamp(from));
        let to = to.map(Timestamp);
        let command = match to {
            Some(_) => plans::Command::Move { of, from, to },
            None => plans::Command::Cancel { of, from },
        };
        let result = self.cluster.world.try_apply(now, Command::Plans(command));
        assert_eq!(result.is_ok(), is_allowed, "{result:?}");
    }
}

fn happen(cluster: &mut Cluster, id: u64, life: &mut Life, event: Event) {
    let now = cluster.now;
    let is_asleep = life.is_asleep(now);
    match event {
        Event::Call { by, busy_ms, overtakes_wake } => {
            if !overtakes_wake {
                cluster.wake(id);
            }
            cluster.call(id, by, busy_ms);
            cluster.wake(id);
            life.wakes.extend(is_asleep.then_some(now));
            life.calls.push(Call { at: now, by, busy_ms });
        }
        Event::Sleep => {
            cluster.sleep(id);
            life.sleeps.extend((!is_asleep).then_some(now));
        }
        Event::Wake => {
            cluster.order_sleep(id);
            cluster.wake_by_leader(id);
            life.wakes.extend(is_asleep.then_some(now));
        }
        Event::Stop => {
            cluster.stop(id);
            life.end = Some(now);
        }
        Event::Fail => {
            cluster.fail(id);
            life.end = Some(now);
            life.has_failed = true;
        }
    }
}

fn put(plan: Name, price: u64, from: Option<Timestamp>) -> Command {
    let price: Decimal = price.to_string().parse().unwrap();
    let prices = Prices {
        model: if plan == PLANS[0] { plans::Model::InstanceTime } else { plans::Model::PerInvocation },
        gib_second: TieredPrice::flat(price),
        million_invocations: TieredPrice::flat(price),
        burst_startup_gib_second: price,
        sleep_gib_second: price,
        package_gib_month: Decimal::ZERO,
        memory_sizes: Vec::new(),
        functions: BTreeMap::new(),
        minimum: Decimal::ZERO,
    };
    let name = PlanName::new(plan).unwrap();
    let currency = Currency::new("EUR").unwrap();
    Command::Plans(plans::Command::Put { name, currency, prices, from, private: None })
}
