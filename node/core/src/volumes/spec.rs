//! The volumes that a function asks for.

use serde::{Deserialize, Serialize};

use crate::functions::{ChildKind, InvalidSpec, Spec, check, within};
use crate::ids::{FunctionName, VolumeName};
use crate::layout::Since;

/// Volumes of one app.
pub const MOUNTS_MAX: usize = 8;
pub const SIZE_MB_DEFAULT: u32 = 1_024;
/// The size of an [elastic](super::Volume::is_elastic) volume. PostgreSQL alone may keep 1 GB of WAL.
pub const SIZE_MB_ELASTIC: u32 = 16_384;
/// A host keeps the list of a volume's blocks in memory while it takes a snapshot.
pub const SIZE_MB_MAX: u32 = 32_768;
const PATH_MAX: usize = 200;
/// A volume must not be at, above or below these.
const RESERVED: [&str; 6] = ["/dev", "/proc", "/sys", "/run/secrets", "/run/muster", "/.muster"];

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeSpec {
    pub name: VolumeName,
    /// Absolute, or relative to the working directory.
    pub path: String,
    pub size_mb: Option<u32>,
    pub failover: Failover,
    pub shared: bool,
    /// See [`ClusterState::durability_of`](crate::ClusterState::durability_of).
    #[serde(serialize_with = "Durability::write", deserialize_with = "Since::<19>::deserialize")]
    pub durability: Durability,
}

/// When a write is safe from the loss of its host.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Durability {
    /// Release 1.2 has stored this for `"snapshot"` too.
    #[default]
    #[serde(rename = "Snapshot")]
    Unstated,
    /// Before a response leaves the host.
    Replicated,
    /// When the app has synced it.
    Synced,
    /// After the next snapshot.
    #[serde(rename = "StatedSnapshot")]
    Snapshot,
}

impl Durability {
    pub fn survives_host(self) -> bool {
        matches!(self, Durability::Replicated | Durability::Synced)
    }

    pub fn name(self) -> &'static str {
        match self {
            Durability::Replicated => "replicated",
            Durability::Synced => "synced",
            Durability::Unstated | Durability::Snapshot => "snapshot",
        }
    }

    fn write<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if matches!(self, Durability::Synced | Durability::Snapshot) {
            Since::<20>::require();
        }
        Since::<19>::serialize(self, serializer)
    }
}

/// What happens when the host of an open volume is lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Failover {
    #[default]
    Wait,
    /// The app continues from the latest snapshot.
    Snapshot,
}

/// Whether a path names an SQLite file, and no directory.
pub fn is_database(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or(path);
    name.rsplit_once('.').is_some_and(|(stem, ending)| {
        !stem.is_empty() && ["db", "db3", "sqlite", "sqlite3"].contains(&ending)
    })
}

impl VolumeSpec {
    pub fn size_in_effect_mb(&self) -> u32 {
        self.size_mb.unwrap_or(SIZE_MB_DEFAULT)
    }

    pub fn is_absolute(&self) -> bool {
        self.path.starts_with('/')
    }

    /// The path without `.` and without empty names.
    pub fn clean_path(&self) -> String {
        let names: Vec<_> = self.path.split('/').filter(|name| !["", "."].contains(name)).collect();
        format!("{}{}", if self.is_absolute() { "/" } else { "" }, names.join("/"))
    }

    /// The name of its SQLite file, if it is one.
    pub fn file_name(&self) -> Option<String> {
        self.clean_path().rsplit('/').next().filter(|name| is_database(name)).map(str::to_owned)
    }

    fn validate(&self, field: &str) -> Result<(), InvalidSpec> {
        let path = self.clean_path();
        let of_path = format!("{field}.path");
        let is_plain =
            self.path.len() <= PATH_MAX && !self.path.contains(|it: char| it.is_control() || it == '\\');
        check(is_plain, &of_path, "must have at most 200 bytes, and no control character or backslash")?;
        check(!path.split('/').any(|name| name == ".."), &of_path, "must not contain `..`")?;
        let whole = "must be a directory such as `data`, or an SQLite file such as `db.sqlite3`, and not the whole app";
        check(!["", "/"].contains(&path.as_str()), &of_path, whole)?;
        let is_free = !RESERVED.iter().any(|own| overlap(&path, own));
        check(is_free, &of_path, "would hide files of the system, or the function's secrets")?;
        within(&format!("{field}.size_mb"), self.size_in_effect_mb().into(), 1, SIZE_MB_MAX.into())?;
        let problem = "a shared volume has no snapshots to replicate: leave this out";
        check(!self.shared || !self.durability.survives_host(), &format!("{field}.durability"), problem)?;
        let problem = "a shared volume has no host to fail over from: leave this out";
        check(!self.shared || self.failover == Failover::Wait, &format!("{field}.failover"), problem)
    }
}

