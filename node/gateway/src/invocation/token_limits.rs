//! Reads from a request to a model server how many tokens it allows.

use muster_core::quota::estimate::TokenLimits;
use serde_json::{Map, Value};

use crate::units::request::requested_count;

/// The tokens that are expected of a request that was not read, whose limit may be a model's whole context.
const CONTEXT_TOKENS: u64 = 131_072;
/// The keys that limit the generated tokens on some server. Ollama has its key in `options`.
const LIMITS: [&str; 6] = [
    "max_tokens",
    "max_completion_tokens",
    "max_output_tokens",
    "max_new_tokens",
    "n_predict",
    "num_predict",
];
/// The keys that each route heeds, by the end of its path. Other keys would promise a limit that the server ignores.
const ROUTES: [(&str, &[&str]); 7] = [
    ("/chat/completions", &["max_tokens", "max_completion_tokens"]),
    ("/completions", &["max_tokens"]),
    ("/completion", &["max_tokens", "n_predict"]),
    ("/responses", &["max_output_tokens"]),
    ("/messages", &["max_tokens"]),
    ("/api/chat", &["num_predict"]),
    ("/api/generate", &["num_predict"]),
];
/// The keys that ask for several choices.
const CHOICES: [&str; 3] = ["n", "n_cmpl", "best_of"];

pub(super) fn of_request(path: &str, body: &[u8]) -> TokenLimits {
    let request: Map<String, Value> = serde_json::from_slice(body).unwrap_or_default();
    let options = request.get("options").and_then(Value::as_object);
    let value_of = |key: &str| {
        let value = if key == "num_predict" { options?.get(key) } else { request.get(key) };
        value.filter(|value| !value.is_null())
    };
    let route = ROUTES.iter().find(|(end, _)| path.trim_end_matches('/').ends_with(end));
    let heeded = route.map_or(&LIMITS[..], |(_, keys)| keys);
    // Servers differ in which key wins, so the highest counts. Zero, -1 and other values may mean no limit.
    let limits = LIMITS.into_iter().filter_map(value_of).map(requested_count);
    let limits: Option<Vec<u64>> = limits.collect();
    let is_limited = heeded.iter().any(|key| value_of(key).is_some());
    let generated = if is_limited { limits.and_then(|limits| limits.into_iter().max()) } else { None };

    let choices = CHOICES.into_iter().filter_map(value_of).filter_map(requested_count).max().unwrap_or(1);
    // An array of numbers is one prompt.
    let prompts = request.get("prompt").and_then(Value::as_array).into_iter().flatten();
    let prompts = prompts.filter(|prompt| !prompt.is_number()).count().max(1) as u64;
    TokenLimits {
        prompt_bytes: body.len() as u64 / prompts,
        generated,
        choices: choices.saturating_mul(prompts),
    }
}

pub(super) fn of_unread(length: Option<u64>) -> TokenLimits {
    TokenLimits {
        prompt_bytes: length.unwrap_or(CONTEXT_TOKENS),
        generated: Some(CONTEXT_TOKENS),
        choices: 1,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_limit_that_the_route_heeds_counts() {
        for (path, body, generated, choices) in [
            ("/v1/chat/completions", r#"{"max_tokens": 300}"#, Some(300), 1),
            (
                "/v1/chat/completions/",
                r#"{"max_tokens": null, "max_completion_tokens": 7, "n": 4}"#,
                Some(7),
                4,
            ),
            ("/v1/chat/completions", r#"{"max_tokens": 1, "n_predict": 500}"#, Some(500), 1),
            ("/v1/chat/completions", r#"{"max_tokens": 1, "n_predict": -1}"#, None, 1),
            ("/v1/chat/completions", r#"{"max_output_tokens": 1}"#, None, 1),
            ("/v1/chat/completions", r#"{"max_tokens": 0, "n": 0}"#, None, 1),
            ("/v1/chat/completions", r#"{"max_tokens": 1e6, "n": 4.0}"#, Some(1_000_000), 4),
            ("/v1/chat/completions", r#"{"max_tokens": "20000", "n": "4"}"#, Some(20_000), 4),
            ("/v1/responses", r#"{"max_output_tokens": 20}"#, Some(20), 1),
            ("/v1/messages", r#"{"max_tokens": 20}"#, Some(20), 1),
            ("/v1/completions", r#"{"max_tokens": 5, "prompt": ["a", [1, 2], "c"], "n": 2}"#, Some(5), 6),
            ("/completion", r#"{"n_predict": 5, "prompt": [1, 2, 3]}"#, Some(5), 1),
            ("/api/chat", r#"{"options": {"num_predict": 9}}"#, Some(9), 1),
            ("/api/chat", r#"{"max_tokens": 9, "num_predict": 9}"#, None, 1),
            ("/", r#"{"max_new_tokens": 9}"#, Some(9), 1),
            ("/", "no JSON", None, 1),
        ] {
            let limits = of_request(path, body.as_bytes());
            assert_eq!((limits.generated, limits.choices), (generated, choices), "{path} {body}");
        }
    }
}
