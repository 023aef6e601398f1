//! A list of paths, each of which also stands for everything below it.

use serde::{Deserialize, Serialize};

use super::routes::PATH_MAX;
use super::{InvalidSpec, check, within};

/// Paths in one list. A request is compared with each of them.
const PATHS_MAX: u64 = 64;
/// What ends a segment for some server.
const SEPARATORS: [char; 6] = ['/', '\\', ';', '?', '#', ' '];

/// Paths as they were written, such as `/v1/models`. They match whole segments.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathPrefixes(pub Vec<String>);

impl PathPrefixes {
    /// Whether a request's path, without its query, is in the list however a server decodes it. Servers get the path
    /// unchanged and normalize it differently, so the prefix must be spelled as listed, and the rest must not lead out of it.
    pub fn covers(&self, path: &str) -> bool {
        self.certain_match(path).is_some()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The length of the longest prefix that [covers](Self::covers) a path. For lists that open paths.
    pub(crate) fn certain_match(&self, path: &str) -> Option<usize> {
        let is_below = |rest: &str| rest.is_empty() || rest.starts_with('/') && decoded(rest).is_some();
        let covers = |prefix: &str| prefix.is_empty() || path.strip_prefix(prefix).is_some_and(is_below);
        self.prefixes().filter(|prefix| covers(prefix)).map(str::len).max()
    }

    /// The length of the longest prefix below which some server could find a path. For lists that guard paths.
    pub(crate) fn possible_match(&self, path: &str) -> Option<usize> {
        // Some letters outside ASCII, such as the Kelvin sign, match ASCII letters when case is ignored.
        let folded = decoded(path).map(|path| path.to_lowercase().to_uppercase());
        let may_match = |prefix: &str| folded.as_deref().is_none_or(|path| may_lead_to(path, prefix));
        self.prefixes().filter(|prefix| may_match(prefix)).map(str::len).max()
    }

    /// Without a final slash, so `/` is the empty string.
    pub(super) fn prefixes(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|prefix| without_last_slash(prefix))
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

/// Whether a decoded path begins with `prefix` in some reading. Routers may ignore case, and Rails takes `/a.json` for `/a`.
fn may_lead_to(path: &str, prefix: &str) -> bool {
    // Servers drop different parts of other paths: `;a`, `.`, empty segments, or `//a` as a host name.
    let is_regular = !(path.contains(&SEPARATORS[1..]) || path.contains("//") || path.contains("/./"));
    let mut pieces = path.split(SEPARATORS).skip(1);
    prefix.split('/').skip(1).all(|segment| {
        let is_same = |piece: &str| {
            piece.split_at_checked(segment.len()).is_some_and(|(name, suffix)| {
                name.eq_ignore_ascii_case(segment) && (suffix.is_empty() || suffix.starts_with('.'))
            })
        };
        if is_regular { pieces.next().is_some_and(is_same) } else { pieces.any(is_same) }
    })
}

/// `None` if some server could find a `..` segment in the path.
fn decoded(path: &str) -> Option<String> {
    // Some decoders take overlong UTF-8 for a dot, and some drop control characters.
    let decoded = String::from_utf8(percent_decoded(path.as_bytes())).ok()?;
    let is_escape =
        |after: &str| after.starts_with(|next: char| next.is_ascii_hexdigit() || "uU".contains(next));
    let is_encoded_twice = decoded.split('%').skip(1).any(is_escape);
    let has_parent = decoded.split(SEPARATORS).any(|piece| piece == "..");
    let may_lead_out = has_parent || is_encoded_twice || decoded.contains(char::is_control);
    (!may_lead_out).then_some(decoded)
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
    fn every_spelling_may_lead_to_a_guarded_path() {
        let guarded = list(&["/hooks/git"]);
        for path in [
            "/hooks/git",
            "/hooks/git/a",
            "/HOOKS/Git",
            "/hoo%E2%84%AAs/git",
            "/%68ooks%2Fgit",
            "/%2568ooks/git",
            "//hooks//git",
            "//host/hooks/git",
            "/./hooks/./git",
            "/a/../hooks/git",
            "/hooks\\git",
            "/hooks;a%2Fb/git;c",
            "/hooks/git%20",
            "/hooks/git%3Fa",
            "/hooks/git%00",
            "/hooks/git.json",
        ] {
            assert!(guarded.possible_match(path).is_some(), "{path}");
        }
        for path in ["", "/", "/hooks", "/hooks/gitlab", "/docs/hooks/git", "/a//b;c", "/caf%C3%A9%20100%25"]
        {
            assert_eq!(guarded.possible_match(path), None, "{path}");
        }
        assert_eq!(list(&["/"]).possible_match(""), Some(0));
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
