//! Turns the token counts of model servers into the declared units, whatever the server calls them.

use std::collections::{BTreeMap, BTreeSet};

use muster_core::ids::UnitName;
use muster_core::ledger::UNIT_COUNT_MAX;
use serde_json::Value;

use super::tally::Counts;

/// The most choices that are kept apart. Servers work through them in order, so the lowest has ended by then.
const CHOICES_MAX: usize = 1024;

const PROMPT: usize = 0;
/// A part of [`PROMPT`].
const CACHED: usize = 1;
/// Anthropic's format has these two counts in addition to [`PROMPT`].
const CACHE_READ: usize = 2;
const CACHE_WRITE: usize = 3;
const GENERATED: usize = 4;
/// A part of [`GENERATED`].
const REASONING: usize = 5;
const TOTAL: usize = 6;

/// Where a report may have each of the counts above. The first place that has a count holds.
const PLACES: [&[&str]; 7] = [
    &[
        "usage.prompt_tokens",
        "usage.input_tokens",
        "tokens_evaluated",
        "prompt_eval_count",
        "prompt_progress.total",
    ],
    &[
        "usage.prompt_tokens_details.cached_tokens",
        "usage.input_tokens_details.cached_tokens",
        "prompt_progress.cache",
        "timings.cache_n",
        "prompt_eval_cached_count",
        "usage.prompt_cache_hit_tokens",
    ],
    &["usage.cache_read_input_tokens"],
    &["usage.cache_creation_input_tokens"],
    &[
        "usage.completion_tokens",
        "usage.output_tokens",
        "tokens_predicted",
        "eval_count",
        "timings.predicted_n",
    ],
    &[
        "usage.completion_tokens_details.reasoning_tokens",
        "usage.output_tokens_details.reasoning_tokens",
        "usage.output_tokens_details.thinking_tokens",
    ],
    &["usage.total_tokens"],
];

type Tokens = [Option<u64>; 7];

/// The token counts in one response so far.
#[derive(Default)]
pub(super) struct TokenReports {
    /// How many choices the request has asked for with each prompt.
    choices_per_prompt: u64,
    /// The running totals of the whole response.
    whole: Tokens,
    /// The running totals of each choice, by its index.
    by_choice: BTreeMap<u64, Tokens>,
    /// The choices for which `by_choice` has no room.
    evicted: Tokens,
    /// The last reports of choices that do not say their index. `by_choice` may have the same choices.
    ended: Tokens,
}

/// How the generated tokens that a caller has got differ from the reported ones.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Delivery {
    pub(super) unreported: u64,
    pub(super) undelivered: u64,
    pub(super) omits_prompt: bool,
}

/// The prompt or the generated tokens.
struct Quantity {
    /// The units that it can be charged as.
    names: [&'static str; 2],
    count: Option<u64>,
    /// Tokens that belong to it, and that the server has left out of `count`.
    omitted: u64,
    undelivered: u64,
    /// The unit that gives a part of it a price of its own.
    part_name: &'static str,
    part: Option<u64>,
}

impl TokenReports {
    pub(super) fn new(choices_per_prompt: u64) -> Self {
        TokenReports { choices_per_prompt, ..TokenReports::default() }
    }

    /// Notes a report, and returns whether it counts generated tokens.
    /// `is_of_one_choice`: the server is llama.cpp, which never adds up its choices.
    pub(super) fn read(&mut self, report: &Value, is_of_one_choice: bool) -> bool {
        let mut tokens = tokens_of(report);
        if tokens == Tokens::default() {
            return false;
        }
        let index = count_at(report, "index");
        if is_of_one_choice || index.is_some() && self.choices_per_prompt > 1 {
            tokens[TOTAL] = None;
            // vLLM repeats the prompt for each choice, and counts it once. llama.cpp counts it for each.
            if !is_of_one_choice {
                self.whole[..GENERATED].copy_from_slice(&tokens[..GENERATED]);
                tokens[..GENERATED].fill(None);
            }
            if let Some(index) = index {
                self.by_choice.insert(index, tokens);
            } else {
                self.ended = sum(self.ended, tokens);
            }
        } else {
            self.by_choice.clear();
            self.whole = std::array::from_fn(|field| tokens[field].or(self.whole[field]));
        }
        if self.by_choice.len() > CHOICES_MAX
            && let Some((_, lowest)) = self.by_choice.pop_first()
        {
            self.evicted = sum(self.evicted, lowest);
        }
        tokens[GENERATED].is_some()
    }

