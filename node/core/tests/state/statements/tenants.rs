//! The same usage in two clusters, of which only one has tenants.

use muster_core::Reply;
use muster_core::functions::Payer;
use muster_core::ids::{Generation, TenantId, UnitName};
use muster_core::instances::DrainReason;
use muster_core::ledger::{Selection, Sums, closing_step};
use muster_core::plans::{FunctionPrices, Tier};
use muster_core::tenants::{Tenancy, TenantSource};
use muster_core::units::Millis;

use super::*;
use crate::bytes;
use crate::world::without_usage;

const ACCOUNTS: [&str; 3] = ["alice", "bob", "owner"];
/// The last one stands for the function's own instance.
const TENANTS: [Option<&str>; 4] = [Some("a"), Some("b"), Some("c"), None];

/// Invocations on one instance, which is launched if necessary.
#[derive(Clone, Debug)]
struct Visit {
    after_ms: u64,
    tenant: usize,
    caller: usize,
    invocations: u64,
    stops: bool,
    /// A new price of everything.
    price: Option<u64>,
}

struct Shop {
    world: World,
    has_tenants: bool,
    model: Model,
    running: BTreeMap<usize, (InstanceId, Generation)>,
}

fn app() -> FunctionName {
    "app".parse().unwrap()
}

fn tokens() -> UnitName {
    "tokens".parse().unwrap()
}

impl Shop {
    fn new(has_tenants: bool, model: Model, payer: Payer) -> Self {
        let mut shop =
            Shop { world: without_usage().upgraded(), has_tenants, model, running: BTreeMap::new() };
        let mut spec = Spec { payer, memory_mb: 100, ..Spec::new(Program::Command(vec!["f".into()]).into()) };
        spec.scaling.max = 10;
        spec.app.tenants =
            has_tenants.then_some(Tenancy { from: TenantSource::Header, max: None, delete_after: None });
        shop.run(Command::Functions(functions::Command::Put {
            name: app(),
            spec,
            owner: account("owner"),
            change: ChangeId(9),
            image: None,
            restart: false,
            if_version: None,
        }));
        shop.set_price(7);
        for name in ACCOUNTS {
            let plan = "p".parse().unwrap();
            shop.run(Command::Plans(plans::Command::Assign { account: account(name), plan, from: None }));
        }
        shop
    }

    fn run(&mut self, command: Command) -> Reply {
        self.world.apply(self.world.state.clock.0 + 13, command)
    }

    /// With so many decimals that every line is rounded.
    fn set_price(&mut self, number: u64) {
        let price = |times: u64| format!("0.{:012}", number * times * 1_234_567).parse::<Decimal>().unwrap();
        let tiered =
            |free, above| TieredPrice { free, price: price(3), tiers: vec![Tier { above, price: price(1) }] };
        let of_app = FunctionPrices {
            owner: self.world.state.as_owner(&account("owner")),
            million_invocations: None,
            million_units: BTreeMap::from([(tokens(), price(5))]),
        };
        let prices = Prices {
            model: self.model,
            gib_second: tiered(1, 1_000),
            million_invocations: tiered(5, 40),
            burst_startup_gib_second: if self.model == Model::PerInvocation {
                price(2)
            } else {
                Decimal::ZERO
            },
            package_gib_month: Decimal::ZERO,
            memory_sizes: Vec::new(),
            minimum: Decimal::ZERO,
            sleep_gib_second: Decimal::ZERO,
            functions: BTreeMap::from([(app(), of_app)]),
        };
        let name = "p".parse().unwrap();
        let currency = Currency::new("USD").unwrap();
        self.run(Command::Plans(plans::Command::Put { name, currency, prices, from: None, private: None }));
    }

    fn tenant(&self, visit: &Visit) -> Option<TenantId> {
        if self.has_tenants { TENANTS[visit.tenant].map(|id| id.parse().unwrap()) } else { None }
    }

