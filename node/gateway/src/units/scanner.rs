//! Finds the reports in a body as it passes, in constant memory.
//!
//! A caller chooses how large a response is, so buffering it up to a limit would make large ones free. This only follows
//! strings and brackets, and leaves the fields that it finds to a real parser.

/// The longest value of a field that is read.
const FIELD_MAX_BYTES: usize = 16 * 1024;
/// The fields at the top level that belong to a report. Those after the first two are llama.cpp's and Ollama's.
const FIELDS: [&str; 9] = [
    "usage",
    "index",
    "timings",
    "prompt_progress",
    "tokens_evaluated",
    "tokens_predicted",
    "prompt_eval_count",
    "prompt_eval_cached_count",
    "eval_count",
];
/// The fields that identify a response, at the top level or in a wrapper.
const IDENTITY: [&str; 3] = ["id", "object", "background"];
/// The depth of the fields of a choice: `{"choices": [{`.
const CHOICE_DEPTH: u64 = 3;
/// Only this much of a string is kept, which is enough to recognize each [`Key`].
const WORD_MAX_BYTES: usize = 28;
const DATA: &[u8] = b"data:";

/// One JSON value at the top level: a whole body, a line of it, the data of an event, or an element if that is an array.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Value {
    /// The text of its last `usage` object. Cut off if that is too long.
    pub(super) usage: Option<Vec<u8>>,
    /// Its other [`FIELDS`], its [`IDENTITY`], and the `index` of a choice.
    pub(super) fields: serde_json::Map<String, serde_json::Value>,
    /// How many choices it has.
    pub(super) choices: u64,
    /// Whether it has generated text.
    pub(super) has_text: bool,
    /// Whether it has a field that vLLM adds to OpenAI's format.
    pub(super) is_from_vllm: bool,
    pub(super) is_element: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Key {
    /// The events of OpenAI's Responses API and of Anthropic's API have `usage` in such an object.
    Wrapper,
    /// A wrapper if it is an object, and Ollama's text if it is a string.
    Response,
    Text,
    #[default]
    Other,
}

/// A field whose value is being read.
#[derive(Debug)]
struct Field {
    name: &'static str,
    depth: u64,
    text: Vec<u8>,
}

/// The position in a line of an event stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Line {
    /// This many bytes of [`DATA`] have been read.
    Name(usize),
    Data,
    Other,
}

#[derive(Debug)]
pub(super) struct Scanner {
    /// `None` unless the body is an event stream.
    line: Option<Line>,
    follows_return: bool,
    json: Json,
}

#[derive(Debug, Default)]
struct Json {
    depth: u64,
    is_in_string: bool,
    is_escaped: bool,
    /// The beginning of the last string.
    word: Vec<u8>,
    /// The key whose value comes next.
    key: Key,
    is_in_wrapper: bool,
    /// Whether an array at the top level is open. `depth` does not include it.
    is_in_array: bool,
    field: Option<Field>,
    value: Value,
}

impl Scanner {
    pub(super) fn new(is_event_stream: bool) -> Self {
        Scanner {
            line: is_event_stream.then_some(Line::Name(0)),
            follows_return: false,
            json: Json::default(),
        }
    }

    pub(super) fn feed(&mut self, bytes: &[u8], mut found: impl FnMut(Value)) {
        for &byte in bytes {
            if self.is_data(byte)
                && let Some(value) = self.json.next(byte)
            {
                found(value);
            }
        }
    }

    fn is_data(&mut self, byte: u8) -> bool {
        let Some(line) = self.line else { return true };
        let follows_return = std::mem::replace(&mut self.follows_return, byte == b'\r');
        self.line = Some(match (line, byte) {
            (_, b'\n') if follows_return => line,
            (Line::Name(0), b'\r' | b'\n') => {
                // An empty line ends the event. Its data may not have been JSON, so the next event starts afresh.
                self.json = Json::default();
                line
            }
            (_, b'\r' | b'\n') => Line::Name(0),
            (Line::Name(read), _) if DATA[read] != byte => Line::Other,
            (Line::Name(read), _) if read + 1 < DATA.len() => Line::Name(read + 1),
            (Line::Name(_), _) => Line::Data,
            (Line::Data | Line::Other, _) => line,
        });
        line == Line::Data
    }
}

impl Json {
    fn next(&mut self, byte: u8) -> Option<Value> {
        if !self.is_in_string && matches!(byte, b',' | b'}' | b']') {
            self.end_field();
        }
        if let Some(field) = &mut self.field
            && field.text.len() < FIELD_MAX_BYTES
        {
            field.text.push(byte);
        }
        if self.is_in_string {
            self.in_string(byte);
            return None;
        }
        match byte {
            b'"' => {
                self.is_in_string = true;
                self.word.clear();
            }
            b':' => self.begin_field(),
            b',' => self.key = Key::Other,
            b'[' if self.depth == 0 && !self.is_in_array => self.is_in_array = true,
            b'{' | b'[' => self.open(byte),
            b'}' | b']' if self.depth > 0 => {
                self.depth -= 1;
                self.key = Key::Other;
                self.value.is_element = self.is_in_array;
                return (self.depth == 0).then(|| std::mem::take(&mut self.value));
            }
            b'}' | b']' => self.is_in_array = false,
            _ => {}
        }
        None
    }