/// Whether two paths are equal, or one is below the other.
fn overlap(one: &str, other: &str) -> bool {
    one.split('/').zip(other.split('/')).all(|(one, other)| one == other)
}

impl Spec {
    /// Whether it has a volume that is on one host. Then its instances are too, and only one version runs at a time.
    pub fn has_local_volumes(&self) -> bool {
        self.hosting.volumes.iter().any(|volume| !volume.shared)
    }

    /// Whether it has a local volume and at most one instance for it. That instance must exit before its replacement starts.
    pub fn has_single_writer(&self) -> bool {
        let instances = if self.is_worker() { self.scaling.min } else { self.scaling.max };
        (instances <= 1 || self.app.tenants.is_some()) && self.has_local_volumes()
    }

    /// The function whose volumes the function `own` gets.
    pub fn app_of_volumes(&self, own: &FunctionName) -> FunctionName {
        self.volume_group(own).or_else(|| self.parent_as(&ChildKind::Worker)).unwrap_or_else(|| own.clone())
    }

    pub(crate) fn validate_volumes(&self) -> Result<(), InvalidSpec> {
        let volumes = &self.hosting.volumes;
        within("volumes", volumes.len() as u64, 0, MOUNTS_MAX as u64)?;
        for (at, volume) in volumes.iter().enumerate() {
            let field = format!("volumes[{at}]");
            volume.validate(&field)?;
            for other in &volumes[..at] {
                check(other.name != volume.name, &format!("{field}.name"), "another volume has this name")?;
                let problem = format!("overlaps the path of the volume `{}`", other.name);
                check(
                    !overlap(&volume.clean_path(), &other.clean_path()),
                    &format!("{field}.path"),
                    &problem,
                )?;
            }
        }
        check(
            !self.serve_without_quorum || !self.has_local_volumes(),
            "serve_without_quorum",
            "a host without a quorum cannot know that it still has the volume: leave this out, or remove `volumes`",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::functions::Program;

    fn problem(paths: &[&str], edit: fn(&mut Spec)) -> Option<String> {
        let mut spec = Spec::new(Program::Image("a".into()).into());
        let volume = |(at, path): (usize, &&str)| VolumeSpec {
            name: format!("v{at}").parse().unwrap(),
            path: (*path).to_owned(),
            size_mb: None,
            failover: Failover::Wait,
            shared: false,
            durability: Durability::Unstated,
        };
        spec.hosting.volumes = paths.iter().enumerate().map(volume).collect();
        edit(&mut spec);
        spec.validate().err().map(|invalid| invalid.field)
    }

    #[test]
    fn paths_are_plain_and_do_not_overlap() {
        for good in
            [&["data"][..], &["./data/", "data2", "/data"], &["/var/lib/a b", "db.sqlite3"], &["/device"]]
        {
            assert_eq!(problem(good, |_| ()), None, "{good:?}");
        }
        for bad in
            ["", ".", "./", "/", "//", "..", "a/../b", "a\nb", "/proc/x", "/run", "/dev", &"x".repeat(201)]
        {
            assert_eq!(problem(&[bad], |_| ()).as_deref(), Some("volumes[0].path"), "{bad}");
        }
        for pair in [["data", "./data"], ["data/a", "data"], ["/a", "/a/b.db"]] {
            assert_eq!(problem(&pair, |_| ()).as_deref(), Some("volumes[1].path"), "{pair:?}");
        }
    }

    #[test]
    fn what_cannot_be_safe_is_refused() {
        type Edit = fn(&mut Spec);
        let rows: [(Option<&str>, Edit); 5] = [
            (Some("serve_without_quorum"), |spec| spec.serve_without_quorum = true),
            (None, |spec| (spec.serve_without_quorum, spec.hosting.volumes[0].shared) = (true, true)),
            (Some("volumes[0].size_mb"), |spec| spec.hosting.volumes[0].size_mb = Some(0)),
            (Some("volumes[1].name"), |spec| spec.hosting.volumes.push(spec.hosting.volumes[0].clone())),
            (Some("volumes[0].failover"), |spec| {
                let volume = &mut spec.hosting.volumes[0];
                volume.shared = true;
                volume.failover = Failover::Snapshot;
            }),
        ];
        for (field, edit) in rows {
            assert_eq!(problem(&["data"], edit).as_deref(), field);
        }
    }

    #[test]
    fn a_database_is_known_by_its_ending() {
        assert!(["db.sqlite3", "/a/b.db", "x.sqlite"].into_iter().all(is_database));
        assert!(!["data", ".db", "a.db/uploads", "db"].into_iter().any(is_database));
    }
}