    /// Some servers fill the counts that they do not know or repeat with zeros, which must not replace earlier ones.
    /// `has_text`: whether something was generated, so that a report of only zeros is none.
    pub(super) fn remove_fillers(&self, report: &mut Value, has_text: bool) {
        let new = tokens_of(report);
        let earlier = self.totals().0;
        let is_void = has_text && new[PROMPT].is_some() && new.iter().flatten().all(|count| *count == 0);
        let divides_prompt_anew =
            (0..GENERATED).any(|field| new[field] > Some(0) && new[field] != earlier[field]);
        for field in (0..PLACES.len()).filter(|field| new[*field] == Some(0)) {
            if is_void || earlier[field] > Some(0) && !(field < GENERATED && divides_prompt_anew) {
                for place in PLACES[field].iter().filter(|place| place.starts_with("usage.")) {
                    report.pointer_mut(&format!("/{}", place.replace('.', "/"))).map(Value::take);
                }
            }
        }
    }

    /// Whether a report has said how much of the prompt was cached.
    pub(super) fn has_cached(&self) -> bool {
        self.totals().0[CACHED..=CACHE_READ].iter().any(Option::is_some)
    }

    pub(super) fn generated(&self) -> Option<u64> {
        let tokens = self.totals().0;
        Some(tokens[GENERATED]? + reasoning_apart(tokens))
    }

    pub(super) fn has_prompt(&self) -> bool {
        self.totals().0[PROMPT].is_some()
    }

    /// Also returns whether they are the sums of choices.
    fn totals(&self) -> (Tokens, bool) {
        let running = self.by_choice.values().copied().fold(self.evicted, sum);
        let has_choices = running != Tokens::default() || self.ended != Tokens::default();
        (
            std::array::from_fn(|field| self.whole[field].max(running[field]).max(self.ended[field])),
            has_choices,
        )
    }

