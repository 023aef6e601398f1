//! Computes statements: what an account pays for a month, line by line. Exact, and with integers only.
//!
//! A line has one price. Its amount is the quantity multiplied by the price, rounded once, half to even, to 9 decimals.
//! The total is the sum of the lines. Free allowances and tiers are used up in the order of price periods, then of
//! functions, then of sizes.
//!
//! A line of a function with tenants is divided into one for each tenant. Their amounts add up to that of the whole line, so
//! each may differ from its own product in the last decimal.

mod tenants;

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Range;

use self::tenants::RowShares;
use crate::ids::{AccountName, FunctionName, PlanName, TenantId, UnitName};
use crate::ledger::{ByTenant, Correction, Quantities, Size, TenantQuantities};
use crate::plans::{Amount, Currency, Decimal, Model, Prices, Sale, TieredPrice, digits};
use crate::units::{Month, Timestamp};

/// Usage by price period, function and size of instances.
pub type Rows = BTreeMap<(Timestamp, Option<FunctionName>, Size), Quantities>;
/// The parts of [`Rows`] that belong to tenants.
pub(crate) type TenantRows = BTreeMap<(Timestamp, Option<FunctionName>, Size), ByTenant<TenantQuantities>>;

/// MB-milliseconds in a GiB-second.
pub(crate) const GIB_SECOND: u128 = 1024 * 1000;
pub(crate) const MILLION: u128 = 1_000_000;
const GIB: u128 = 1 << 30;
/// Packages are measured in 10⁻¹² GiB-months, rounded down.
const MONTH_DECIMALS: usize = 12;
const GIB_MONTH: u128 = 10_u128.pow(12);
/// Amounts have 9 decimals, and prices 12.
const TRILLIONTHS_PER_BILLIONTH: u128 = 1000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Statement {
    pub account: AccountName,
    pub month: Month,
    /// The plan at the end of the month, or now.
    pub plan: PlanName,
    pub currency: Currency,
    pub lines: Vec<Line>,
    /// The sum of the lines. Negative if more was taken off than was used.
    pub total: Amount,
    /// Whether the statement is final.
    pub closed: bool,
    /// The part of the total that prepaid credit pays. `None` unless the account was prepaid.
    pub covered: Option<Amount>,
}

impl Statement {
    /// What is left to invoice.
    pub fn due(&self) -> Amount {
        self.total - self.covered.unwrap_or_default()
    }

    /// An overdraft can be due in a month without lines.
    pub fn has_content(&self) -> bool {
        !self.lines.is_empty() || !self.due().is_zero()
    }

    /// A last row for files, with which their amounts add up to what is due.
    pub fn credit_line(&self) -> Option<Line> {
        Some(Line::manual(Item::Credit, self.month, Amount::ZERO - self.covered?))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    pub item: Item,
    /// Set for [`Item::Units`].
    pub unit: Option<UnitName>,
    /// `None` for charges that do not belong to one function.
    pub function: Option<FunctionName>,
    /// The tenant whose instances have caused it.
    pub tenant: Option<TenantId>,
    /// The month of the usage. Earlier than that of the statement if the usage was recorded too late.
    pub month: Month,
    /// In the smallest unit that is measured; see [`Line::quantity`].
    pub units: u128,
    /// For the unit in which the plan has it; see [`Line::price`].
    pub plan_price: Decimal,
    pub amount: Amount,
    /// Of a correction.
    pub reason: Option<String>,
    /// The plan that first charged it. `None` for a correction.
    pub plan: Option<PlanName>,
    /// Of a minimum that is due for only a part of the month.
    pub span: Option<Range<Timestamp>>,
}

/// What is charged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Item {
    Invocations,
    /// What a function has reported, such as tokens.
    Units,
    /// The time in which instances served invocations.
    BusyTime,
    /// The time of instances, from launch to end, without their sleep.
    InstanceTime,
    Sleep,
    BurstStartup,
    Packages,
    /// At the price of packages.
    Volumes,
    /// The difference to the plan's minimum.
    Minimum,
    /// A manual charge or credit.
    Correction,
    /// See [`Statement::credit_line`].
    Credit,
}