    fn begin_field(&mut self) {
        self.key = Key::of(&self.word);
        let place = (self.depth, &self.word[..]);
        self.value.choices += u64::from(matches!(place, (CHOICE_DEPTH, b"finish_reason")));
        self.value.is_from_vllm |= matches!(place, (CHOICE_DEPTH, b"stop_reason") | (1, b"prompt_token_ids"));
        let name = match place {
            (CHOICE_DEPTH, b"index") => Some("index"),
            (2, b"usage") if self.is_in_wrapper => Some("usage"),
            (2, word) if self.is_in_wrapper => IDENTITY.into_iter().find(|name| name.as_bytes() == word),
            (1, word) => FIELDS.into_iter().chain(IDENTITY).find(|name| name.as_bytes() == word),
            _ => None,
        };
        if self.field.is_none() {
            self.field = name.map(|name| Field { name, depth: self.depth, text: Vec::new() });
        }
    }

    fn end_field(&mut self) {
        let Some(Field { name, text, .. }) = self.field.take_if(|field| field.depth == self.depth) else {
            return;
        };
        if name == "usage" {
            if text.trim_ascii().starts_with(b"{") {
                self.value.usage = Some(text.trim_ascii().to_vec());
            }
        } else if let Ok(value) = serde_json::from_slice(&text) {
            self.value.fields.insert(name.to_owned(), value);
        }
    }

    fn in_string(&mut self, byte: u8) {
        if byte == b'"' && !self.is_escaped {
            self.is_in_string = false;
            self.value.has_text |= matches!(self.key, Key::Text | Key::Response) && !self.word.is_empty();
        } else if self.word.len() < WORD_MAX_BYTES {
            self.word.push(byte);
        }
        self.is_escaped = byte == b'\\' && !self.is_escaped;
    }

    fn open(&mut self, bracket: u8) {
        let key = std::mem::take(&mut self.key);
        if self.depth == 1 {
            self.is_in_wrapper = bracket == b'{' && matches!(key, Key::Wrapper | Key::Response);
        }
        self.depth += 1;
    }
}

impl Key {
    fn of(word: &[u8]) -> Key {
        match word {
            b"message" => Key::Wrapper,
            b"response" => Key::Response,
            b"content" | b"text" | b"delta" | b"arguments" | b"partial_json" | b"reasoning"
            | b"reasoning_content" | b"thinking" => Key::Text,
            _ => Key::Other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The result must not depend on where the body is split.
    fn scan(is_event_stream: bool, body: &str) -> Vec<(String, bool)> {
        let in_pieces = |size| {
            let mut scanner = Scanner::new(is_event_stream);
            let mut all = Vec::new();
            for piece in body.as_bytes().chunks(size) {
                scanner.feed(piece, |Value { usage, has_text, .. }| {
                    all.push((String::from_utf8(usage.unwrap_or_default()).unwrap(), has_text));
                });
            }
            all
        };
        let whole = in_pieces(body.len());
        (1..8).for_each(|size| assert_eq!(in_pieces(size), whole, "{body} in pieces of {size}"));
        whole
    }

    #[test]
    fn only_the_usage_of_the_response_itself_is_found() {
        for (body, usage) in [
            (r#"{"usage": {"a": 1, "details": {"b": [2]}}, "c": 3}"#, r#"{"a": 1, "details": {"b": [2]}}"#),
            (r#"{"type":"response.completed","response":{"output":[],"usage":{"a":1}}}"#, r#"{"a":1}"#),
            (r#"{"id":"\\","x":"\"usage\":{\"a\":9}}","usage":{"a":"}"}}"#, r#"{"a":"}"}"#),
            (r#"{"choices":[{"message":{"usage":{"a":9}}}]}"#, ""),
            (r#"{"message":{},"echo":{"usage":{"a":9}}}"#, ""),
            (r#"{"usage":null,"other":{"a":9}}"#, ""),
            (r#"{"usage":[{"a":9}]}"#, ""),
        ] {
            assert_eq!(scan(false, body), [(usage.to_owned(), false)], "{body}");
        }
    }

    #[test]
    fn each_event_is_read_on_its_own() {
        let stream = ": a comment with \" and {\nevent: delta\n\
                      data: {\"choices\":[{\"delta\":{\"role\":\"assistant\",\"content\":\"\"}}]}\n\n\
                      data: no JSON \" {\n\n\
                      data:{\"choices\":[{\"delta\":{\"content\":\"Hi\"}}],\"usage\":null}\n\n\
                      data: {\"choices\":[],\ndata: \"usage\":{\"a\":1}}\n\n";
        let expected = [(String::new(), false), (String::new(), true), (r#"{"a":1}"#.to_owned(), false)];
        for end in ["\n", "\r\n", "\r"] {
            assert_eq!(scan(true, &stream.replace('\n', end)), expected, "{end:?}");
        }
    }

    #[test]
    fn the_size_of_a_body_does_not_hide_its_usage() {
        let body = format!(r#"{{"data":[{}0],"usage":{{"a":1}}}}"#, "0.123456,".repeat(20_000));
        assert_eq!(scan(false, &body), [(r#"{"a":1}"#.to_owned(), false)]);
        let long = format!(r#"{{"usage":{{"a":"{}"}}}}"#, "x".repeat(2 * FIELD_MAX_BYTES));
        assert_eq!(scan(false, &long)[0].0.len(), FIELD_MAX_BYTES);
    }
}
