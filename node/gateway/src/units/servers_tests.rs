//! What the responses of model servers cost. Those of llama.cpp are real ones without the fields that do not matter.

use std::sync::Arc;

use bytes::Bytes;
use http::Response;
use hyper::body::Frame;

use super::request::{Asked, Route};
use super::tally::ReportedUnits;
use super::{Units, for_test};

const TWO: &[&str] = &["prompt_tokens", "completion_tokens"];
const FOUR: &[&str] = &["prompt_tokens", "completion_tokens", "cached_tokens", "reasoning_tokens"];
const BOTH_SPELLINGS: &[&str] = &["prompt_tokens", "completion_tokens", "input_tokens", "output_tokens"];
const LLAMA_CPP: (&str, &str) = ("server", "llama.cpp");

const CHAT: &str = r#"{"choices":[{"finish_reason":"length","index":0,"message":{"content":"The"}}],"usage":{"completion_tokens":5,"prompt_tokens":37,"total_tokens":42,"prompt_tokens_details":{"cached_tokens":36}},"timings":{"cache_n":36,"prompt_n":1,"predicted_n":5}}"#;
const CHAT_END: &str = r#"{"choices":[],"usage":{"completion_tokens":5,"prompt_tokens":37,"total_tokens":42,"prompt_tokens_details":{"cached_tokens":36}},"timings":{"cache_n":36,"prompt_n":1,"predicted_n":5}}"#;
const CHAT_PROGRESS: &str = r#"{"choices":[{"finish_reason":null,"index":0,"delta":{"role":"assistant","content":null}}],"timings":{"cache_n":0,"prompt_n":0,"predicted_n":5},"prompt_progress":{"total":37,"cache":0,"processed":0}}"#;
const NATIVE: &str = r#"{"index":0,"content":"a","stop":true,"tokens_predicted":5,"tokens_evaluated":37,"generation_settings":{"n_predict":9},"tokens_cached":41,"timings":{"cache_n":36,"prompt_n":1,"predicted_n":5}}"#;
const NATIVE_TOKEN: &str =
    r#"{"index":0,"content":"a","tokens":[260],"stop":false,"tokens_predicted":1,"tokens_evaluated":37}"#;
const RESPONSE: &str = r#"{"object":"response","output":[{"content":[{"type":"output_text","text":"The"}]}],"usage":{"input_tokens":37,"output_tokens":5,"total_tokens":42,"input_tokens_details":{"cached_tokens":36}}}"#;
const MESSAGE: &str = r#"{"type":"message","stop_reason":"max_tokens","usage":{"cache_read_input_tokens":36,"input_tokens":1,"output_tokens":5}}"#;
const MESSAGE_START: &str = r#"{"type":"message_start","message":{"content":[],"usage":{"cache_read_input_tokens":36,"input_tokens":1,"output_tokens":0}}}"#;
const MESSAGE_TOKEN: &str =
    r#"{"type":"content_block_delta","index":0,"delta":{"type":"text_delta","text":"The"}}"#;
const MESSAGE_END: &str =
    r#"{"type":"message_delta","delta":{"stop_reason":"max_tokens"},"usage":{"output_tokens":5}}"#;
const ZEROS: &str = r#"5,"input_tokens":0,"cache_read_input_tokens":0,"cache_creation_input_tokens":0}"#;
const OLLAMA_TOKEN: &str = r#"{"model":"m","response":"The","done":false}"#;
const OLLAMA_END: &str = r#"{"model":"m","response":"","done":true,"context":[1,2],"prompt_eval_count":37,"prompt_eval_duration":9,"eval_count":5}"#;

fn events(all: &[&str]) -> String {
    all.iter().map(|data| ["data: ", data, "\n\n"].concat()).collect()
}

