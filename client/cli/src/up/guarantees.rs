//! Says how the settings of a new version keep data less well than those of the present one.

use muster_client::api::{FunctionSpec, VolumeSpec};

use crate::human::duration;
use crate::output::note;

pub(crate) fn note_weaker(name: &str, old: &FunctionSpec, new: &FunctionSpec) {
    for change in weaker(old, new) {
        note(&format!("warning: the new version of `{name}` {change}"));
    }
}

/// The new `delete_after_ms`, if it deletes tenants that the old one has kept.
fn earlier_expiry(old: &FunctionSpec, new: &FunctionSpec) -> Option<u64> {
    let before = old.tenants?.delete_after_ms;
    let after = new.tenants?.delete_after_ms?;
    before.is_none_or(|before| after < before).then_some(after)
}

fn weaker(old: &FunctionSpec, new: &FunctionSpec) -> Vec<String> {
    let mut changes = Vec::new();
    if let Some(idle) = earlier_expiry(old, new) {
        changes.push(format!("deletes the tenants that are unused for {}, with their files", duration(idle)));
    }
    let mut lowered: Vec<_> = less_durable(&old.volumes, &new.volumes).map(str::to_owned).collect();
    for (key, accessory) in &new.accessories {
        let Some(before) = old.accessories.get(key) else { continue };
        lowered.extend(less_durable(&before.volumes, &accessory.volumes).map(|name| format!("{key}/{name}")));
    }
    changes.extend(lowered.iter().map(|name| {
        format!(
            "does not replicate the volume `{name}`, so writes that a client has seen can be lost with a host"
        )
    }));
    changes
}

fn less_durable<'a>(old: &'a [VolumeSpec], new: &'a [VolumeSpec]) -> impl Iterator<Item = &'a str> {
    let is_lower =
        |new: &&VolumeSpec| old.iter().any(|old| old.name == new.name && new.durability < old.durability);
    new.iter().filter(is_lower).map(|volume| volume.name.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_weaker_guarantee_is_named() {
        const KEPT: &str = "tenants.from = 'header'";
        const HOUR: &str = "tenants = { from = 'header', delete_after_ms = 3600000 }";
        const DAY: &str = "tenants = { from = 'header', delete_after_ms = 86400000 }";
        const PLAIN: &str = "volumes = [{ name = 'a', path = 'a' }]";
        const REPLICATED: &str = "volumes = [{ name = 'a', path = 'a', durability = 'replicated' }]";
        let of_db = |volumes: &str| format!("[accessories.db]\n{volumes}");
        for (old, new, want) in [
            ("", HOUR, None),
            (KEPT, DAY, Some("deletes the tenants")),
            (DAY, HOUR, Some("deletes the tenants")),
            (HOUR, DAY, None),
            (HOUR, HOUR, None),
            (HOUR, KEPT, None),
            (REPLICATED, PLAIN, Some("does not replicate the volume `a`")),
            (PLAIN, REPLICATED, None),
            (&of_db(REPLICATED), &of_db(PLAIN), Some("`db/a`")),
        ] {
            let changes = weaker(&toml::from_str(old).unwrap(), &toml::from_str(new).unwrap());
            assert_eq!(changes.len(), want.iter().len(), "{old} to {new}: {changes:?}");
            assert!(want.is_none_or(|want| changes[0].contains(want)), "{old} to {new}: {changes:?}");
        }
    }
}
