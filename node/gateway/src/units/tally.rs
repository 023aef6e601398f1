//! Collects the reports of one response.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use http::HeaderMap;
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH, CONTENT_TYPE, SERVER};
use http::response::Parts;
use hyper::body::Frame;
use muster_api::headers::USAGE;
use muster_core::ids::UnitName;
use muster_core::ledger::{StoredResponse, UNIT_COUNT_MAX, UnitCounts};
use muster_core::quota::estimate::{is_generated_tokens, is_tokens};

use super::Units;
use super::request::{Asked, Server};
use super::scanner::{Scanner, Value};
use super::tokens::{Delivery, TokenReports, count_at, is_of_first_choice, whole_number};

pub(super) type Counts = BTreeMap<UnitName, u64>;

/// The units that a function has reported in one response so far.
pub(crate) struct ReportedUnits {
    units: Arc<Units>,
    /// Finds the reports in the body. `None` before the response's head, and for a body that cannot have a report.
    scanner: Option<Scanner>,
    /// The counts in headers and trailers. These take precedence, because a body may repeat what the caller has sent.
    stated: Counts,
    /// The counts that the body has under declared names. Streams report running totals, so the last count of each name holds.
    found: Counts,
    tokens: TokenReports,
    is_header_bad: bool,
    is_body_bad: bool,
    /// The events with text so far, and until the last report of generated tokens.
    events: u64,
    reported_events: u64,
    /// How often generated tokens were reported.
    reports: u64,
    asked: Asked,
    is_success: bool,
    is_streamed: bool,
    /// Whether several choices were asked for, and the report is only that of the first. Nothing is charged then.
    pub(crate) is_of_first_choice: bool,
    cut: Option<Cut>,
    /// What the caller had got before the last frame was read. `None` until it has got a part of the body.
    passed: Option<Cut>,
    is_withheld: bool,
    /// Whether there was a report when the head was passed on.
    has_early_report: bool,
}

/// When a function learns that its caller has left.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Cancelling {
    /// Not before the rest of its response could change nothing.
    #[default]
    Never,
    AfterPrompt,
    AtOnce,
}

/// What the caller had got when the response stopped reaching it.
#[derive(Clone)]
struct Cut {
    found: Counts,
    generated: u64,
    reports: u64,
    events: u64,
    unreported_events: u64,
}

impl ReportedUnits {
    pub(crate) fn new(units: Arc<Units>, asked: Asked) -> Self {
        ReportedUnits {
            units,
            scanner: None,
            stated: Counts::new(),
            found: Counts::new(),
            is_header_bad: false,
            is_body_bad: false,
            events: 0,
            reported_events: 0,
            reports: 0,
            tokens: TokenReports::new(asked.choices_per_prompt),
            asked,
            is_success: false,
            is_streamed: false,
            is_of_first_choice: false,
            cut: None,
            passed: None,
            is_withheld: false,
            has_early_report: true,
        }
    }

    pub(crate) fn read_head(&mut self, head: &Parts) {
        self.read_fields(&head.headers);
        self.is_success = head.status.is_success();
        self.is_streamed = is_streamed(&head.headers);
        if head.headers.get(SERVER).is_some_and(|server| server == "llama.cpp") {
            self.units.is_llama_cpp.store(true, Relaxed);
        }
        let is_stream = is_event_stream(&head.headers);
        if is_stream || self.units.is_stdio || media_type(&head.headers).contains("json") {
            self.scanner = (!is_compressed(&head.headers)).then(|| Scanner::new(is_stream));
        }
    }

    pub(crate) fn read_frame(&mut self, frame: &Frame<Bytes>) {
        if let Some(trailers) = frame.trailers_ref() {
            self.read_fields(trailers);
        }
        if let Some(data) = frame.data_ref()
            && let Some(mut scanner) = self.scanner.take()
        {
            scanner.feed(data, |value| self.read_value(value));
            self.scanner = Some(scanner);
        }
    }

    /// The rest of the response does not reach the caller.
    pub(crate) fn cut(&mut self) {
        if self.cut.is_none() {
            self.cut = Some(self.present_cut());
        }
    }

