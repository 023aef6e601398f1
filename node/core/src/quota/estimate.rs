//! What a call may cost, before it has run.

use crate::functions::Spec;
use crate::ids::{FunctionName, UnitName};
use crate::ledger::{Quantities, Size, UNIT_COUNT_MAX, UnitCounts};
use crate::plans::{Decimal, FunctionPrices, Model, Prices, TieredPrice};
use crate::references::Owner;
use crate::statement::{GIB_SECOND, MILLION, amount};
use crate::units::Millis;

/// A call is priced in the dearest tier that this many like it reach, because others may run beside it.
const CALLS_BESIDE: u128 = 1000;
/// The tokens that a chat template may add to a prompt.
const TEMPLATE_TOKENS: u64 = 256;
/// The tokens that are expected of one choice whose request sets no limit.
const GENERATED_TOKENS: u64 = 8192;
/// The count of another unit that is expected of an account's first call. Later calls show better what to expect.
const FIRST_COUNT: u64 = 1000;

/// What a request says about the tokens that it needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenLimits {
    /// A token has at least one byte.
    pub prompt_bytes: u64,
    /// The most tokens of each choice, if the request limits them.
    pub generated: Option<u64>,
    pub choices: u64,
}

/// A call, and the usage before it in its month.
#[derive(Debug)]
pub(crate) struct Call<'a> {
    pub(crate) function: &'a FunctionName,
    pub(crate) owner: &'a Owner,
    pub(crate) spec: &'a Spec,
    pub(crate) tokens: TokenLimits,
    /// The account's usage of all functions.
    pub(crate) used: &'a Quantities,
    /// The account's usage of this function, in the month before too.
    pub(crate) used_here: &'a Quantities,
}

/// Whether the units of this name are those of a language model.
pub fn is_tokens(unit: &UnitName) -> bool {
    unit.as_str().ends_with("tokens")
}

impl Call<'_> {
    /// The price of the invocation, of its whole time limit, and of its units.
    pub(crate) fn cost(&self, prices: &Prices) -> Decimal {
        let own = prices.functions.get(self.function).filter(|own| own.owner == *self.owner);
        let invocations = self.used.invocations.into();
        let price = own.and_then(|own| own.million_invocations);
        let price =
            price.unwrap_or_else(|| dearest(&prices.million_invocations, invocations, CALLS_BESIDE, 1, None));
        let mut cost = amount(1, price, MILLION);
        cost = cost.plus(busy_cost(
            prices,
            self.used,
            self.spec.memory_mb,
            self.spec.time_limit(),
            CALLS_BESIDE,
        ));
        for (unit, price) in own.iter().flat_map(|own| &own.million_units) {
            if self.spec.traffic.units.contains(unit) {
                cost = cost.plus(amount(self.count(unit).min(UNIT_COUNT_MAX).into(), *price, MILLION));
            }
        }
        cost
    }

    /// The most that the call is expected to report of a unit.
    fn count(&self, unit: &UnitName) -> u64 {
        let reported = self.used_here.served.iter().flat_map(|served| served.units.iter());
        let sum =
            reported.filter(|(name, _)| *name == unit).fold(0, |sum: u64, (_, n)| sum.saturating_add(n));
        let calls = self.used_here.invocations;
        let usual = sum.div_ceil(calls.max(1)).saturating_mul(2);
        if !is_tokens(unit) {
            // The next call is larger than all before it with a probability of 1 / (calls + 1).
            return usual.saturating_add(FIRST_COUNT.div_ceil(calls + 1));
        }
        let prompt = self.tokens.prompt_bytes.saturating_add(TEMPLATE_TOKENS);
        let generated = self.tokens.generated.unwrap_or(usual.max(GENERATED_TOKENS));
        let is_named = |words: [&str; 3]| words.iter().any(|word| unit.as_str().contains(word));
        let each = if is_named(["completion", "output", "reasoning"]) {
            generated
        } else if is_named(["prompt", "input", "cache"]) {
            prompt
        } else {
            prompt.saturating_add(generated)
        };
        each.saturating_mul(self.tokens.choices)
    }
}

/// The price of one call's busy time, in the dearest tier that `calls` like it reach.
pub(crate) fn busy_cost(
    prices: &Prices,
    used: &Quantities,
    memory_mb: u32,
    busy: Millis,
    calls: u128,
) -> Decimal {
    if prices.model != Model::PerInvocation {
        return Decimal::ZERO;
    }
    let memory_mb = u64::from(memory_mb);
    let mb_ms = u128::from(memory_mb * busy.0);
    let used = u128::from(used.busy_mb_ms + used.task_mb_ms);
    let of_size = prices.of_memory(Size::of(memory_mb).above_mb());
    let price = dearest(&prices.gib_second, used, mb_ms * calls, GIB_SECOND, of_size);
    amount(mb_ms, price, GIB_SECOND)
}

/// The price of the units that one call has reported.
pub(crate) fn units_cost(prices: &FunctionPrices, units: &UnitCounts) -> Decimal {
    let mut cost = Decimal::ZERO;
    for (unit, count) in units.iter() {
        if let Some(price) = prices.million_units.get(unit) {
            cost = cost.plus(amount(count.into(), *price, MILLION));
        }
    }
    cost
}

/// Whether the next call is free, whichever function it invokes, as long as it is short.
pub(crate) fn is_next_free(prices: &Prices, used: &Quantities) -> bool {
    let invocation = dearest(&prices.million_invocations, used.invocations.into(), 1, 1, None);
    let time =
        dearest(&prices.gib_second, u128::from(used.busy_mb_ms + used.task_mb_ms), 1, GIB_SECOND, None);
    let is_time_free = prices.model == Model::InstanceTime || time.is_zero();
    invocation.is_zero() && is_time_free && !prices.charges_for_functions()
}

/// The highest price for a part of `more`. The arguments are those of [`TieredPrice::split`].
fn dearest(price: &TieredPrice, used: u128, more: u128, scale: u128, size: Option<Decimal>) -> Decimal {
    price.split(used, more, scale, size).into_iter().map(|(price, _)| price).max().unwrap_or_default()
}