    fn launch(&mut self, visit: &Visit) -> (InstanceId, Generation) {
        let instance = InstanceId(self.world.state.clock.0);
        let placed = self.run(Command::Instances(instances::Command::Place {
            instance,
            function: app(),
            version: 1,
            by_version: false,
            node: NodeId(1),
            cause: LaunchCause {
                trigger: Trigger::Queued,
                accounts: vec![(account(ACCOUNTS[visit.caller]), 1)],
            },
            tenant: self.tenant(visit),
        }));
        let Reply::Placed { generation } = placed else { panic!("{placed:?}") };
        self.run(Command::Instances(instances::Command::MarkReady { instance, generation }));
        (instance, generation)
    }

    fn record(&mut self, visit: &Visit, instance: InstanceId, at: Timestamp) {
        let invocations = visit.invocations;
        let units = [(&tokens(), 3 * invocations)].into_iter().collect();
        let usage = Usage {
            invocations,
            busy_ms: 91 * invocations,
            memory_mb_ms: 9_100 * invocations,
            units,
            ..Usage::default()
        };
        let account = account(ACCOUNTS[visit.caller]);
        let rows = vec![UsageRow {
            account,
            function: app(),
            instance,
            hour: at.hour(),
            usage,
            tenant: self.tenant(visit),
            detail: ledger::RowDetail::default(),
        }];
        let batch = self.world.state.clock.0;
        self.run(Command::Ledger(ledger::Command::RecordUsage {
            node: NodeId(1),
            incarnation: Incarnation(1),
            batch,
            rows,
        }));
    }

    fn visit(&mut self, visit: &Visit) {
        self.world.apply(self.world.state.clock.0 + visit.after_ms, Command::SetPaused { paused: false });
        if let Some(number) = visit.price {
            self.set_price(number);
        }
        let (instance, generation) = self.running.remove(&visit.tenant).unwrap_or_else(|| self.launch(visit));
        self.record(visit, instance, self.world.state.clock);
        if visit.stops {
            self.run(Command::Instances(instances::Command::Drain { instance, reason: DrainReason::Idle }));
            self.run(Command::Instances(instances::Command::MarkStopped { instance, generation }));
        } else {
            self.running.insert(visit.tenant, (instance, generation));
        }
    }

    fn usage_by_tenant(&self) -> BTreeMap<String, Sums> {
        let all = Selection { account: None, function: None, from: Timestamp(0), to: Timestamp(u64::MAX) };
        let mut found = BTreeMap::<String, Sums>::new();
        let read = self.world.state.read_tenant_usage(&all, |_, _, tenant, _, sums| {
            found.entry(tenant.to_string()).or_default().add(sums);
            Ok::<_, ()>(())
        });
        read.unwrap();
        found
    }
}

fn visits() -> impl Strategy<Value = Vec<Visit>> {
    let after_ms = prop_oneof![4 => 0..100_000_u64, 1 => 0..3 * 86_400_000_u64];
    let price = prop::option::weighted(0.1, 1..999_u64);
    let visit = (after_ms, 0..4_usize, 0..3_usize, 1..30_u64, any::<bool>(), price).prop_map(
        |(after_ms, tenant, caller, invocations, stops, price)| Visit {
            after_ms,
            tenant,
            caller,
            invocations,
            stops,
            price,
        },
    );
    prop::collection::vec(visit, 1..25)
}