    fn present_cut(&self) -> Cut {
        Cut {
            found: self.found.clone(),
            generated: self.tokens.generated().unwrap_or(0),
            reports: self.reports,
            events: self.events,
            unreported_events: self.events - self.reported_events,
        }
    }

    pub(crate) fn pass_head(&mut self, is_early: bool) {
        self.has_early_report = is_early || self.has_report();
    }

    /// The caller gets all of the body that was read so far.
    pub(crate) fn pass_body(&mut self) {
        self.passed = Some(self.present_cut());
    }

    /// The caller gets nothing beyond the last [`pass_body`](Self::pass_body).
    pub(crate) fn withhold(&mut self) {
        self.is_withheld = true;
        self.cut = self.cut.take().or_else(|| self.passed.clone());
    }

    pub(crate) fn is_withheld(&self) -> bool {
        self.is_withheld
    }

    pub(crate) fn charged_if_withheld(&mut self) -> UnitCounts {
        let cut = self.cut.clone();
        let was_withheld = self.is_withheld;
        self.withhold();
        let charged = self.charged();
        self.cut = cut;
        self.is_withheld = was_withheld;
        charged
    }

    /// Whether its first report came when the response could no longer be withheld as a whole.
    pub(crate) fn is_reported_late(&self) -> bool {
        !self.has_early_report && self.has_report()
    }

    pub(crate) fn has_report(&self) -> bool {
        !self.counts(Delivery::default()).is_empty()
    }

    /// The events with text so far, if its function counts tokens.
    pub(crate) fn token_events(&self) -> u64 {
        if self.units.names.iter().any(is_tokens) { self.events } else { 0 }
    }

    /// Whether its body can have a report.
    pub(crate) fn reads_body(&self) -> bool {
        self.scanner.is_some()
    }

    /// Whether a malformed report has left nothing to charge.
    pub(crate) fn is_malformed(&self) -> bool {
        (self.is_header_bad || self.is_body_bad) && !self.has_report()
    }

    /// Whether the response has succeeded and was read to its end without a report of any declared unit.
    pub(crate) fn is_uncounted(&self) -> bool {
        let is_charged_later = self.asked.identity.is_openai_response();
        self.is_success
            && self.cut.is_none()
            && !self.is_of_first_choice
            && !is_charged_later
            && !self.has_report()
    }

    /// Whether nothing that follows the cut is needed to charge for what came before it.
    pub(crate) fn is_settled(&self) -> bool {
        let counts = self.counts(Delivery::default());
        let cancels = self.asked.cancelling != Cancelling::Never;
        let has_reported_all = self.cut.as_ref().is_some_and(|cut| cut.unreported_events == 0);
        let is_known = |name: &UnitName| match name.as_str() {
            _ if self.stated.contains_key(name) => true,
            _ if !is_tokens(name) => cancels || self.is_streamed && counts.contains_key(name),
            _ if is_generated_tokens(name) => {
                cancels || self.is_streamed && has_reported_all && self.reports > 0
            }
            "cached_tokens" => !self.is_prompt_open(),
            part if part.contains("cache") => true,
            _ => self.is_streamed && (self.tokens.has_prompt() || counts.contains_key(name)),
        };
        self.asked.cancelling == Cancelling::AtOnce || self.units.names.iter().all(is_known)
    }

    /// The units that are charged if the response ends now.
    pub(crate) fn charged(&self) -> UnitCounts {
        let is_generation = self.asked.is_completion && self.is_streamed && self.is_success;
        self.delivered(is_generation && self.reports == 0, self.is_withheld)
    }

    /// The units that are charged if the host fails now.
    pub(crate) fn so_far(&self) -> UnitCounts {
        if self.asked.identity.is_read() { UnitCounts::default() } else { self.delivered(true, true) }
    }

    /// Whether the price of the prompt is still unknown. vLLM says only at the end how much of it was cached.
    fn is_prompt_open(&self) -> bool {
        let name = "cached_tokens";
        let is_counted =
            self.tokens.has_cached() || self.found.contains_key(name) || self.stated.contains_key(name);
        self.is_streamed && self.units.names.contains(name) && !is_counted
    }

