//! What diffs and messages leave out of a spec, because many people can read the logs of CI.

use muster_api::{FunctionSpec, Printing};
use muster_outbound::redact::{HIDDEN, tokens};
use serde_json::Value;

/// Whether a path such as `schedules[0].body.token` leads to or through a field whose value may be a secret.
pub fn is_private(path: &str) -> bool {
    path.starts_with("environments.") || FunctionSpec::printing(path) == Printing::Hidden
}

/// A line with an unknown key, which may be a private one that is misspelled or in the wrong table.
pub fn unknown_line(line: String) -> String {
    match line.split_once('=') {
        Some((key, given)) if key.contains('.') || given.contains(['"', '\'']) => format!("{key}= {HIDDEN}"),
        _ => line,
    }
}

/// The value at `path` as it may be printed. A command keeps its executable.
pub fn value(path: &str, given: &Value) -> Value {
    match given {
        Value::Array(words) if path == "command" => {
            words.iter().take(1).cloned().chain(words.get(1).map(|_| HIDDEN.into())).collect()
        }
        _ if is_private(path) => HIDDEN.into(),
        Value::String(text) => tokens(text).into(),
        Value::Array(items) => items.iter().map(|item| value(path, item)).collect(),
        _ => given.clone(),
    }
}

/// The line of a TOML file that sets `path`, as it may be printed.
pub fn line(path: &str, line: &str) -> String {
    let Some((key, given)) = line.split_once('=') else { return line.to_owned() };
    // An inline table may hold a private field beside the one in question, and a list may be a misspelled `command`.
    let is_nested = given.trim_start().starts_with(['{', '[']) || key.contains('{');
    let has_login = path == "image" && given.replace("@sha256:", "").contains('@');
    // A wrong entry of `secret_env` is probably the value instead of the secret's name.
    if is_private(path) || path.contains("secret_env") || is_nested || has_login {
        format!("{key}= {HIDDEN}")
    } else {
        tokens(line)
    }
}

#[cfg(test)]
mod tests {
    use muster_api::FunctionSpec;

    use crate::file::from_toml;

    #[test]
    fn a_mistake_in_a_file_names_the_line_but_no_private_value() {
        for text in [
            "[env]\nPIN = 4711",
            "[env]\nPIN = '4711",
            "\nenvs = { PIN = '4711' }",
            "\ncommand = 'app --pin 4711'",
            "\nrelese = 'app --pin 4711'",
            "[scaling]\nrelease = 'app --pin 4711'",
            "[scaling]\nenv.PIN = 4711",
            "\ncomand = ['app', '4711']",
            "\nschedules = [{ name = 1, body = '4711' }]",
            "\non_sucess = 'https://a:4711@h/4711'",
        ] {
            let message = from_toml::<FunctionSpec>(text, |_| ()).unwrap_err();
            assert!(message.contains("line 2") && !message.contains("4711"), "{message}");
        }
    }
}
