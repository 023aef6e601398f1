//! Changes a request so that its response has a report that the gateway can read.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use http::Method;
use percent_encoding::percent_decode_str;
use serde::de::DeserializeOwned;
use serde_json::value::{RawValue, to_raw_value};

use super::Units;
use super::stored::Identity;
use super::tally::Cancelling;
use super::unasked::Unasked;

/// The most models of an instance whose server is remembered, and the longest name of one.
const MODELS_MAX: usize = 64;
const MODEL_MAX_BYTES: usize = 256;

/// A JSON object whose values keep their text, because the order of keys in a schema changes what a model generates.
type Object = BTreeMap<String, Box<RawValue>>;

/// A route whose report depends on the request's body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// OpenAI's completions, whose streams have no `usage` unless the request asks for it.
    Chat,
    /// The older kind of these, which takes several prompts.
    TextCompletions,
    /// Either that kind, or llama.cpp's own.
    Completions,
    /// The other routes of llama.cpp that generate text.
    LlamaCpp,
    /// The reranker of llama.cpp, which has no report in the format of Text Embeddings Inference.
    Rerank,
}

/// A server that can report tokens during a stream. Others may refuse the options that ask for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Server {
    LlamaCpp,
    Vllm,
}

/// Why a request is refused.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Uncountable {
    #[error("the body must be a JSON object: {0}")]
    NoObject(#[from] serde_json::Error),
    #[error(
        "this server counts only the first of several choices or prompts: ask for one in each request, or set `stream`"
    )]
    SeveralChoices,
    #[error("this server counts no tokens for `texts`: send them as `documents`")]
    Texts,
}

/// What was learned from a request, and what was changed in it.
#[derive(Debug, Default)]
pub(crate) struct Asked {
    /// `None` if the body is sent as it is.
    pub(crate) body: Option<Bytes>,
    pub(crate) unasked: Unasked,
    pub(super) is_completion: bool,
    /// `None` if the body was not read, or the name is too long.
    pub(super) model: Option<String>,
    pub(super) choices_per_prompt: u64,
    /// Whether several come in one JSON object, for which llama.cpp reports only the first.
    pub(crate) has_several_choices: bool,
    pub(crate) identity: Identity,
    pub(crate) cancelling: Cancelling,
}

impl Units {
    pub(crate) fn route(&self, method: &Method, path: &str) -> Option<Route> {
        if method != Method::POST || !self.names.iter().any(|name| name.as_str().ends_with("_tokens")) {
            return None;
        }
        let path = percent_decode_str(path).decode_utf8_lossy().to_lowercase();
        let path = path.trim_end_matches('/');
        match path.rsplit('/').next()? {
            _ if path.ends_with("/v1/completions") => Some(Route::TextCompletions),
            _ if path.ends_with("/chat/completions") => Some(Route::Chat),
            "completions" => Some(Route::Completions),
            "completion" | "infill" => Some(Route::LlamaCpp),
            "rerank" | "reranking" if self.is_llama_cpp.load(Relaxed) => Some(Route::Rerank),
            _ => None,
        }
    }

    /// Makes sure that the response has a report. A stream gets one from its start, if its server is
    /// known to offer that.
    ///
    /// # Errors
    /// If the body for a model server is no JSON object. A more lenient server might still generate text for it. Also
    /// if the server would not report all of its work.
    pub(crate) fn ask_for_usage(&self, route: Route, body: &[u8]) -> Result<Asked, Uncountable> {
        let is_completion = matches!(route, Route::Chat | Route::Completions | Route::TextCompletions);
        let is_llama_cpp = self.is_llama_cpp.load(Relaxed);
        let mut request: Object = match serde_json::from_slice(body) {
            Err(error) if !body.is_empty() && (is_completion || is_llama_cpp) => return Err(error.into()),
            parsed => parsed.unwrap_or_default(),
        };
        if route == Route::Rerank {
            return if request.contains_key("texts") {
                Err(Uncountable::Texts)
            } else {
                Ok(Asked::default())
            };
        }
        let model: String = field(&request, "model");
        let choices_key = if request.contains_key("n_cmpl") { "n_cmpl" } else { "n" };
        let choices_per_prompt = requested_count(&field(&request, choices_key)).unwrap_or_default();
        let mut asked = Asked { is_completion, choices_per_prompt, ..Asked::default() };
        // Servers also take `1` and `"yes"` for true.
        let is_stream = request
            .iter()
            .any(|(key, value)| is_key(key, "STREAM") && !matches!(value.get(), "false" | "null"));
        let server =
            if is_llama_cpp { Some(Server::LlamaCpp) } else { self.servers.lock().get(&model).copied() };
        let has_several = choices_per_prompt > 1 || has_several_prompts(&request);
        asked.has_several_choices = has_several && is_completion && !is_stream;
        if asked.has_several_choices && server == Some(Server::LlamaCpp) && route != Route::Completions {
            return Err(Uncountable::SeveralChoices);
        }
        let server = server.filter(|_| is_stream);
        asked.model = (model.len() <= MODEL_MAX_BYTES).then_some(model);

        // llama.cpp returns only these fields, if the request names any.
        let mut fields: Vec<String> = field(&request, "response_fields");
        if !fields.is_empty() {
            fields.extend(["tokens_evaluated", "tokens_predicted", "timings"].map(String::from));
            request.insert("response_fields".to_owned(), to_raw_value(&fields)?);
        }
        if server == Some(Server::LlamaCpp) {
            switch_on(&mut request, "timings_per_token")?;
            asked.unasked.progress = switch_on(&mut request, "return_progress")?;
        }
        if is_stream && is_completion {
            let mut options: Object = field(&request, "stream_options");
            asked.unasked.usage = switch_on(&mut options, "include_usage")?;
            if server == Some(Server::Vllm) {
                switch_on(&mut options, "continuous_usage_stats")?;
            }
            request.retain(|key, _| !is_key(key, "STREAM_OPTIONS"));
            request.insert("stream_options".to_owned(), to_raw_value(&options)?);
        }
        if is_stream || !fields.is_empty() {
            asked.body = Some(serde_json::to_vec(&request)?.into());
        }
        Ok(asked)
    }