    pub(crate) fn stored(&self) -> Option<StoredResponse> {
        // Whoever states a count for each read means it.
        if !self.stated.is_empty() {
            return None;
        }
        self.asked.identity.stored(!self.charged().is_empty(), self.cut.is_none())
    }

    /// `counts_events`: an event with text that no report covers is one token, which is the least that it can have.
    /// `is_unfinished`: the last report is not among those that were read.
    fn delivered(&self, counts_events: bool, is_unfinished: bool) -> UnitCounts {
        if self.is_withheld && self.passed.is_none() {
            return UnitCounts::default();
        }
        let mut delivery =
            Delivery { omits_prompt: is_unfinished && self.is_prompt_open(), ..Delivery::default() };
        match &self.cut {
            None if counts_events => delivery.unreported = self.events - self.reported_events,
            Some(cut) if cut.reports == self.reports => delivery.unreported = cut.unreported_events,
            Some(cut) if self.is_streamed => delivery.undelivered = self.generated_after(cut),
            None | Some(_) => {}
        }
        let mut counts = self.counts(delivery);
        let running = self.cut.iter().filter(|_| self.is_streamed).flat_map(|cut| &cut.found);
        for (name, before) in running.filter(|(name, _)| !is_tokens(name)) {
            counts.entry(name.clone()).and_modify(|count| *count = (*count).min(*before));
        }
        counts.iter().map(|(name, count)| (name, *count)).collect()
    }

    /// The tokens that were reported after a cut are divided among the events that they cover.
    fn generated_after(&self, cut: &Cut) -> u64 {
        let later = self.tokens.generated().unwrap_or(0).saturating_sub(cut.generated);
        let events_after = self.reported_events - cut.events;
        match cut.unreported_events + events_after {
            // A single report for text in an unknown format cannot be divided.
            0 if self.reports == 1 => 0,
            0 => later,
            events => (u128::from(later) * u128::from(events_after))
                .div_ceil(events.into())
                .try_into()
                .unwrap_or(later),
        }
    }

    fn counts(&self, delivery: Delivery) -> Counts {
        let mut counts = Counts::new();
        if self.is_header_bad || self.is_of_first_choice {
            return counts;
        }
        if !self.is_body_bad {
            counts.clone_from(&self.found);
            self.tokens.charge(
                &self.units.names,
                &self.stated,
                &mut counts,
                delivery,
                self.asked.is_completion,
            );
        }
        counts.extend(self.stated.clone());
        counts
    }

    fn read_fields(&mut self, fields: &HeaderMap) {
        let lines: Vec<_> =
            fields.get_all(USAGE).iter().map(|line| String::from_utf8_lossy(line.as_bytes())).collect();
        match self.parse_fields(&lines.join(",")) {
            Ok(mut counts) => self.stated.append(&mut counts),
            Err(problem) => {
                self.is_header_bad = true;
                self.units.complain(&format!("Muster-Usage: {problem}; nothing was counted"));
            }
        }
    }

    fn parse_fields(&self, list: &str) -> Result<Counts, String> {
        let mut counts = Counts::new();
        let mut undeclared = None;
        for item in list.split(',').map(str::trim).filter(|item| !item.is_empty()) {
            let (name, digits) =
                item.split_once('=').ok_or_else(|| format!("{} is not NAME=COUNT", quoted(item)))?;
            let name = name.trim();
            let digits = digits.trim();
            let digits = digits.strip_suffix(".0").unwrap_or(digits);
            let parsed = if digits.starts_with('+') { None } else { digits.parse().ok() };
            let count = checked(name, parsed)?;
            match self.units.names.get(name) {
                Some(known) if counts.insert(known.clone(), count).is_some() => {
                    return Err(format!("{} is there twice", quoted(name)));
                }
                Some(_) => {}
                None => undeclared = Some(name),
            }
        }
        if let Some(name) = undeclared {
            self.units
                .complain(&format!("Muster-Usage: {} is not in `units`, and was not counted", quoted(name)));
        }
        Ok(counts)
    }

    fn read_value(&mut self, value: Value) {
        self.events += u64::from(value.has_text);
        if !self.is_body_bad
            && let Err(problem) = self.read_report(value)
        {
            self.is_body_bad = true;
            self.units.complain(&format!("`usage`: {problem}; nothing in the body was counted"));
        }
    }