    /// Completes `found`, which has the counts that the body reports under declared names. The header's `stated` counts are
    /// not charged again under another name. If both names of a quantity are declared
    /// and the body has neither, `is_completion` chooses that of OpenAI's completions.
    pub(super) fn charge(
        &self,
        declared: &BTreeSet<UnitName>,
        stated: &Counts,
        found: &mut Counts,
        delivery: Delivery,
        is_completion: bool,
    ) {
        let (tokens, has_choices) = self.totals();
        let unless_declared =
            |field: usize, name: &str| if declared.contains(name) { None } else { tokens[field] };
        let read = unless_declared(CACHE_READ, "cache_read_input_tokens");
        let written = unless_declared(CACHE_WRITE, "cache_creation_input_tokens");
        // The reports of rerankers have only a total.
        let is_all_prompt = tokens[GENERATED].is_none() && !declared.contains("total_tokens");
        let count = if is_all_prompt { tokens[PROMPT].or(tokens[TOTAL]) } else { tokens[PROMPT] };
        let prompt = Quantity {
            names: ["prompt_tokens", "input_tokens"],
            count,
            omitted: add(read, written).unwrap_or(0),
            undelivered: if delivery.omits_prompt { add(count, written).unwrap_or(0) } else { 0 },
            part_name: "cached_tokens",
            part: read.or(tokens[CACHED]),
        };
        let reasoning_apart = reasoning_apart(tokens);
        let generated = Quantity {
            names: ["completion_tokens", "output_tokens"],
            count: tokens[GENERATED],
            omitted: delivery.unreported + reasoning_apart,
            undelivered: delivery.undelivered,
            part_name: "reasoning_tokens",
            part: tokens[REASONING],
        };
        let mut total = tokens[TOTAL]
            .map(|total| total.saturating_sub(reasoning_apart))
            .or(add(prompt.count, generated.count));
        for Quantity { mut names, count, omitted, undelivered, part_name, part } in [prompt, generated] {
            let omitted = (omitted > 0).then_some(omitted);
            total = add(total, omitted).map(|total| total.saturating_sub(undelivered));
            if names.iter().any(|name| stated.contains_key(*name)) {
                continue;
            }
            if !is_completion {
                names.reverse();
            }
            names.sort_by_key(|name| !found.contains_key(*name));
            let unit = names.iter().find_map(|name| declared.get(*name));
            let exact = if has_choices { None } else { unit.and_then(|unit| found.get(unit).copied()) };
            let Some(whole) = add(exact.or(count), omitted) else { continue };
            let whole = whole.saturating_sub(undelivered);
            let mut priced_apart = 0;
            if let Some((name, part)) = declared.get(part_name).zip(part) {
                let reported = *found.entry(name.clone()).or_insert(part.min(whole));
                priced_apart = stated.get(name).map_or(reported, |count| *count).min(part).min(whole);
            }
            if let Some(unit) = unit {
                found.insert(unit.clone(), whole - priced_apart);
            } else {
                total = total.map(|total| total.saturating_sub(priced_apart));
            }
        }
        found.extend(declared.get("total_tokens").cloned().zip(total));
    }
}

/// Without a stream, llama.cpp returns all choices with the report of the first.
pub(super) fn is_of_first_choice(report: &Value, choices: u64) -> bool {
    let first = count_at(report, "timings.predicted_n");
    choices > 1 && first.is_some() && first == tokens_of(report)[GENERATED]
}

/// Some servers leave reasoning out of the generated tokens, which only their total or its size shows.
fn reasoning_apart(tokens: Tokens) -> u64 {
    let all = add(add(tokens[PROMPT], tokens[GENERATED]), tokens[REASONING]);
    let is_larger = tokens[GENERATED].is_some() && tokens[REASONING] > tokens[GENERATED];
    let is_apart = tokens[TOTAL].map_or(is_larger, |total| Some(total) == all);
    if is_apart { tokens[REASONING].unwrap_or(0) } else { 0 }
}

fn tokens_of(report: &Value) -> Tokens {
    let mut tokens = PLACES.map(|places| places.iter().find_map(|place| count_at(report, place)));
    if tokens[PROMPT].is_none() {
        tokens[PROMPT] =
            count_at(report, "timings.prompt_n").and_then(|read| add(Some(read), tokens[CACHED]));
    }
    // A proxy that translates Anthropic's format keeps its fields, and includes them in `prompt_tokens`.
    if count_at(report, "usage.prompt_tokens").is_some() {
        tokens[CACHED] = tokens[CACHED].max(tokens[CACHE_READ]);
        tokens[CACHE_READ..=CACHE_WRITE].fill(None);
    }
    // SGLang has the parts beside their wholes. A function's own report may mean them apart, and then has no such total.
    if tokens[TOTAL].is_some() && tokens[TOTAL] == add(tokens[PROMPT], tokens[GENERATED]) {
        tokens[CACHED] = tokens[CACHED].or(count_at(report, "usage.cached_tokens"));
        tokens[REASONING] = tokens[REASONING].or(count_at(report, "usage.reasoning_tokens"));
    }
    // While llama.cpp reads a prompt, it may still have the count of its previous request.
    if report.get("prompt_progress").is_some() {
        tokens[GENERATED] = None;
    }
    tokens
}

/// The count at a path with dots.
pub(super) fn count_at(report: &Value, path: &str) -> Option<u64> {
    let value = path.split('.').try_fold(report, |value, key| value.get(key))?;
    whole_number(value).filter(|count| *count <= UNIT_COUNT_MAX)
}

/// In JSON, `3600.0` is the same number as `3600`.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the cast saturates")]
pub(super) fn whole_number(value: &Value) -> Option<u64> {
    let number = value.as_f64()?;
    (number >= 0.0 && number.fract() == 0.0).then_some(number as u64)
}

fn sum(left: Tokens, right: Tokens) -> Tokens {
    std::array::from_fn(|field| add(left[field], right[field]))
}

fn add(left: Option<u64>, right: Option<u64>) -> Option<u64> {
    left.into_iter().chain(right).reduce(|left, right| (left + right).min(UNIT_COUNT_MAX))
}