    pub(super) fn note_server(&self, model: String, server: Server) {
        let mut servers = self.servers.lock();
        if servers.len() < MODELS_MAX {
            servers.insert(model, server);
        }
    }
}

/// A count in a request, as lenient servers read it: `4`, `4.0`, `4e0` and `"4"` are the same. `None` unless it is positive.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the cast saturates")]
pub(crate) fn requested_count(value: &serde_json::Value) -> Option<u64> {
    let number = value.as_f64().or_else(|| value.as_str()?.trim().parse().ok())?;
    (number >= 1.0).then_some(number as u64)
}

/// An array with a number is one prompt, made of tokens and strings.
fn has_several_prompts(request: &Object) -> bool {
    let prompts: Vec<serde_json::Value> = field(request, "prompt");
    prompts.len() > 1 && !prompts.iter().any(serde_json::Value::is_u64)
}

/// The default if the field is missing or has another type.
fn field<T: DeserializeOwned + Default>(object: &Object, key: &str) -> T {
    object.get(key).and_then(|value| serde_json::from_str(value.get()).ok()).unwrap_or_default()
}

/// Sets an option to true, and returns whether the caller had not.
fn switch_on(options: &mut Object, name: &str) -> serde_json::Result<bool> {
    let was_on: bool = field(options, name);
    let upper = name.to_uppercase();
    options.retain(|key, _| !is_key(key, &upper));
    options.insert(name.to_owned(), to_raw_value(&true)?);
    Ok(!was_on)
}