/// The units and amounts of a statement, whatever their tenants.
fn merged(statement: &Statement) -> BTreeMap<(Month, Item, Decimal), (u128, Amount)> {
    let mut sums = BTreeMap::<_, (u128, Amount)>::new();
    for line in &statement.lines {
        let sum = sums.entry((line.month, line.item, line.plan_price)).or_default();
        *sum = (sum.0 + line.units, sum.1 + line.amount);
    }
    sums
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn tenants_divide_a_statement_exactly(
        visits in visits(),
        model in prop_oneof![Just(Model::InstanceTime), Just(Model::PerInvocation)],
        payer in prop_oneof![Just(Payer::Owner), Just(Payer::Callers)],
    ) {
        let [plain, mut shop] = [false, true].map(|has_tenants| {
            let mut shop = Shop::new(has_tenants, model, payer);
            visits.iter().for_each(|visit| shop.visit(visit));
            shop
        });
        let divided = statements(&shop.world.state);
        let whole = statements(&plain.world.state);
        prop_assert!(divided.keys().eq(whole.keys()));
        for (key, statement) in &divided {
            prop_assert_eq!(statement.total, whole[key].total);
            prop_assert_eq!(merged(statement), merged(&whole[key]));
        }
        prop_assert!(plain.usage_by_tenant().is_empty());

        let usage = shop.usage_by_tenant();
        for (number, tenant) in TENANTS.into_iter().enumerate() {
            let charged = |item: Item| -> u128 {
                let lines = divided.values().flat_map(|statement| &statement.lines);
                let own = lines.filter(|line| line.tenant.as_ref().map(TenantId::as_str) == tenant);
                own.filter(|line| line.item == item).map(|line| line.units).sum()
            };
            let invocations: u64 = visits.iter().filter(|it| it.tenant == number).map(|it| it.invocations).sum();
            prop_assert_eq!(charged(Item::Invocations), u128::from(invocations));
            prop_assert_eq!(charged(Item::Units), u128::from(3 * invocations));
            let Some(used) = tenant.and_then(|id| usage.get(id)) else { continue };
            prop_assert_eq!(used.usage.invocations, invocations);
            match model {
                Model::InstanceTime => prop_assert_eq!(charged(Item::InstanceTime), u128::from(used.time.memory_mb_ms)),
                Model::PerInvocation => {
                    prop_assert_eq!(charged(Item::BusyTime), u128::from(9_100 * invocations));
                    prop_assert_eq!(charged(Item::BurstStartup), u128::from(100 * used.time.burst_startup_millis));
                }
            }
        }

        // Neither closing a month nor late usage changes its lines.
        let month = Timestamp(LAUNCH).month();
        shop.world.apply((month.next().start() + Millis(1)).0.max(shop.world.state.clock.0), Command::SetPaused { paused: false });
        let lines = |shop: &Shop| ACCOUNTS.map(|name| {
            shop.world.state.statement(&account(name), month, None, AccountScope::All, Timestamp(0)).unwrap().lines
        });
        let before = lines(&shop);
        while let Some(step) = closing_step(&shop.world.state, month.next()) {
            shop.run(Command::Ledger(step));
        }
        shop.record(&visits[0], InstanceId(1), Timestamp(LAUNCH));
        prop_assert_eq!(lines(&shop), before);
    }
}

#[test]
fn a_month_of_usage_costs_a_tenant_few_bytes() {
    let mut shop = Shop::new(true, Model::InstanceTime, Payer::Owner);
    let ledger_bytes = |shop: &Shop| {
        let mut state = ClusterState::default();
        state.ledger = shop.world.state.ledger.clone();
        bytes(&state).len()
    };
    let before = ledger_bytes(&shop);
    let usage = Usage { invocations: 1_000, busy_ms: 100_000, memory_mb_ms: 10_000_000, ..Usage::default() };
    for batch in 0..48 {
        let row = |number: u64| UsageRow {
            account: account("owner"),
            function: app(),
            instance: InstanceId(number),
            hour: Timestamp(LAUNCH + batch * 3_600_000).hour(),
            usage: usage.clone(),
            tenant: Some(format!("customer-{number}").parse().unwrap()),
            detail: ledger::RowDetail::default(),
        };
        let rows = (0..200).map(row).collect();
        let record =
            ledger::Command::RecordUsage { node: NodeId(1), incarnation: Incarnation(1), batch, rows };
        shop.world.apply(LAUNCH + batch * 3_600_000 + 500, Command::Ledger(record));
    }
    let each = (ledger_bytes(&shop) - before) / 200;
    assert!(each < 100, "{each} bytes");
}