impl Item {
    pub fn name(self) -> &'static str {
        match self {
            Item::Invocations => "invocations",
            Item::Units => "units",
            Item::BusyTime => "busy_time",
            Item::InstanceTime => "instance_time",
            Item::Sleep => "sleep",
            Item::BurstStartup => "burst_startup",
            Item::Packages => "packages",
            Item::Volumes => "volumes",
            Item::Minimum => "minimum",
            Item::Correction => "correction",
            Item::Credit => "credit",
        }
    }

    /// The number of smallest units for which the plan has a price.
    fn priced_units(self) -> u128 {
        match self {
            Item::Invocations | Item::Units => MILLION,
            Item::BusyTime | Item::InstanceTime | Item::Sleep | Item::BurstStartup => GIB_SECOND,
            Item::Packages | Item::Volumes => GIB_MONTH,
            Item::Minimum | Item::Correction | Item::Credit => 1,
        }
    }
}

impl Line {
    pub(crate) fn correction(month: Month, correction: &Correction) -> Line {
        Line {
            reason: Some(correction.reason.clone()),
            ..Line::manual(Item::Correction, month, correction.amount)
        }
    }

    fn manual(item: Item, month: Month, amount: Amount) -> Line {
        Line {
            item,
            unit: None,
            function: None,
            tenant: None,
            month,
            units: 1,
            plan_price: Decimal::ZERO,
            amount,
            reason: None,
            plan: None,
            span: None,
        }
    }

    /// The amount of a line that is no correction.
    pub(crate) fn charge(&self) -> Decimal {
        Decimal::from_trillionths(self.amount.trillionths().unsigned_abs())
    }

    /// The unit of [`Line::quantity`].
    pub fn unit(&self) -> &str {
        match self.item {
            Item::Invocations => "invocation",
            Item::Units => self.unit.as_ref().map_or("unit", UnitName::as_str),
            Item::BusyTime | Item::InstanceTime | Item::Sleep | Item::BurstStartup => "GiB-second",
            Item::Packages | Item::Volumes => "GiB-month",
            Item::Minimum => "month",
            Item::Correction | Item::Credit => self.item.name(),
        }
    }

    /// The exact quantity as a decimal number.
    pub fn quantity(&self) -> String {
        match self.item {
            Item::Invocations | Item::Units | Item::Minimum | Item::Correction | Item::Credit => {
                self.units.to_string()
            }
            // A GiB-second has 2¹³ × 5³ units, so a unit has 13 decimals: 5¹⁰ / 10¹³.
            Item::BusyTime | Item::InstanceTime | Item::Sleep | Item::BurstStartup => {
                digits(self.units * 5_u128.pow(10), 13)
            }
            Item::Packages | Item::Volumes => digits(self.units, MONTH_DECIMALS),
        }
    }

    /// The exact price of one unit of the quantity.
    pub fn price(&self) -> String {
        match self.item {
            Item::Invocations | Item::Units => digits(self.plan_price.trillionths(), 18),
            Item::Correction | Item::Credit => self.amount.to_string(),
            _ => self.plan_price.to_string(),
        }
    }
}

/// The prices of one account in one month.
pub(crate) struct Terms<'a> {
    /// The plan and its prices in a price period.
    pub(crate) prices: &'a dyn Fn(Timestamp) -> (PlanName, &'a Prices),
}

/// A part of a month with one minimum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Minimum {
    pub(crate) span: Range<Timestamp>,
    /// For a whole month.
    pub(crate) monthly: Decimal,
    pub(crate) plan: PlanName,
}

/// What the usage in one line has in common. The lines of a statement are sorted by these fields.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct LineKey {
    /// Puts the lines without a function last.
    has_no_function: bool,
    function: Option<FunctionName>,
    month: Month,
    item: Item,
    unit: Option<UnitName>,
    price: Decimal,
}

