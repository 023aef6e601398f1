//! A function with its aliases and settings, and changes to them that never undo a concurrent one.

use std::collections::BTreeMap;

use http::{Method, StatusCode};
use muster_api::{
    Alias, EditFunction, ErrorCode, Function, FunctionSettings, Provisioning, PutAlias, Settings,
};

use super::call::{Call, LATEST, Target};
use crate::client::{Refusal, encode, function_path, read};

/// Terraform changes ten resources at a time, and at least one wins each round.
const ATTEMPTS: usize = 32;

#[derive(Clone)]
pub(super) struct View {
    pub(super) function: Function,
    pub(super) aliases: BTreeMap<String, PutAlias>,
    /// By version, alias or `$LATEST`. A version with an entry is published.
    pub(super) settings: BTreeMap<String, Settings>,
    pub(super) provisioning: BTreeMap<String, Provisioning>,
    revision: u64,
}

/// What becomes of a changed spec.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Change {
    NewVersion,
    InPlace,
}

impl View {
    pub(super) async fn read(call: &Call, target: &Target) -> Result<View, Refusal> {
        let client = &call.client;
        let name = &target.name;
        let reading = async {
            // The revision comes first, so that an edit is refused if the rest is newer.
            let FunctionSettings { revision, settings, provisioning, .. } =
                client.get(&function_path(name, "/settings")).await?;
            let function = client.function(name).await?;
            let aliases: Vec<Alias> = client.get(&function_path(name, "/aliases")).await?;
            let entry = |Alias { name, weights, sticky, rollback_above }| {
                (name, PutAlias { weights, sticky, rollback_above })
            };
            Ok(View {
                function,
                aliases: aliases.into_iter().map(entry).collect(),
                settings,
                provisioning,
                revision,
            })
        };
        reading.await.map_err(|refusal| call.not_found(target, refusal))
    }

    /// Applies `edit` to the latest state of a function, and returns the edited view.
    pub(super) async fn change(
        call: &Call,
        target: &Target,
        change: Change,
        edit: impl Fn(&mut View) -> Result<(), Refusal>,
    ) -> Result<View, Refusal> {
        let mut before = View::read(call, target).await?;
        for _ in 0..ATTEMPTS {
            let mut after = before.clone();
            edit(&mut after)?;
            match save(call, &before, after.difference(&before, change)).await {
                Ok(version) => {
                    after.function.version = version;
                    return Ok(after);
                }
                Err(refusal) if refusal.status == StatusCode::CONFLICT => {
                    let latest = View::read(call, target).await?;
                    if latest.revision == before.revision {
                        return Err(refusal);
                    }
                    before = latest;
                }
                Err(refusal) => return Err(refusal),
            }
        }
        Err(Refusal::new(ErrorCode::Stale, format!("others keep changing `{}`: try again", target.name)))
    }

    /// The settings of a version or an alias, or of the function for `None`.
    pub(super) fn settings_of(&self, qualifier: Option<&str>) -> Option<&Settings> {
        self.settings.get(qualifier.unwrap_or(LATEST))
    }

    pub(super) fn settings_mut(&mut self, qualifier: Option<&str>) -> &mut Settings {
        self.settings.entry(qualifier.unwrap_or(LATEST).to_owned()).or_default()
    }

    /// The annotations of a version or an alias. Those of the function are in its spec, like the fields that they describe.
    pub(super) fn annotations(&self, qualifier: Option<&str>) -> Option<&BTreeMap<String, String>> {
        match qualifier {
            None => Some(&self.function.spec.annotations),
            Some(_) => self.settings_of(qualifier).map(|settings| &settings.annotations),
        }
    }

    pub(super) fn annotations_mut(&mut self, qualifier: Option<&str>) -> &mut BTreeMap<String, String> {
        match qualifier {
            None => &mut self.function.spec.annotations,
            Some(_) => &mut self.settings_mut(qualifier).annotations,
        }
    }

    /// The function itself, then the versions and aliases that have settings.
    pub(super) fn qualifiers(&self) -> impl Iterator<Item = Option<&str>> {
        let qualified = self.settings.keys().map(String::as_str).filter(|qualifier| *qualifier != LATEST);
        std::iter::once(None).chain(qualified.map(Some))
    }

    fn difference(&self, before: &View, change: Change) -> EditFunction {
        // An equal spec is deployed too, because the name of its image may stand for another image by now.
        let has_spec = change == Change::NewVersion || self.function.spec != before.function.spec;
        let aliases = changed(&self.aliases, &before.aliases);
        let mut settings = changed(&self.settings, &before.settings);
        // Replacing an alias clears its primary version.
        settings
            .extend(aliases.keys().filter_map(|name| Some((name.clone(), self.settings.get(name)?.clone()))));
        EditFunction {
            if_revision: before.revision,
            in_place: change == Change::InPlace,
            spec: has_spec.then(|| self.function.spec.clone()),
            aliases,
            settings,
        }
    }
}

pub(super) fn alias_path(function: &str, alias: &str) -> String {
    function_path(function, &format!("/aliases/{}", encode(alias)))
}

fn changed<T: Clone + PartialEq>(
    after: &BTreeMap<String, T>,
    before: &BTreeMap<String, T>,
) -> BTreeMap<String, T> {
    let changed = after.iter().filter(|(name, value)| before.get(*name) != Some(*value));
    changed.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// Returns the version that has the spec.
async fn save(call: &Call, before: &View, edit: EditFunction) -> Result<u64, Refusal> {
    let body = serde_json::to_vec(&edit).map_err(Refusal::internal)?;
    // An edit drops only what the caller's operation names, such as the reserved concurrency.
    let path = function_path(&before.function.name, "/settings?allow=open");
    let saved = call.client.send(Method::PATCH, &path, body).await?;
    read::<FunctionSettings>(saved).await.map(|saved| saved.version)
}
