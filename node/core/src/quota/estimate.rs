//! What a call may cost, before it has run.

use crate::functions::Spec;
use crate::ids::{AccountName, FunctionName, UnitName};
use crate::ledger::{Quantities, Reports, Size, UNIT_COUNT_MAX, UnitCounts};
use crate::plans::{Decimal, FunctionPrices, Model, Prices, TieredPrice};
use crate::references::Owner;
use crate::statement::{GIB_SECOND, MILLION, amount};
use crate::units::Millis;

/// A call is priced in the dearest tier that this many like it reach, because others may run beside it.
const CALLS_BESIDE: u128 = 1000;
/// The tokens that a chat template may add to a prompt.
pub(crate) const TEMPLATE_TOKENS: u64 = 256;
/// The tokens that are expected of one choice whose request sets no limit.
const GENERATED_TOKENS: u64 = 8192;
/// The count of another unit that is expected until a function has reported.
const FIRST_COUNT: u64 = 1000;
/// The least time that is reserved, because a response may outlast its deadline: its host needs that long to renew the reservation.
const STREAM_MIN: Millis = Millis::from_secs(1);

/// What a request says about the tokens that it needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenLimits {
    /// A token has at least one byte.
    pub prompt_bytes: u64,
    /// The most tokens of each choice, if the request limits them.
    pub generated: Option<u64>,
    pub choices: u64,
}

/// See [`ClusterState::running_cost`](crate::ClusterState::running_cost).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RunningCost {
    pub invocation: Decimal,
    pub time: Decimal,
    pub units: Decimal,
}

/// A call, and the usage before it in its month.
#[derive(Debug)]
pub(crate) struct Call<'a> {
    pub(crate) caller: &'a AccountName,
    pub(crate) function: &'a FunctionName,
    pub(crate) owner: &'a Owner,
    pub(crate) spec: &'a Spec,
    pub(crate) tokens: TokenLimits,
    /// The account's usage of all functions.
    pub(crate) used: &'a Quantities,
    /// What the function has reported to all accounts.
    pub(crate) reports: Option<&'a Reports>,
}

/// Whether the units of this name are those of a language model.
pub fn is_tokens(unit: &UnitName) -> bool {
    unit.as_str().ends_with("tokens")
}

/// Whether they are tokens that a model generates, as opposed to those that it reads.
pub fn is_generated_tokens(unit: &UnitName) -> bool {
    is_tokens(unit) && has_word(unit, ["completion", "output", "reasoning"])
}

/// Whether they are tokens that a model reads.
pub(crate) fn is_prompt_tokens(unit: &UnitName) -> bool {
    is_tokens(unit) && !is_generated_tokens(unit) && has_word(unit, ["prompt", "input", "cache"])
}

fn has_word(unit: &UnitName, words: [&str; 3]) -> bool {
    words.iter().any(|word| unit.as_str().contains(word))
}

impl Call<'_> {
    /// The price of the invocation, of its whole time limit, and of its units.
    pub(crate) fn cost(&self, prices: &Prices) -> Decimal {
        let own = prices.functions.get(self.function).filter(|own| own.owner == *self.owner);
        let time = self.spec.time_limit().max(STREAM_MIN);
        let units = self.spec.traffic.units.iter().map(|unit| (unit, self.count(unit).min(UNIT_COUNT_MAX)));
        invocation_cost(prices, own, self.used, CALLS_BESIDE)
            .plus(busy_cost(prices, self.used, self.spec.memory_mb.into(), time, CALLS_BESIDE))
            .plus(own.map_or(Decimal::ZERO, |own| units_cost(own, &units.collect())))
    }

    /// The most that the call is expected to report of a unit.
    fn count(&self, unit: &UnitName) -> u64 {
        let largest = self.reports.and_then(|reports| reports.largest(self.caller, unit));
        if !is_tokens(unit) {
            return largest.unwrap_or(FIRST_COUNT);
        }
        let prompt = self.tokens.prompt_bytes.saturating_add(TEMPLATE_TOKENS);
        let generated = self.tokens.generated.unwrap_or(largest.unwrap_or(0).max(GENERATED_TOKENS));
        let each = if is_generated_tokens(unit) {
            generated
        } else if is_prompt_tokens(unit) {
            prompt.max(largest.unwrap_or(0))
        } else {
            prompt.saturating_add(generated)
        };
        each.saturating_mul(self.tokens.choices)
    }
}

/// The price of one invocation, in the dearest tier that so many `calls` reach.
pub(crate) fn invocation_cost(
    prices: &Prices,
    own: Option<&FunctionPrices>,
    used: &Quantities,
    calls: u128,
) -> Decimal {
    let general = || dearest(&prices.million_invocations, used.invocations.into(), calls, 1, None);
    amount(1, own.and_then(|own| own.million_invocations).unwrap_or_else(general), MILLION)
}

/// The price of one call's busy time, in the dearest tier that `calls` like it reach.
pub(crate) fn busy_cost(
    prices: &Prices,
    used: &Quantities,
    memory_mb: u64,
    busy: Millis,
    calls: u128,
) -> Decimal {
    if prices.model != Model::PerInvocation {
        return Decimal::ZERO;
    }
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
        if let Some(price) = prices.price_of(unit) {
            cost = cost.plus(amount(count.into(), price, MILLION));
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