/// The usage in one line, and the first plan under which it arose.
struct LineSum {
    units: u128,
    plan: PlanName,
    /// The parts of `units` that belong to tenants.
    tenants: BTreeMap<TenantId, u128>,
}

impl LineSum {
    fn new(units: u128, plan: &PlanName) -> Self {
        LineSum { units, plan: plan.clone(), tenants: BTreeMap::new() }
    }
}

impl Terms<'_> {
    /// The lines of a statement. Each of the consecutive `minimums` applies to the usage of its own span, so that nothing
    /// after a span changes what it costs.
    pub(crate) fn charge_at_least(
        &self,
        rows: &Rows,
        tenants: &TenantRows,
        month: Month,
        minimums: &[Minimum],
    ) -> Vec<Line> {
        let (mut lines, total) = self.charge_by_tenant(rows, tenants);
        let mut before = Decimal::ZERO;
        for (position, Minimum { span, monthly, plan }) in minimums.iter().enumerate() {
            let until_end = || rows.iter().take_while(|((period, ..), _)| *period < span.end);
            let until = if position + 1 == minimums.len() {
                total
            } else {
                self.charge(&until_end().map(|(key, used)| (key.clone(), used.clone())).collect()).1
            };
            let length = span.end.since(span.start);
            let whole = month.length();
            let due =
                if length == whole { *monthly } else { amount(length.0.into(), *monthly, whole.0.into()) };
            let missing = due.minus(until.minus(before));
            if !missing.is_zero() {
                let span = (length != whole).then(|| span.clone());
                lines.push(Line {
                    span,
                    ..line(
                        LineKey {
                            has_no_function: true,
                            function: None,
                            month,
                            item: Item::Minimum,
                            unit: None,
                            price: missing,
                        },
                        &LineSum::new(1, plan),
                    )
                });
            }
            before = until;
        }
        lines
    }

    /// The lines for usage, and their sum.
    pub(crate) fn charge(&self, rows: &Rows) -> (Vec<Line>, Decimal) {
        self.charge_by_tenant(rows, &TenantRows::new())
    }

    fn charge_by_tenant(&self, rows: &Rows, tenants: &TenantRows) -> (Vec<Line>, Decimal) {
        let mut sums: BTreeMap<LineKey, LineSum> = BTreeMap::new();
        let mut invocations = 0;
        let mut mb_ms = 0;
        for (row @ (period, function, size), used) in rows {
            let (plan, prices) = (self.prices)(*period);
            let mut shares = tenants.get(row).map(|tenants| RowShares::new(tenants, used, prices.model));
            let mut add_of = |item, unit: Option<&UnitName>, price: Decimal, units: u128| {
                if units > 0 {
                    let key = LineKey {
                        has_no_function: function.is_none(),
                        function: function.clone(),
                        month: period.month(),
                        item,
                        unit: unit.cloned(),
                        price,
                    };
                    let sum = sums.entry(key).or_insert_with(|| LineSum::new(0, &plan));
                    sum.units += units;
                    for (tenant, part) in shares.iter_mut().flat_map(|shares| shares.take(item, unit, units))
                    {
                        *sum.tenants.entry(tenant.clone()).or_default() += part;
                    }
                }
            };
            let mut called = u128::from(used.invocations);
            for Sale { unit, count, price } in prices.sales(function.as_ref(), used) {
                if unit.is_some() {
                    add_of(Item::Units, unit, price, count.into());
                } else {
                    // These invocations have the function's own price, so the plan's price does not apply to them.
                    add_of(Item::Invocations, None, price, count.into());
                    called -= u128::from(count);
                }
            }
            let mut add = |item, price, units| add_of(item, None, price, units);
            if prices.million_invocations.is_charged() {
                for (price, units) in prices.million_invocations.split(invocations, called, 1, None) {
                    add(Item::Invocations, price, units);
                }
            }
            invocations += called;
            let (busy, awake) = match prices.model {
                Model::InstanceTime => (0, used.instance_mb_ms),
                Model::PerInvocation => (used.busy_mb_ms, used.task_mb_ms),
            };
            let of_size = prices.of_memory(size.above_mb());
            for (item, time) in [(Item::BusyTime, u128::from(busy)), (Item::InstanceTime, u128::from(awake))]
            {
                if is_charged(&prices.gib_second, of_size) {
                    for (price, units) in prices.gib_second.split(mb_ms, time, GIB_SECOND, of_size) {
                        add(item, price, units);
                    }
                }
                mb_ms += time;
            }
            if prices.model == Model::PerInvocation && !prices.burst_startup_gib_second.is_zero() {
                add(Item::BurstStartup, prices.burst_startup_gib_second, used.burst_mb_ms.into());
            }
            if !prices.sleep_gib_second.is_zero() {
                add(Item::Sleep, prices.sleep_gib_second, used.sleep_mb_ms.into());
            }
            if !prices.package_gib_month.is_zero() {
                for (item, byte_ms) in
                    [(Item::Packages, used.package_byte_ms), (Item::Volumes, used.volume_byte_ms)]
                {
                    add(item, prices.package_gib_month, gib_months(byte_ms, period.month()));
                }
            }
        }
        let mut lines = Vec::new();
        for (key, sum) in sums {
            push_by_tenant(&mut lines, line(key, &sum), sum.tenants);
        }
        // The sort is stable, and keeps the lines of each tenant together.
        for of_function in lines.chunk_by_mut(|a, b| a.function == b.function) {
            of_function.sort_by(|a, b| a.tenant.cmp(&b.tenant));
        }
        let total = lines.iter().map(Line::charge).sum();
        (lines, total)
    }
}

