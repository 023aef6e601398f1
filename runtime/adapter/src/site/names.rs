//! What the name of a file says about it.

use std::ffi::OsStr;

/// Build tools put nothing but files with a hash in their name there.
const HASHED_DIRECTORIES: [&str; 3] = ["/_app/immutable/", "/_astro/", "/_next/static/"];
/// Where Vite writes its files, whose hash is 8 characters of Base64.
const VITE_DIRECTORIES: [&str; 2] = ["/assets/", "/_nuxt/"];
const HASH_LENGTH: usize = 8;

/// Hidden files, `..`, and what describes a deployment or is meant to run on a server.
pub(super) fn is_private(name: &OsStr) -> bool {
    let name = name.as_encoded_bytes();
    name.starts_with(b".") && name != b".well-known"
        || name.ends_with(b".php")
        || matches!(name, b"function.toml" | b"Procfile" | b"Dockerfile")
}

/// Whether the name changes with the content. A wrong yes would keep an old file in browsers for a year, and a wrong no costs one
/// short request. So a part that a person may have written, such as a date or `Photo001`, does not count.
pub(super) fn is_hashed(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or_default();
    let Some((
        stem,
        "js" | "mjs" | "css" | "map" | "wasm" | "woff" | "woff2" | "ttf" | "svg" | "png" | "jpg" | "jpeg"
        | "gif" | "webp" | "avif",
    )) = name.rsplit_once('.')
    else {
        return false;
    };
    let is_hex = |part: &str| {
        part.len() >= HASH_LENGTH
            && part.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
            && changes(part) >= 3
    };
    let is_base64 = |part: &str| {
        let needed = if part.bytes().any(|byte| byte.is_ascii_digit()) { 4 } else { 6 };
        part.len() == HASH_LENGTH
            && part.bytes().any(|byte| byte.is_ascii_uppercase())
            && changes(part) >= needed
    };
    // It has four hyphens, and parts that look like a hash.
    let may_be_uuid = stem.matches('-').count() >= 4;
    // A name that is only a hash may be the id of something that changes, such as a user's picture.
    let mut later_parts = stem.split(['.', '-']).skip(1);
    // People also name pictures like that.
    let is_code = [".js", ".mjs", ".css"].iter().any(|extension| name.ends_with(extension));
    let is_of_vite = is_code && VITE_DIRECTORIES.iter().any(|directory| path.contains(directory));
    HASHED_DIRECTORIES.iter().any(|directory| path.contains(directory))
        || later_parts.any(|part| is_hex(part) && !may_be_uuid || is_of_vite && is_base64(part))
}

/// How often a text changes between digits, capitals and small letters.
fn changes(text: &str) -> usize {
    let kind = |byte: u8| (byte.is_ascii_digit(), byte.is_ascii_uppercase());
    text.as_bytes().windows(2).filter(|pair| kind(pair[0]) != kind(pair[1])).count()
}