fn second(choice: &str) -> String {
    choice.replace(r#""index":0"#, r#""index":1"#)
}

fn completed() -> String {
    format!(r#"{{"type":"response.completed","response":{RESPONSE}}}"#)
}

fn chat_token(index: u64, generated: u64) -> String {
    format!(
        r#"{{"choices":[{{"finish_reason":null,"index":{index},"delta":{{"content":"a"}}}}],"timings":{{"cache_n":36,"prompt_n":1,"predicted_n":{generated}}}}}"#
    )
}

fn vllm_token(index: u64, generated: u64) -> String {
    format!(
        r#"{{"choices":[{{"index":{index},"delta":{{"content":"a"}},"finish_reason":null,"stop_reason":null}}],"usage":{{"prompt_tokens":37,"completion_tokens":{generated}}}}}"#
    )
}

#[derive(Clone, Copy, Default)]
struct Case<'a> {
    units: &'a [&'a str],
    /// The body of a request for completions. `None` for another route.
    request: Option<&'a str>,
    header: Option<(&'a str, &'a str)>,
    is_cut: bool,
}

impl Case<'_> {
    fn read(self, units: &Arc<Units>, pieces: &[&[u8]]) -> ReportedUnits {
        let ask = |body: &str| units.ask_for_usage(Route::Completions, body.as_bytes()).unwrap();
        let mut tally = ReportedUnits::new(Arc::clone(units), self.request.map_or_else(Asked::default, ask));
        let is_stream = pieces.concat().starts_with(b"data:");
        let media_type = if is_stream { "text/event-stream" } else { "application/json" };
        let mut head = Response::builder().header("content-type", media_type);
        if let Some((name, value)) = self.header {
            head = head.header(name, value);
        }
        tally.read_head(&head.body(()).unwrap().into_parts().0);
        for piece in pieces {
            tally.read_frame(&Frame::data(Bytes::copy_from_slice(piece)));
        }
        if self.is_cut {
            tally.cut();
        }
        tally
    }

    /// `expected` has the count of each unit, wherever the body is split.
    #[track_caller]
    fn check(self, body: &str, expected: &[u64]) {
        for at in 0..body.len() {
            let (first, rest) = body.as_bytes().split_at(at);
            let counts = self.read(&for_test(self.units).0, &[first, rest]).charged();
            let count_of = |unit: &&str| {
                counts.iter().find(|(name, _)| name.as_str() == *unit).map_or(0, |(_, count)| count)
            };
            assert_eq!(self.units.iter().map(count_of).collect::<Vec<_>>(), expected, "{body} split at {at}");
        }
    }
}