    fn read_report(&mut self, value: Value) -> Result<(), String> {
        let mut report = serde_json::Value::Object(value.fields);
        let has_timings = count_at(&report, "timings.predicted_n").is_some();
        if (has_timings || value.is_from_vllm)
            && let Some(model) = self.asked.model.take()
        {
            self.units.note_server(model, if has_timings { Server::LlamaCpp } else { Server::Vllm });
        }
        let is_llama_cpp = self.units.is_llama_cpp.load(Relaxed);
        let has_own_format = has_timings || count_at(&report, "tokens_evaluated").is_some();
        // Only llama.cpp reports in an array. That of another function may list earlier responses.
        if value.is_element && !has_own_format && !is_llama_cpp {
            return Ok(());
        }
        self.asked.identity.read(&report);
        if let Some(usage) = value.usage {
            report["usage"] = serde_json::from_slice(&usage)
                .map_err(|_| "it is not a JSON object of at most 16 KiB".to_owned())?;
            self.tokens.remove_fillers(&mut report, self.events > 0);
            let counts = self.parse_object(&report["usage"])?;
            self.found.extend(counts);
        }
        // Anthropic's format, which has no total, has no choices either.
        let is_of_one_choice =
            has_own_format || is_llama_cpp && count_at(&report, "usage.total_tokens").is_some();
        self.is_of_first_choice |= self.asked.has_several_choices
            && self.stated.is_empty()
            && is_of_first_choice(&report, value.choices);
        if self.tokens.read(&report, is_of_one_choice) {
            self.reported_events = self.events;
            self.reports += 1;
        }
        Ok(())
    }

    /// Reads the declared units from a `usage` object. Other keys are no error: servers add some, such as `total_tokens`.
    fn parse_object(&self, object: &serde_json::Value) -> Result<Counts, String> {
        let reported = self.units.names.iter().filter(|name| !object[name.as_str()].is_null());
        reported
            .map(|name| Ok((name.clone(), checked(name.as_str(), whole_number(&object[name.as_str()]))?)))
            .collect()
    }
}

/// A body with a length, or of plain JSON, is already generated.
pub(crate) fn is_streamed(headers: &HeaderMap) -> bool {
    is_event_stream(headers)
        || !headers.contains_key(CONTENT_LENGTH) && media_type(headers) != "application/json"
}

pub(crate) fn is_compressed(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_ENCODING).is_some_and(|coding| coding != "identity")
}

pub(crate) fn is_event_stream(headers: &HeaderMap) -> bool {
    media_type(headers) == "text/event-stream"
}