/// Whether `key` is `upper` in any case. Servers that are written in Go ignore the case of JSON keys.
fn is_key(key: &str, upper: &str) -> bool {
    key.chars().flat_map(char::to_uppercase).eq(upper.chars())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_spelling_gets_a_stream_without_usage() {
        let units = super::super::for_test(&["prompt_tokens"]).0;
        let ask = |body: &str| units.ask_for_usage(Route::Completions, body.as_bytes());
        let on = r#""stream_options":{"include_usage":true}"#;
        for (body, sent, is_wanted_by_caller) in [
            (
                r#"{"stream":true,"schema":{"b":1.50, "a":2}}"#,
                format!(r#"{{"schema":{{"b":1.50, "a":2}},"stream":true,{on}}}"#),
                false,
            ),
            (
                r#"{"stream":"yes","stream_options":{"include_usage":false}}"#,
                format!(r#"{{"stream":"yes",{on}}}"#),
                false,
            ),
            (
                r#"{"Stream":1,"stream_optionſ":{},"stream_options":null}"#,
                format!(r#"{{"Stream":1,{on}}}"#),
                false,
            ),
            (
                r#"{"str\u0065am":true,"stream_options":{"Include_Usage":false}}"#,
                format!(r#"{{"stream":true,{on}}}"#),
                false,
            ),
            (
                r#"{"stream": true, "stream_options": {"include_usage": true}}"#,
                format!(r#"{{"stream":true,{on}}}"#),
                true,
            ),
        ] {
            let asked = ask(body).unwrap();
            assert_eq!(asked.body.unwrap(), sent, "{body}");
            assert_eq!(asked.unasked.usage, !is_wanted_by_caller, "{body}");
        }
        for whole in ["", "{}", r#"{"stream": false}"#, r#"{"stream":null}"#] {
            assert_eq!(ask(whole).unwrap().body, None, "{whole}");
        }
        for refused in [r#"{"stream":true,"n":NaN}"#, "\u{feff}{\"stream\":true}", "[]"] {
            assert!(ask(refused).is_err(), "{refused}");
        }
    }

    #[test]
    fn prompts_that_llama_cpp_would_not_count_are_refused() {
        let units = super::super::for_test(&["prompt_tokens"]).0;
        let is_refused = |path: &str, body: &str| {
            let route = units.route(&Method::POST, path).unwrap();
            units.ask_for_usage(route, body.as_bytes()).is_err()
        };
        let several = r#"{"prompt": ["a", [1, 2]]}"#;
        assert!(!is_refused("/v1/completions", several), "other servers count all of them");
        units.is_llama_cpp.store(true, Relaxed);
        assert!(is_refused("/v1/completions", several));
        assert!(
            is_refused("/v1/completions", r#"{"n": 2}"#) && is_refused("/v1/chat/completions", r#"{"n": 2}"#)
        );
        assert!(!is_refused("/completions", several));
        for counted in
            [r#"{"prompt": ["a", "b"], "stream": true}"#, r#"{"prompt": [1, "a"]}"#, r#"{"prompt": ["a"]}"#]
        {
            assert!(!is_refused("/v1/completions", counted), "{counted}");
        }
    }

    #[test]
    fn texts_that_llama_cpp_would_not_count_are_refused() {
        let units = super::super::for_test(&["prompt_tokens"]).0;
        assert_eq!(units.route(&Method::POST, "/rerank"), None, "other servers may accept only `texts`");
        units.is_llama_cpp.store(true, Relaxed);
        for path in ["/rerank", "/reranking", "/v1/rerank", "/v1/reranking"] {
            let route = units.route(&Method::POST, path).unwrap();
            let ask = |body: &str| units.ask_for_usage(route, body.as_bytes());
            for refused in [r#"{"texts": ["a"]}"#, r#"{"documents": ["a"], "texts": null}"#] {
                assert!(matches!(ask(refused), Err(Uncountable::Texts)), "{path} {refused}");
            }
            assert!(ask("\u{feff}{\"texts\": [\"a\"]}").is_err(), "{path}");
            assert_eq!(ask(r#"{"query": "texts", "documents": ["a"]}"#).unwrap().body, None, "{path}");
        }
    }

    #[test]
    fn every_spelling_of_the_number_of_choices_counts() {
        let units = super::super::for_test(&["prompt_tokens"]).0;
        for body in [r#"{"n": 4}"#, r#"{"n": 4.0}"#, r#"{"n": 1, "n_cmpl": 4.5}"#] {
            let asked = units.ask_for_usage(Route::Completions, body.as_bytes()).unwrap();
            assert_eq!(asked.choices_per_prompt, 4, "{body}");
        }
    }

    #[test]
    fn a_choice_of_fields_includes_the_report() {
        let units = super::super::for_test(&["prompt_tokens"]).0;
        let ask = |body: &str| units.ask_for_usage(Route::LlamaCpp, body.as_bytes()).unwrap().body;
        assert_eq!(
            ask(r#"{"response_fields":["content"]}"#).unwrap(),
            r#"{"response_fields":["content","tokens_evaluated","tokens_predicted","timings"]}"#
        );
        for unchanged in [r#"{"response_fields":[]}"#, "{}", "text for a function that is no model server"] {
            assert_eq!(ask(unchanged), None, "{unchanged}");
        }
    }

    #[test]
    fn only_completions_of_functions_with_tokens_are_changed() {
        for (unit, method, path, route) in [
            ("prompt_tokens", Method::POST, "/v1/chat/completions", Some(Route::Chat)),
            ("prompt_tokens", Method::POST, "/completions", Some(Route::Completions)),
            ("prompt_tokens", Method::POST, "/v1/%43ompletions/", Some(Route::TextCompletions)),
            ("prompt_tokens", Method::POST, "/completion", Some(Route::LlamaCpp)),
            ("prompt_tokens", Method::POST, "/infill", Some(Route::LlamaCpp)),
            ("prompt_tokens", Method::POST, "/v1/embeddings", None),
            ("prompt_tokens", Method::GET, "/v1/chat/completions", None),
            ("pages", Method::POST, "/completions", None),
        ] {
            assert_eq!(
                super::super::for_test(&[unit]).0.route(&method, path),
                route,
                "{unit} {method} {path}"
            );
        }
    }
}