#[test]
fn every_format_reaches_the_declared_units() {
    for (body, cached) in [
        (CHAT.to_owned(), 36),
        (events(&[CHAT_PROGRESS, &chat_token(0, 1), &chat_token(0, 5), CHAT_END, "[DONE]"]), 36),
        (NATIVE.to_owned(), 36),
        (events(&[NATIVE_TOKEN, NATIVE]), 36),
        (RESPONSE.to_owned(), 36),
        (events(&[r#"{"response":{"usage":null}}"#, r#"{"delta":"The"}"#, &completed()]), 36),
        (MESSAGE.to_owned(), 36),
        (events(&[MESSAGE_START, MESSAGE_TOKEN, MESSAGE_END]), 36),
        (events(&[MESSAGE_START, MESSAGE]), 36),
        (events(&[MESSAGE_START, MESSAGE_TOKEN, &MESSAGE_END.replace("5}", ZEROS)]), 36),
        (events(&[&vllm_token(0, 1), &vllm_token(0, 5)]), 0),
        (format!("{OLLAMA_TOKEN}\n{OLLAMA_END}\n"), 0),
        (OLLAMA_END.replace(r#""done":true"#, r#""prompt_eval_cached_count":36"#), 36),
    ] {
        for header in [None, Some(LLAMA_CPP)] {
            let check =
                |units, expected: &[u64]| Case { units, header, ..Case::default() }.check(&body, expected);
            check(TWO, &[37, 5]);
            check(&["input_tokens", "output_tokens", "total_tokens"], &[37, 5, 42]);
            check(FOUR, &[37 - cached, 5, cached, 0]);
            check(&["total_tokens", "cached_tokens"], &[42 - cached, cached]);
        }
    }
}

#[test]
fn no_token_is_charged_twice() {
    let anthropic = r#"{"usage":{"input_tokens":1,"cache_creation_input_tokens":10,"cache_read_input_tokens":100,"output_tokens":9,"output_tokens_details":{"thinking_tokens":7}}}"#;
    let translated = r#"{"usage":{"prompt_tokens":111,"cache_read_input_tokens":100,"prompt_tokens_details":{"cached_tokens":100},"completion_tokens":9,"completion_tokens_details":{"reasoning_tokens":7}}}"#;
    let beside = r#"{"usage":{"prompt_tokens":100,"completion_tokens":60,"total_tokens":160,"cached_tokens":80,"reasoning_tokens":50}}"#;
    let apart = r#"{"usage":{"prompt_tokens":10,"completion_tokens":20,"total_tokens":330,"completion_tokens_details":{"reasoning_tokens":300}}}"#;
    for (units, stated, body, expected) in [
        (TWO, "", anthropic, &[111, 9][..]),
        (TWO, "", translated, &[111, 9]),
        (FOUR, "", beside, &[20, 10, 80, 50]),
        (FOUR, "", &beside.replace(r#","total_tokens":160"#, ""), &[100, 60, 80, 50]),
        (FOUR, "", &beside.replace("cached_tokens", "prompt_cache_hit_tokens"), &[20, 10, 80, 50]),
        (FOUR, "", &beside.replace("cached_tokens", "cache_read_input_tokens"), &[20, 10, 80, 50]),
        (TWO, "", &apart.replace(r#","total_tokens":330"#, ""), &[10, 320]),
        (TWO, "", apart, &[10, 320]),
        (FOUR, "", apart, &[10, 20, 0, 300]),
        (&["total_tokens"], "", apart, &[330]),
        (FOUR, "", anthropic, &[11, 2, 100, 7]),
        (FOUR, "", translated, &[11, 2, 100, 7]),
        (&["input_tokens", "cache_read_input_tokens", "cached_tokens"], "", anthropic, &[11, 100, 0]),
        (BOTH_SPELLINGS, "", CHAT, &[37, 5, 0, 0]),
        (BOTH_SPELLINGS, "", RESPONSE, &[0, 0, 37, 5]),
        (BOTH_SPELLINGS, "", OLLAMA_END, &[0, 0, 37, 5]),
        (BOTH_SPELLINGS, "prompt_tokens=30", OLLAMA_END, &[30, 0, 0, 5]),
        (FOUR, "prompt_tokens=30", CHAT, &[30, 5, 0, 0]),
        (FOUR, "cached_tokens=0", CHAT, &[37, 5, 0, 0]),
        (TWO, "", r#"{"results":[{"index":1}],"usage":{"total_tokens":8}}"#, &[8, 0]),
    ] {
        Case { units, header: Some(("muster-usage", stated)), ..Case::default() }.check(body, expected);
    }
}

#[test]
fn other_functions_are_charged_exactly_what_they_report() {
    let running =
        events(&[r#"{"index":0,"usage":{"prompt_tokens":2}}"#, r#"{"index":1,"usage":{"prompt_tokens":3}}"#]);
    for (body, expected) in [
        (
            r#"{"usage":{"prompt_tokens":9,"cached_tokens":4,"completion_tokens":3,"reasoning_tokens":2}}"#,
            [9, 3, 4, 2],
        ),
        (r#"{"usage":{"prompt_tokens":9,"input_tokens":"many"},"timings":{"total_ms":3}}"#, [9, 0, 0, 0]),
        (&running, [3, 0, 0, 0]),
        (r#"[{"usage":{"prompt_tokens":9}},{"eval_count":9}]"#, [0; 4]),
        (r#"{"text":"\"eval_count\":9,","echo":{"tokens_predicted":9},"input_tokens":9}"#, [0; 4]),
        (r#"{"eval_count":-1,"prompt_eval_count":1000000000001}"#, [0; 4]),
    ] {
        Case { units: FOUR, ..Case::default() }.check(body, &expected);
    }
}

#[test]
fn every_choice_is_charged() {
    let two = Case { units: TWO, request: Some(r#"{"n":2}"#), ..Case::default() };
    let merged = CHAT.replace("}}],", r#"}},{"finish_reason":"length","index":1}],"#);
    for body in [
        events(&[CHAT_END, CHAT_END]),
        events(&[&chat_token(0, 5), CHAT_END, &chat_token(1, 5), CHAT_END]),
        events(&[NATIVE_TOKEN, &second(NATIVE_TOKEN), NATIVE, &second(NATIVE)]),
        format!("[{NATIVE},{}]", second(NATIVE)),
    ] {
        two.check(&body, &[74, 10]);
    }
    for body in [format!("[{RESPONSE},{RESPONSE}]"), events(&[&completed(), &completed()])] {
        Case { request: None, header: Some(LLAMA_CPP), ..two }.check(&body, &[74, 10]);
    }
    let total = r#"{"choices":[],"usage":{"prompt_tokens":37,"completion_tokens":10}}"#;
    two.check(&events(&[&vllm_token(0, 5), &vllm_token(1, 5), total, total]), &[37, 10]);
    let of_first = two.read(&for_test(TWO).0, &[merged.as_bytes()]);
    assert!(of_first.is_of_first_choice && of_first.charged().is_empty(), "it is refused");
    two.check(&merged.replace("timings", "other"), &[37, 5]);

    let many: Vec<_> = (0..3000).map(|index| chat_token(index, 2)).collect();
    let counts = two.read(&for_test(TWO).0, &[many.concat().as_bytes()]).charged();
    assert_eq!(counts.iter().map(|(_, count)| count).collect::<Vec<_>>(), [6000, 111_000]);
}

#[test]
fn a_cancelled_stream_pays_for_what_the_server_has_told() {
    let cancelled = Case { units: TWO, request: Some(r#"{"n":2}"#), is_cut: true, ..Case::default() };
    for (body, expected) in [
        (events(&[CHAT_PROGRESS]), [37, 0]),
        (events(&[CHAT_PROGRESS, &chat_token(0, 1), &chat_token(0, 3)]), [37, 3]),
        (events(&[&chat_token(0, 5), CHAT_END, &chat_token(1, 2)]), [74, 7]),
        (events(&[NATIVE_TOKEN]), [37, 1]),
        (events(&[MESSAGE_START, MESSAGE_TOKEN, MESSAGE_TOKEN]), [37, 2]),
        (events(&[&vllm_token(0, 1), &vllm_token(1, 1), &vllm_token(0, 2)]), [37, 3]),
        (format!("{OLLAMA_TOKEN}\n{OLLAMA_TOKEN}\n"), [0, 2]),
    ] {
        cancelled.check(&body, &expected);
    }
}

#[test]
fn what_is_reported_after_a_cut_is_charged_as_far_as_it_was_delivered() {
    let text = r#"{"choices":[{"delta":{"content":"a"}}]}"#;
    let end = |generated: u64| {
        format!(r#"{{"usage":{{"prompt_tokens":37,"completion_tokens":{generated},"pages":8}}}}"#)
    };
    let pages = r#"{"usage":{"pages":3}}"#;
    for (before, after, expected, was_settled) in [
        (events(&[text; 2]), events(&[text, text, &end(4)]), [37, 2, 39, 8], false),
        (events(&[text; 2]), events(&[text, text, &end(40)]), [37, 20, 57, 8], false),
        (events(&[text; 2]), events(&[&end(40)]), [37, 40, 77, 8], false),
        (events(&[pages, &vllm_token(0, 2)]), events(&[&vllm_token(0, 3), &end(9)]), [37, 2, 39, 3], true),
        (events(&[pages, MESSAGE_START, MESSAGE_TOKEN]), events(&[MESSAGE_TOKEN]), [37, 1, 38, 3], false),
        ("{".to_owned(), end(9)[1..].to_owned(), [37, 9, 46, 8], false),
    ] {
        let names = ["prompt_tokens", "completion_tokens", "total_tokens", "pages"];
        let mut tally =
            Case { is_cut: true, ..Case::default() }.read(&for_test(&names).0, &[before.as_bytes()]);
        assert_eq!(tally.is_settled(), was_settled, "{before}");
        tally.read_frame(&Frame::data(after.clone().into()));
        assert_eq!(
            names.map(|name| tally.charged().get(&name.parse().unwrap())),
            expected,
            "{before} {after}"
        );
    }
}

#[test]
fn only_a_server_that_has_identified_itself_gets_its_own_options() {
    let plain = r#"{"model":"a","stream":true,"stream_options":{"include_usage":true}}"#;
    let llama_cpp = r#"{"model":"a","return_progress":true,"stream":true,"stream_options":{"include_usage":true},"timings_per_token":true}"#;
    let vllm = r#"{"model":"a","stream":true,"stream_options":{"continuous_usage_stats":true,"include_usage":true}}"#;
    for (request, header, body, sent) in [
        (Some(plain), None, RESPONSE, plain),
        (None, Some(LLAMA_CPP), "{}", llama_cpp),
        (Some(plain), None, CHAT, llama_cpp),
        (Some(plain), None, &vllm_token(0, 1), vllm),
        (Some(r#"{"model":"b"}"#), None, &vllm_token(0, 1), plain),
    ] {
        let units = for_test(TWO).0;
        Case { request, header, ..Case::default() }.read(&units, &[body.as_bytes()]);
        assert_eq!(
            units.ask_for_usage(Route::Completions, plain.as_bytes()).unwrap().body.unwrap(),
            sent,
            "{body}"
        );
    }
}

#[test]
fn a_whole_response_without_a_report_is_uncounted() {
    for (body, is_cut, is_uncounted) in [
        (r#"[{"index":0,"embedding":[[0.1]]}]"#, false, true),
        (r#"{"usage":{"prompt_tokens":"3"}}"#, false, true),
        (r#"{"usage":{"prompt_tokens":0}}"#, false, false),
        (OLLAMA_END, false, false),
        ("{}", true, false),
    ] {
        let tally = Case { is_cut, ..Case::default() }.read(&for_test(TWO).0, &[body.as_bytes()]);
        assert_eq!(tally.is_uncounted(), is_uncounted, "{body}");
    }
}

#[test]
fn zeros_that_only_fill_a_report_change_nothing() {
    let end = |counts: &str| MESSAGE_END.replace("5}", &format!("5,{counts}}}"));
    let zeros = vllm_token(0, 0).replace("37", "0");
    for (all, expected) in [
        (&[MESSAGE_START, &end(r#""input_tokens":1,"cache_read_input_tokens":0"#)], [1, 5, 36, 0]),
        (&[MESSAGE_START, &end(r#""input_tokens":37,"cache_read_input_tokens":0"#)], [37, 5, 0, 0]),
        (&[MESSAGE_START, &end(r#""input_tokens":0,"cache_read_input_tokens":37"#)], [0, 5, 37, 0]),
        (&[&vllm_token(0, 5), &vllm_token(0, 0)], [37, 5, 0, 0]),
        (&[&zeros, &zeros], [0, 2, 0, 0]),
    ] {
        Case { units: FOUR, request: Some(r#"{"stream":true}"#), ..Case::default() }
            .check(&events(all), &expected);
    }
}

#[test]
fn a_prompt_is_not_recorded_before_its_price_is_known() {
    let running = events(&[&vllm_token(0, 1)]);
    let all = running.clone() + &events(&[CHAT_END]);
    for (units, body, prompt) in [(TWO, &running, Some(37)), (FOUR, &running, None), (FOUR, &all, Some(1))] {
        let tally = Case { is_cut: true, ..Case::default() }.read(&for_test(units).0, &[body.as_bytes()]);
        let recorded =
            tally.so_far().iter().find(|(name, _)| name.as_str() == "prompt_tokens").map(|(_, count)| count);
        assert_eq!(recorded, prompt, "{units:?} {body}");
        assert_eq!(tally.is_settled(), prompt.is_some());
    }
}
