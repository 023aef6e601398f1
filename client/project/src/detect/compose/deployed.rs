//! Fits a converted project to the one that is deployed.

use std::collections::{BTreeMap, BTreeSet};

use muster_api::{FunctionSpec, Stack, VolumeSpec};
use muster_core::functions::{REVISION, THE_APP};
use serde_json::{Value, json};

use super::{Composed, listed};
use crate::compose::Model;
use crate::failure::Failure;

/// Lists the variables that had a value, if some came from a file.
const GIVEN: &str = "muster/compose-variables";

pub(super) fn annotations(model: &Model) -> Value {
    let given = model.trace.is_set.iter().filter(|(_, is_set)| **is_set).map(|(name, _)| name.as_str());
    if model.has_env_file { json!({GIVEN: given.collect::<Vec<_>>().join(" ")}) } else { json!({}) }
}

impl Composed {
    /// Keeps the images that tags have meant, and the owners of volumes.
    ///
    /// # Errors
    /// If `.env` is missing, as in a fresh checkout, so that defaults would replace the values of production.
    pub fn follow(&self, deployed: &FunctionSpec, spec: &mut FunctionSpec) -> Result<(), Failure> {
        let given = deployed.annotations.get(GIVEN).into_iter().flat_map(|names| names.split(' '));
        let lost: BTreeSet<String> =
            given.filter(|name| self.unset.contains(*name)).map(str::to_owned).collect();
        if !lost.is_empty() && !spec.annotations.contains_key(GIVEN) {
            return Err(Failure::Usage(format!(
                "nothing was changed: the last deployment had a .env, and these variables have no value now: {}\n  bring that file \
                 back, or create an empty one to go on without them",
                listed(&lost)
            )));
        }
        if let Some(revision) = deployed.annotations.get(REVISION) {
            spec.annotations.entry(REVISION.to_owned()).or_insert_with(|| revision.clone());
        }
        for (key, accessory) in &mut spec.accessories {
            accessory.revision =
                accessory.revision.take().or_else(|| deployed.accessories.get(key)?.revision.clone());
        }
        keep_owners(deployed, spec);
        Ok(())
    }
}

/// A volume with another owner would be another volume. If a group has those of two, the cluster asks which to leave behind.
fn keep_owners(deployed: &FunctionSpec, spec: &mut FunctionSpec) {
    let before = |key: &str, volumes: &[VolumeSpec]| {
        // What is no accessory was the app, one of its workers, or its release.
        let (key, stack, had) = match deployed.accessories.get(key) {
            Some(accessory) => (key, &accessory.stack, &accessory.volumes),
            None if key == THE_APP || deployed.stack.is_none() => {
                (THE_APP, &deployed.stack, &deployed.volumes)
            }
            None => return None,
        };
        let is_kept = volumes.iter().any(|volume| had.iter().any(|old| old.name == volume.name));
        is_kept.then(|| stack.as_ref().and_then(|it| it.volumes_of.clone()).unwrap_or_else(|| key.to_owned()))
    };
    let accessories = spec.accessories.iter_mut().map(|(key, it)| (key.as_str(), &mut it.stack, &it.volumes));
    let mut stacks = BTreeMap::<&str, &mut Stack>::new();
    let mut owners = BTreeMap::<String, BTreeSet<String>>::new();
    for (key, stack, volumes) in accessories.chain([(THE_APP, &mut spec.stack, &spec.volumes)]) {
        let Some(stack) = stack else { continue };
        let group = stack.volumes_of.clone().unwrap_or_else(|| key.to_owned());
        owners.entry(group).or_default().extend(before(key, volumes));
        stacks.insert(key, stack);
    }
    for (group, earlier) in owners {
        let Some(owner) = earlier.first().filter(|it| earlier.len() == 1 && **it != group) else { continue };
        if !stacks.contains_key(owner.as_str()) {
            continue;
        }
        for (key, stack) in &mut stacks {
            if stack.volumes_of.as_deref().unwrap_or(key) == group || key == owner {
                stack.volumes_of = Some(owner.clone());
            }
        }
    }
}
