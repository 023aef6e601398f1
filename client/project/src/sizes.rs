//! Refuses a project that cannot fit before it is packed, and says what makes it large.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::PathBuf;

use muster_api::Platform;
use muster_pieces::UNPACKED_BYTES_MAX;

use super::entry::{Entry, total_bytes};
use super::walk::IGNORE_FILE;
use crate::failure::Failure;
use crate::terminal::bytes;

const SHOWN: usize = 5;
/// The directories that tools fill with dependencies. Their subdirectories say more.
const INSTALLED: [&str; 4] = ["node_modules", "packages", "python_packages", "vendor"];

pub(super) fn check(layers: [&[Entry]; 2], nodes: &Platform) -> Result<(), Failure> {
    let sizes = layers.map(total_bytes);
    let total = sizes[0] + sizes[1];
    let largest = sizes[0].max(sizes[1]);
    let why = match nodes.account_package_bytes {
        _ if largest > UNPACKED_BYTES_MAX => {
            format!(
                "its package would have {}, and the limit is {}",
                bytes(largest),
                bytes(UNPACKED_BYTES_MAX)
            )
        }
        Some(limit) if total > limit => format!(
            "it has {}, and the account may store {}; an administrator can raise that with `muster limit ACCOUNT --package-bytes`",
            bytes(total),
            bytes(limit)
        ),
        _ => return Ok(()),
    };
    Err(too_large(&why, layers.into_iter().flatten()))
}

pub(super) fn too_large<'a>(why: &str, entries: impl Iterator<Item = &'a Entry>) -> Failure {
    Failure::failed(format!("the project is too large: {why}\n  {}", advice(entries)))
}

/// The largest parts, and how to do without them.
pub(super) fn advice<'a>(entries: impl Iterator<Item = &'a Entry>) -> String {
    let mut sums = BTreeMap::<PathBuf, u64>::new();
    for entry in entries {
        let depth = if INSTALLED.iter().any(|folder| entry.path.starts_with(folder)) { 2 } else { 1 };
        *sums.entry(entry.path.iter().take(depth).collect()).or_default() += entry.bytes;
    }
    let mut sums: Vec<_> = sums.into_iter().collect();
    sums.sort_by_key(|(_, size)| Reverse(*size));
    sums.truncate(SHOWN);
    let list: Vec<_> =
        sums.iter().map(|(path, size)| format!("{} ({})", path.display(), bytes(*size))).collect();
    let remedy = if sums.iter().any(|(path, _)| path.ends_with("nvidia")) {
        "`nvidia` has GPU libraries, which nodes do not use: require the CPU build of torch, from PyTorch's own index".into()
    } else {
        format!(
            "list what the function does not need in {IGNORE_FILE}, or have it download its data when it starts"
        )
    };
    format!("its largest parts are {}\n  {remedy}", list.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_cannot_fit_is_refused_with_its_largest_parts() {
        let entries = |files: &[(&str, u64)]| {
            let entry = |(path, gib): &(&str, u64)| Entry {
                path: path.into(),
                from: path.into(),
                bytes: gib << 30,
                is_link: false,
                stamp: None,
            };
            files.iter().map(entry).collect::<Vec<_>>()
        };
        let torch = entries(&[("packages/torch/a", 1), ("packages/nvidia/a", 2), ("packages/nvidia/b", 2)]);
        let refusal = |own: u64, limit: Option<u64>, shared: &[Entry]| {
            let nodes = Platform { account_package_bytes: limit.map(|gib| gib << 30), ..Platform::default() };
            check([shared, &entries(&[("data/a", own)])], &nodes)
                .err()
                .map(|it| it.to_string())
                .unwrap_or_default()
        };
        assert_eq!(refusal(3, Some(8), &torch) + &refusal(8, None, &torch), "");
        for (text, parts) in [
            (
                refusal(3, Some(7), &torch),
                ["--package-bytes", "are packages/nvidia (4", "CPU build of torch"],
            ),
            (refusal(9, None, &[]), ["would have 9", "are data (9", ".musterignore"]),
        ] {
            assert!(parts.iter().all(|part| text.contains(part)), "{text}");
        }
    }
}
