//! Describes what a state refers to and a backup or a node does not have: packages, bodies, and keys for secrets.

use std::collections::{BTreeMap, BTreeSet};

use muster_archive::FileKind;
use muster_core::ClusterState;
use muster_core::ids::{PackageDigest, SealingKeyId};
use muster_identity::secrets::configured_key_ids;
use muster_pieces::Manifest;

use crate::config::Config;

/// The most lines in a list of missing things. A backup may lack a million bodies.
const LISTED_MAX: usize = 1_000;

/// The files that are missing.
pub(super) struct Missing {
    /// The packages of which at least one file is missing.
    pub(super) packages: BTreeSet<PackageDigest>,
    /// The missing files of these packages: archives, manifests, and the pieces that a present manifest lists.
    package_files: BTreeSet<PackageDigest>,
    pub(super) bodies: BTreeSet<PackageDigest>,
}

impl Missing {
    /// Finds the files of `state` that are not present. `read` returns the content of a manifest, if it is present.
    pub(super) fn of(
        state: &ClusterState,
        is_present: impl Fn(FileKind, PackageDigest) -> bool,
        read: impl Fn(PackageDigest) -> Option<Vec<u8>>,
    ) -> Missing {
        let mut packages = BTreeSet::new();
        let mut package_files = BTreeSet::new();
        for (package, known) in state.packages.iter() {
            let manifest = known.has_pieces().then(|| Manifest::parse_stored(&read(package)?).ok()).flatten();
            let pieces = manifest.iter().flat_map(Manifest::pieces).map(|piece| piece.digest);
            for file in pieces.chain([package]).filter(|file| !is_present(FileKind::Package, *file)) {
                packages.insert(package);
                package_files.insert(file);
            }
        }
        Missing {
            packages,
            package_files,
            bodies: state.calls.files().filter(|digest| !is_present(FileKind::Bodies, *digest)).collect(),
        }
    }

    pub(super) fn files(&self) -> impl Iterator<Item = (FileKind, PackageDigest)> {
        let packages = self.package_files.iter().map(|digest| (FileKind::Package, *digest));
        packages.chain(self.bodies.iter().map(|digest| (FileKind::Bodies, *digest)))
    }

    /// Whether a function needs one of the missing packages.
    pub(super) fn has_used_packages(&self, state: &ClusterState) -> bool {
        muster_consensus::packages_in_use(state).any(|(digest, _)| self.packages.contains(&digest))
    }

    /// Lines to append to a report. Empty if nothing is missing. `place` is their subject, such as "The backup".
    pub(super) fn describe(&self, state: &ClusterState, place: &str) -> String {
        let mut text = String::new();
        if !self.packages.is_empty() {
            text += &format!(
                "\n{place} does not contain these packages, so their functions or versions will not start:{}\n\
                 `muster deploy` with the same --image-archive or --package uploads a file again, and so does `muster up`",
                list(self.package_lines(state).into_iter())
            );
        }
        if !self.bodies.is_empty() {
            let is_missing = |digest| self.bodies.contains(&digest);
            let lines = state.calls.using_files(is_missing).map(|(id, call)| {
                let answer = call.last.as_ref().and_then(|last| last.answer.as_ref());
                let lacks_request = call.request.is_in(is_missing);
                let lacks_result = answer.is_some_and(|answer| answer.is_in(is_missing));
                let what = match (lacks_request, lacks_result) {
                    (true, true) => "request and result",
                    (true, false) => "request",
                    (false, _) => "result",
                };
                let kind = if call.is_callback() { "callback" } else { "invocation" };
                let phase = if call.phase.is_ended() { "ended" } else { "unfinished" };
                format!("{kind} {id} of {} ({phase}): {what}", call.function)
            });
            text += &format!("\n{place} does not contain these bodies of async invocations:{}", list(lines));
        }
        text
    }

    fn package_lines(&self, state: &ClusterState) -> Vec<String> {
        let line = |user: &str, digest: PackageDigest| {
            format!(
                "{user}: {digest}, {} bytes",
                state.packages.get(digest).map_or(0, |known| known.share(None).bytes)
            )
        };
        let mut lines = Vec::new();
        let mut unused = self.packages.clone();
        for (name, function) in state.functions.iter() {
            // A package is listed once for each function, under the newest version that uses it.
            let mut named = BTreeSet::new();
            let packages = function.versions().iter().rev().flat_map(|version| {
                let own = version.spec.packages();
                own.flat_map(|own| state.packages.with_dependencies(own)).map(move |digest| (version, digest))
            });
            for (version, digest) in packages {
                if self.packages.contains(&digest) && named.insert(digest) {
                    unused.remove(&digest);
                    lines.push(if version.number == function.current().number {
                        line(&format!("function {name}"), digest)
                    } else {
                        line(&format!("version {} of {name}", version.number), digest)
                    });
                }
            }
        }
        for (id, volume) in state.volumes.all() {
            for snapshot in volume.history.iter().filter(|snapshot| unused.remove(&snapshot.content.manifest))
            {
                let tenant = volume.tenant.as_ref().map(|it| format!(", tenant `{it}`")).unwrap_or_default();
                lines.push(format!(
                    "snapshot {} of volume {id} (`{}` of {}{tenant})",
                    snapshot.number, volume.name, volume.app
                ));
            }
        }
        lines.extend(unused.into_iter().map(|digest| line("no function", digest)));
        lines
    }
}

/// Lines about the keys for secrets that the state needs and a node with this configuration lacks. Empty if there are none.
pub(super) fn describe_keys(state: &ClusterState, config: Option<&Config>) -> String {
    let mut needed: BTreeMap<SealingKeyId, Vec<String>> = BTreeMap::new();
    for (place, value) in state.encrypted_values() {
        needed.entry(value.key).or_default().push(place.to_string());
    }
    if needed.is_empty() {
        return String::new();
    }
    let (present, verdict) =
        match config.map(|config| configured_key_ids(&config.secrets, config.peer_secret()?.as_deref())) {
            Some(Ok(present)) => (present, "which this node does not have".to_owned()),
            Some(Err(error)) => (BTreeSet::new(), format!("which this node may not have ({error:#})")),
            None => (BTreeSet::new(), "which no backup contains".to_owned()),
        };
    let file = config.and_then(|config| config.secrets.key_file.as_ref());
    let file = file.map_or_else(|| "`secrets.key_file`".to_owned(), |file| file.display().to_string());
    let describe = |(key, values): (SealingKeyId, Vec<String>)| {
        format!(
            "\nThese cannot be decrypted without the secrets key {key}, {verdict}:{}\nBefore you start the node, add the lines \
             of an old node's `secrets.key` to {file}, readable by the node's user. Otherwise set the secrets again",
            list(values.into_iter())
        )
    };
    needed.into_iter().filter(|(key, _)| !present.contains(key)).map(describe).collect()
}

fn list(mut lines: impl Iterator<Item = String>) -> String {
    let listed: String = lines.by_ref().take(LISTED_MAX).flat_map(|line| ["\n  ".to_owned(), line]).collect();
    match lines.count() {
        0 => listed,
        more => format!("{listed}\n  and {more} more"),
    }
}
