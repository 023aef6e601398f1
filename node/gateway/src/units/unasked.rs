//! Removes the events that only the gateway has asked for from a stream. Callers expect each event to have a choice, and fail at
//! `choices[0]`. OpenAI's client would also join the roles in llama.cpp's progress events.

use bytes::{Bytes, BytesMut};
use serde::Deserialize;
use serde::de::IgnoredAny;

/// A longer line cannot be one of those events, so it is passed on before its end.
const LINE_MAX_BYTES: usize = 32 * 1024;

/// The events that the caller must not get.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Unasked {
    /// Those with only `usage`.
    pub(super) usage: bool,
    /// Those with llama.cpp's `prompt_progress`.
    pub(super) progress: bool,
}

pub(crate) struct UsageFilter {
    unasked: Unasked,
    /// The line that has not ended yet.
    held: BytesMut,
    /// Whether a part of that line has been passed on.
    is_passing: bool,
}

impl UsageFilter {
    /// Takes the next bytes of the stream, and returns those that can be sent to the caller now.
    pub(crate) fn pass(&mut self, bytes: &[u8]) -> Bytes {
        let mut passed = BytesMut::new();
        for part in bytes.split_inclusive(|byte| matches!(byte, b'\n' | b'\r')) {
            self.held.extend_from_slice(part);
            let has_ended = matches!(part.last(), Some(b'\n' | b'\r'));
            if has_ended && !self.is_passing && self.unasked.includes(&self.held) {
                self.held.clear();
            } else if has_ended || self.is_passing || self.held.len() > LINE_MAX_BYTES {
                passed.unsplit(self.held.split());
                self.is_passing = !has_ended;
            }
        }
        passed.freeze()
    }

    /// Returns the bytes that are still held back when the body ends.
    pub(crate) fn rest(&mut self) -> Bytes {
        self.held.split().freeze()
    }
}

impl Unasked {
    /// `None` if the caller gets every event.
    pub(crate) fn filter(self) -> Option<UsageFilter> {
        (self.usage || self.progress).then(|| UsageFilter {
            unasked: self,
            held: BytesMut::new(),
            is_passing: false,
        })
    }

    fn includes(self, line: &[u8]) -> bool {
        #[derive(Deserialize)]
        struct Chunk {
            choices: Option<Vec<IgnoredAny>>,
            usage: Option<IgnoredAny>,
            prompt_progress: Option<IgnoredAny>,
        }
        let chunk = line.strip_prefix(b"data:").and_then(|data| serde_json::from_slice::<Chunk>(data).ok());
        let Some(chunk) = chunk else { return false };
        let is_only_usage = chunk.usage.is_some() && chunk.choices.is_none_or(|choices| choices.is_empty());
        self.usage && is_only_usage || self.progress && chunk.prompt_progress.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn everything_else_passes_wherever_it_is_split() {
        let long = format!("data: {}\n\n", "x".repeat(2 * LINE_MAX_BYTES));
        let kept =
            "data: {\"choices\":[{}],\"usage\":{\"a\":1}}\n\ndata: {\"choices\":[],\"usage\":null}\n\n";
        let stream =
            format!("{long}{kept}data: {{\"choices\": [], \"usage\": {{\"a\": 2}}}}\n\ndata: [DONE]");
        for size in [1, 7, 1000, stream.len()] {
            let mut filter = Unasked { usage: true, progress: false }.filter().unwrap();
            let mut passed: Vec<_> =
                stream.as_bytes().chunks(size).flat_map(|piece| filter.pass(piece)).collect();
            passed.extend(filter.rest());
            assert!(passed == format!("{long}{kept}\ndata: [DONE]").as_bytes(), "in pieces of {size}");
        }
    }
}
