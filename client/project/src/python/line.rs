//! The parts of a requirement (PEP 508), such as `Flask[async]>=3 ; python_version > '3.9'`.

/// The normalized name with which a requirement begins.
pub(super) fn distribution(line: &str) -> String {
    let name: String = line.trim_start().chars().take_while(|letter| is_in_name(*letter)).collect();
    name.to_ascii_lowercase().replace(['_', '.'], "-")
}

pub(super) fn extras(line: &str) -> Vec<String> {
    let list = line.split(';').next().and_then(|start| start.split_once('[')?.1.split(']').next());
    list.into_iter().flat_map(|list| list.split(',')).map(distribution).collect()
}

pub(super) fn versions(line: &str) -> &str {
    let start = without_hashes(line).split(';').next().unwrap_or_default().trim();
    let rest = start.split_once(']').map_or_else(|| start.trim_start_matches(is_in_name), |(_, rest)| rest);
    rest.trim_matches([' ', '(', ')'])
}

pub(super) fn marker(line: &str) -> Option<&str> {
    Some(without_hashes(line).split_once(';')?.1.trim())
}

pub(super) fn without_hashes(line: &str) -> &str {
    line.split("--hash").next().unwrap_or_default().trim_end()
}

/// Makes a requirement without hashes depend on one more condition.
pub(super) fn only_if(line: &str, condition: Option<&str>) -> String {
    match (line.split_once(';'), condition.filter(|condition| !condition.is_empty())) {
        (_, None) => line.to_owned(),
        (None, Some(condition)) => format!("{line} ; {condition}"),
        (Some((start, own)), Some(condition)) => format!("{start}; ({}) and ({condition})", own.trim()),
    }
}

/// Installers refuse weaker hashes, such as MD5.
pub(super) fn with_hashes<'a>(line: String, hashes: impl Iterator<Item = &'a str>) -> String {
    let is_strong = |hash: &&str| ["sha256:", "sha384:", "sha512:"].iter().any(|kind| hash.starts_with(kind));
    hashes.filter(is_strong).fold(line, |line, hash| line + " --hash=" + hash)
}

fn is_in_name(letter: char) -> bool {
    letter.is_ascii_alphanumeric() || "-_.".contains(letter)
}
