//! Tells the keys that a function file sets from those that have their defaults.

use serde_json::Value;

use super::FunctionFile;

impl FunctionFile {
    /// Whether the file or its environment sets a key such as `scaling.max`, even if to its default.
    pub fn has_key(&self, key: &str) -> bool {
        let document = toml::from_str::<Value>(&self.text).ok();
        let document = document.or_else(|| serde_json::from_str(&self.text).ok()).unwrap_or_default();
        let own = self.environment.as_ref().and_then(|name| child(child(&document, "environments")?, name));
        let tables = own.into_iter().chain([&document]).chain(document.get(super::composed::KEY));
        tables.into_iter().any(|table| key.split('.').try_fold(table, child).is_some())
    }
}

/// The case of keys does not matter in a function file.
fn child<'v>(table: &'v Value, key: &str) -> Option<&'v Value> {
    table.as_object()?.iter().find(|(name, _)| name.eq_ignore_ascii_case(key)).map(|(_, value)| value)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::function_file::parse;

    fn file(text: &str) -> FunctionFile {
        FunctionFile { text: text.to_owned(), ..parse(text, text.starts_with('{')).unwrap() }
    }

    #[test]
    fn a_key_with_its_default_is_set() {
        let toml = file("name = 'a'\nConcurrency = 1\nscaling.max = 10\nenvironments.b.port = 8080");
        let json = file(r#"{"name": "a", "concurrency": 1, "scaling": {"max": 10}}"#);
        for file in [&toml, &json] {
            assert!(file.has_key("concurrency") && file.has_key("scaling.max"));
            assert!(!file.has_key("port") && !file.has_key("scaling.min") && !file.has_key("max"));
        }
        let environment = toml.in_environment("b").unwrap();
        assert!(environment.has_key("port") && environment.has_key("concurrency"));
    }

    #[test]
    fn a_dockerfile_needs_no_image_and_allows_no_command() {
        assert_eq!(file("name = 'A_b'\ndockerfile.target = 't'").spec.image.unwrap(), "function-a-b");
        assert_eq!(file("name = 'a'\nimage = 'own'\n[dockerfile]").spec.image.unwrap(), "own");
        assert!(
            parse("name = 'a'\ncommand = ['b']\n[dockerfile]", false).unwrap_err().contains("`dockerfile`")
        );
        assert!(
            parse("name = 'a'\ndockerfile.arg.A = '1'", false).unwrap_err().contains("`dockerfile.args`")
        );
    }
}
