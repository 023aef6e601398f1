//! A list of paths, each of which also stands for everything below it.

use serde::{Deserialize, Serialize};

use super::routes::PATH_MAX;
use super::{InvalidSpec, check, within};

/// Paths in one list. A request is compared with each of them.
const PATHS_MAX: u64 = 64;

/// Paths as they were written, such as `/v1/models`. They match whole segments.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathPrefixes(pub Vec<String>);

impl PathPrefixes {
    /// Whether a request's path, without its query, is in the list however a server decodes it. Servers get the path
    /// unchanged and normalize it differently, so the prefix must be spelled as listed, and the rest must not lead out of it.
    pub fn covers(&self, path: &str) -> bool {
        self.0.iter().map(|prefix| without_last_slash(prefix)).any(|prefix| {
            let is_below = |rest: &str| rest.is_empty() || rest.starts_with('/') && stays_below(rest);
            prefix.is_empty() || path.strip_prefix(prefix).is_some_and(is_below)
        })
    }

    pub(super) fn validate(&self, field: &str) -> Result<(), InvalidSpec> {
        within(field, self.0.len() as u64, 0, PATHS_MAX)?;
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~:@".contains(&byte);
        let is_segment = |segment: &str| !matches!(segment, "" | "." | "..") && segment.bytes().all(is_plain);
        self.0.iter().try_for_each(|path| {
            let problem = format!(
                "`{:.100}` is not a path such as `/v1/models`, with at most {PATH_MAX} letters, digits and `-._~:@`. A path \
                 includes everything below it, without a `*`",
                path.escape_debug().to_string()
            );
            let is_path = path.starts_with('/') && without_last_slash(path).split('/').skip(1).all(is_segment);
            check(is_path && path.len() <= PATH_MAX, field, &problem)
        })
    }
}

fn without_last_slash(path: &str) -> &str {
    path.strip_suffix('/').unwrap_or(path)
}

/// Whether no server could find a `..` segment in this end of a path.
fn stays_below(rest: &str) -> bool {
    // Some decoders take overlong UTF-8 for a dot, and some drop control characters.
    let Ok(decoded) = String::from_utf8(percent_decoded(rest.as_bytes())) else { return false };
    let is_escape =
        |after: &str| after.starts_with(|next: char| next.is_ascii_hexdigit() || "uU".contains(next));
    let is_encoded_twice = decoded.split('%').skip(1).any(is_escape);
    let has_parent = decoded.split(['/', '\\', ';', '?', '#', ' ']).any(|piece| piece == "..");
    !(has_parent || is_encoded_twice || decoded.contains(char::is_control))
}

/// A `%` without two hexadecimal digits stays.
fn percent_decoded(mut text: &[u8]) -> Vec<u8> {
    let mut decoded = Vec::with_capacity(text.len());
    while let [first, rest @ ..] = text {
        let digits = if *first == b'%' { rest.get(..2) } else { None };
        let escaped = digits.and_then(|digits| data_encoding::HEXLOWER_PERMISSIVE.decode(digits).ok()?.pop());
        decoded.push(escaped.unwrap_or(*first));
        text = if escaped.is_some() { &rest[2..] } else { rest };
    }
    decoded
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(paths: &[&str]) -> PathPrefixes {
        PathPrefixes(paths.iter().map(ToString::to_string).collect())
    }

    #[test]
    fn a_path_covers_what_is_below_it() {
        for (paths, path, is_covered) in [
            (&["/a", "/v1/b"][..], "/v1/b", true),
            (&["/a"], "/a/", true),
            (&["/a/"], "/a", true),
            (&["/a"], "/a/b//./c;d", true),
            (&["/a"], "/a/org%2Fmodel:7b", true),
            (&["/a"], "/a/caf%C3%A9%20100%25.txt", true),
            (&["/a"], "/a/1..2/..b/...", true),
            (&["/a"], "/ab", false),
            (&["/a"], "/A", false),
            (&["/a/b"], "/a", false),
            (&["/a"], "/", false),
            (&["/a"], "", false),
            (&["/"], "", true),
            (&["/"], "/a/../b", true),
            (&[], "/", false),
        ] {
            assert_eq!(list(paths).covers(path), is_covered, "{paths:?} {path}");
        }
    }

    #[test]
    fn no_spelling_leads_out_of_a_path() {
        for path in [
            "/a/..",
            "/a/../b",
            "/a/c/../../b",
            "/b/../a",
            "//a",
            "/%61",
            "/a%2Fb",
            "/a;/b",
            "/a\\b",
            "/a/%2e%2E/b",
            "/a/.%2e%2fb",
            "/a/..\\b",
            "/a/c%5C..%5c..%5Cb",
            "/a/..;c/b",
            "/a/..%3Fc",
            "/a/..%23c",
            "/a/..%20/b",
            "/a/..%00/b",
            "/a/.%09./b",
            "/a/%252e%252e/b",
            "/a/%%32%65%%32%65/b",
            "/a/%u002e%u002e/b",
            "/a/%c0%ae%c0%ae/b",
        ] {
            assert!(!list(&["/a"]).covers(path), "{path}");
        }
    }

    #[test]
    fn only_plain_paths_can_be_listed() {
        let long = "/a".repeat(PATH_MAX / 2);
        for path in ["/", "/a/", "/v1/models/m:predict", "/shop.Cart/Add", &long] {
            assert_eq!(list(&[path]).validate("paths"), Ok(()));
        }
        for path in ["", "a", "//", "/a//b", "/a/*", "/a/..", "/a?b", "/a%20b", "/ä", &format!("{long}a")] {
            assert_eq!(list(&["/a", path]).validate("paths").unwrap_err().field, "paths", "{path}");
        }
        assert!(list(&["/a"; 64]).validate("paths").is_ok());
        assert!(list(&["/a"; 65]).validate("paths").is_err());
    }
}