/// The `Content-Type` in lower case, without parameters.
pub(crate) fn media_type(headers: &HeaderMap) -> String {
    let value = headers.get(CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    value.split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}

fn checked(name: &str, count: Option<u64>) -> Result<u64, String> {
    let problem = || format!("the count of {} is not an integer from 0 to {UNIT_COUNT_MAX}", quoted(name));
    count.filter(|count| *count <= UNIT_COUNT_MAX).ok_or_else(problem)
}

fn quoted(text: &str) -> String {
    format!("`{:.60}`", text.escape_debug().to_string())
}

#[cfg(test)]
mod tests {
    use http::Response;

    use super::*;

    const JSON: (&str, &str) = ("content-type", "application/json; charset=utf-8");
    const EVENTS: (&str, &str) = ("content-type", "text/event-stream");
    const TEXT: &str = "data: {\"choices\":[{\"delta\":{\"content\":\"a\"}}]}\n\n";

    /// The counts, and the number of complaints.
    fn tally(headers: &[(&str, &str)], body: &str, is_cut: bool) -> (String, usize) {
        let (units, complaints) = super::super::for_test(&["completion_tokens", "pages"]);
        let head = headers.iter().fold(Response::builder(), |head, (name, value)| head.header(*name, *value));
        let mut tally = ReportedUnits::new(units, Asked::default());
        tally.read_head(&head.body(()).unwrap().into_parts().0);
        tally.read_frame(&Frame::data(Bytes::copy_from_slice(body.as_bytes())));
        if is_cut {
            tally.cut();
        }
        let counts = tally.charged();
        (
            counts.iter().map(|(name, count)| format!("{name}={count}")).collect::<Vec<_>>().join(" "),
            complaints.len(),
        )
    }

    #[test]
    fn a_bad_header_costs_nothing_and_is_reported() {
        for (header, counts, complaints) in [
            ("pages=2, completion_tokens = 40,", "completion_tokens=40 pages=2", 0),
            ("pages=0", "", 0),
            ("pages=3600.0", "pages=3600", 0),
            ("pages=1000000000000", "pages=1000000000000", 0),
            ("pages=2, words=3", "pages=2", 1),
            ("pages=1000000000001", "", 1),
            ("pages=99999999999999999999999", "", 1),
            ("pages=2, completion_tokens=-1", "", 1),
            ("pages=1.5", "", 1),
            ("pages=+1", "", 1),
            ("pages=", "", 1),
            ("pages", "", 1),
            ("pages=1, pages=2", "", 1),
        ] {
            assert_eq!(tally(&[(USAGE, header)], "", false), (counts.to_owned(), complaints), "{header}");
        }
    }

    #[test]
    fn a_body_counts_unless_a_header_says_otherwise() {
        let good = r#"{"usage":{"pages":3,"completion_tokens":7,"total_tokens":9}}"#;
        for (headers, body, counts, complaints) in [
            (&[JSON][..], good, "completion_tokens=7 pages=3", 0),
            (&[JSON, (USAGE, "pages=5")], good, "completion_tokens=7 pages=5", 0),
            (&[JSON, (USAGE, "pages=five")], good, "", 1),
            (&[("content-type", "text/html")], good, "", 0),
            (&[JSON, ("content-encoding", "gzip")], good, "", 0),
            (&[JSON], r#"{"usage":{"pages":3,"completion_tokens":null}}"#, "pages=3", 0),
            (&[JSON], r#"{"usage":{"pages":3,"completion_tokens":"7"}}"#, "", 1),
            (&[JSON, (USAGE, "pages=5")], r#"{"usage":{"pages":-1}}"#, "pages=5", 1),
            (
                &[JSON],
                r#"{"usage":{"pages":3600.0,"completion_tokens":1e2}}"#,
                "completion_tokens=100 pages=3600",
                0,
            ),
            (&[JSON], r#"{"usage":{"pages":0.5}}"#, "", 1),
            (&[JSON], "{}", "", 0),
        ] {
            assert_eq!(tally(headers, body, false), (counts.to_owned(), complaints), "{headers:?} {body}");
        }
    }

    #[test]
    fn text_counts_as_one_unit_and_only_until_the_stream_is_cut() {
        for (is_completion, name) in [(true, "completion_tokens"), (false, "output_tokens")] {
            let units = super::super::for_test(&["completion_tokens", "output_tokens"]).0;
            let mut tally = ReportedUnits::new(units, Asked { is_completion, ..Asked::default() });
            tally.read_head(&Response::builder().header(EVENTS.0, EVENTS.1).body(()).unwrap().into_parts().0);
            for is_cut in [false, false, true] {
                if is_cut {
                    tally.cut();
                }
                tally.read_frame(&Frame::data(TEXT.into()));
            }
            assert_eq!(
                tally.charged().iter().map(|(name, count)| (name.as_str(), count)).collect::<Vec<_>>(),
                [(name, 2)]
            );
        }
    }

    #[test]
    fn a_stream_that_is_cut_costs_a_token_for_each_unreported_event() {
        let report = |count: u32| format!("data: {{\"usage\":{{\"completion_tokens\":{count}}}}}\n\n");
        for (body, is_cut, counts) in [
            (TEXT.repeat(3), true, "completion_tokens=3"),
            (TEXT.repeat(3), false, ""),
            (TEXT.repeat(3) + &report(5), true, "completion_tokens=5"),
            (report(4) + TEXT + &report(6) + TEXT, true, "completion_tokens=7"),
            (report(4) + TEXT + &report(6) + TEXT, false, "completion_tokens=6"),
        ] {
            assert_eq!(tally(&[EVENTS], &body, is_cut).0, counts, "{body} {is_cut}");
        }
    }
}