fn is_charged(price: &TieredPrice, of_size: Option<Decimal>) -> bool {
    price.is_charged() || of_size.is_some_and(|price| !price.is_zero())
}

fn gib_months(byte_ms: u128, month: Month) -> u128 {
    // The quotient and the remainder are scaled separately, because GIB_MONTH × `byte_ms` could overflow.
    let unit = GIB * u128::from(month.length().0);
    byte_ms / unit * GIB_MONTH + byte_ms % unit * GIB_MONTH / unit
}

/// Adds a line for each tenant, and one for the units of no tenant. The running sum is rounded, so that no rest is left.
fn push_by_tenant(lines: &mut Vec<Line>, whole: Line, tenants: BTreeMap<TenantId, u128>) {
    let mut counted = 0;
    let mut charged = Decimal::ZERO;
    for (tenant, units) in tenants {
        counted += units;
        let until = amount(counted, whole.plan_price, whole.item.priced_units());
        lines.push(Line {
            tenant: Some(tenant),
            units,
            amount: until.minus(charged).into(),
            ..whole.clone()
        });
        charged = until;
    }
    if counted < whole.units {
        lines.push(Line {
            units: whole.units - counted,
            amount: whole.charge().minus(charged).into(),
            ..whole
        });
    }
}

fn line(key: LineKey, sum: &LineSum) -> Line {
    let units = sum.units;
    let LineKey { function, month, item, unit, price: plan_price, .. } = key;
    let amount = amount(units, plan_price, item.priced_units());
    Line {
        item,
        unit,
        function,
        tenant: None,
        month,
        units,
        plan_price,
        amount: amount.into(),
        reason: None,
        plan: Some(sum.plan.clone()),
        span: None,
    }
}

/// `units` × `price` / `priced_units`, rounded half to even to 9 decimals.
pub(crate) fn amount(units: u128, price: Decimal, priced_units: u128) -> Decimal {
    let divisor = priced_units * TRILLIONTHS_PER_BILLIONTH;
    let price = price.trillionths();
    // Divided before it is multiplied, so that no product overflows.
    let rest = units % divisor * price;
    let whole = units / divisor * price + rest / divisor;
    let up = match (rest % divisor * 2).cmp(&divisor) {
        Ordering::Greater => 1,
        Ordering::Equal => whole % 2,
        Ordering::Less => 0,
    };
    Decimal::from_trillionths((whole + up) * TRILLIONTHS_PER_BILLIONTH)
}

#[cfg(test)]
#[path = "statement_tests.rs"]
mod tests;
