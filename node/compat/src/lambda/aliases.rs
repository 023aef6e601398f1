//! Operations on aliases.

use std::collections::BTreeMap;

use http::StatusCode;
use muster_api::{ErrorCode, PutAlias};
use serde::Deserialize;
use serde_json::{Value, json};

use super::annotations;
use super::call::{Call, LATEST, Target, check_length};
use super::configuration::check_revision;
use super::signature::sha256;
use super::view::{Change, View, alias_path};
use crate::client::{Refusal, parse};

/// The sum of an alias' weights. So shares take effect with four decimals.
const WEIGHTS: u32 = 10_000;
/// The shares as they were written.
const SHARES: &str = "routing";

type Shares = BTreeMap<String, f64>;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct AliasFields {
    name: Option<String>,
    function_version: Option<String>,
    description: Option<String>,
    routing_config: Option<Routing>,
    revision_id: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Routing {
    #[serde(default)]
    additional_version_weights: Shares,
}

pub(super) async fn list(call: &Call, target: &Target) -> Result<Value, Refusal> {
    let view = View::read(call, target).await?;
    let wanted = call.parameter("FunctionVersion");
    let names_it = |name: &&String| {
        wanted.as_ref().is_none_or(|version| {
            primary(&view, name).as_ref() == Some(version) || other_shares(&view, name).contains_key(version)
        })
    };
    let aliases = view.aliases.keys().filter(names_it).map(|name| describe(call, &view, name));
    call.page("Aliases", aliases.collect::<Result<_, _>>()?)
}

pub(super) async fn get(call: &Call, target: &Target, name: &str) -> Result<Value, Refusal> {
    describe(call, &View::read(call, target).await?, name)
}

pub(super) async fn create(call: &Call, target: &Target) -> Result<Value, Refusal> {
    let fields: AliasFields = parse(&call.body)?;
    let name = fields.name.as_deref().ok_or_else(|| Refusal::invalid("`Name` is missing"))?;
    let edit = |view: &mut View| {
        if view.aliases.contains_key(name) {
            Err(Refusal::new(ErrorCode::AlreadyExists, format!("the alias `{name}` already exists")))
        } else {
            fields.apply(view, name)
        }
    };
    describe(call, &View::change(call, target, Change::InPlace, edit).await?, name)
}

pub(super) async fn update(call: &Call, target: &Target, name: &str) -> Result<Value, Refusal> {
    let fields: AliasFields = parse(&call.body)?;
    let edit = |view: &mut View| {
        let before = describe(call, view, name)?;
        check_revision(fields.revision_id.as_deref(), before["RevisionId"].as_str().unwrap_or_default())?;
        fields.apply(view, name)
    };
    describe(call, &View::change(call, target, Change::InPlace, edit).await?, name)
}

/// As at AWS, only the function must exist.
pub(super) async fn delete(call: &Call, target: &Target, name: &str) -> Result<(), Refusal> {
    match call.client.delete(&alias_path(&target.name, name)).await {
        Err(refusal) if refusal.status == StatusCode::NOT_FOUND => View::read(call, target).await.map(drop),
        deleted => deleted,
    }
}

impl AliasFields {
    fn apply(&self, view: &mut View, name: &str) -> Result<(), Refusal> {
        if let Some(description) = &self.description {
            check_length("Description", description, 256)?;
            view.settings_mut(Some(name)).description.clone_from(description);
        }
        if self.function_version.is_none() && self.routing_config.is_none() && view.aliases.contains_key(name)
        {
            return Ok(());
        }
        let (version, shares) = self.versions(view, name)?;
        let follows_current = version == LATEST;
        let weights = if follows_current {
            BTreeMap::from([(view.function.version.to_string(), 1)])
        } else {
            let weights = weights(&version, &shares);
            // A version that has had an alias stays until it is deleted.
            for named in weights.keys() {
                view.settings_mut(Some(named));
            }
            weights
        };
        let new = || PutAlias { weights: BTreeMap::new(), sticky: false, rollback_above: None };
        view.aliases.entry(name.to_owned()).or_insert_with(new).weights = weights;
        let settings = view.settings_mut(Some(name));
        settings.primary = version.parse().ok();
        settings.follows_current = follows_current;
        annotations::set_json(
            &mut settings.annotations,
            SHARES,
            Some(&shares).filter(|shares| !shares.is_empty()),
        );
        Ok(())
    }

    /// The primary version, and the shares of the others.
    fn versions(&self, view: &View, name: &str) -> Result<(String, Shares), Refusal> {
        let version = self.function_version.clone().or_else(|| primary(view, name));
        let version = version.ok_or_else(|| Refusal::invalid("`FunctionVersion` is missing"))?;
        let shares = match &self.routing_config {
            Some(routing) => routing.additional_version_weights.clone(),
            None => other_shares(view, name).into_iter().filter(|(other, _)| *other != version).collect(),
        };
        let is_number = |text: &String| text.parse::<u64>().is_ok_and(|number| number.to_string() == *text);
        let is_guess = self.function_version.is_none() && recorded_primary(view, name).is_none();
        for (is_wrong, problem) in [
            (version != LATEST && !is_number(&version), "`FunctionVersion` must be a number or $LATEST"),
            (
                version == LATEST && !shares.is_empty(),
                "an alias for $LATEST cannot have `AdditionalVersionWeights`",
            ),
            (!shares.keys().all(is_number), "`AdditionalVersionWeights` must name versions by their numbers"),
            (shares.contains_key(&version), "`AdditionalVersionWeights` must not name the `FunctionVersion`"),
            (
                shares.values().any(|share| *share < 0.0) || shares.values().sum::<f64>() > 1.0,
                "`AdditionalVersionWeights` must be between 0 and 1 together",
            ),
            (
                // The guess would move most requests back to the oldest version.
                is_guess && shares.is_empty() && other_shares(view, name).values().sum::<f64>() >= 0.5,
                "the primary version of this alias is not recorded: name it in `FunctionVersion`",
            ),
        ] {
            if is_wrong {
                return Err(Refusal::invalid(problem));
            }
        }
        Ok((version, shares))
    }
}

#[expect(clippy::cast_possible_truncation, reason = "shares are checked to be between 0 and 1")]
fn weights(primary: &str, shares: &Shares) -> BTreeMap<String, u32> {
    let weight =
        |(version, share): (&String, &f64)| (version.clone(), (share * f64::from(WEIGHTS)).round() as u32);
    let mut weights: BTreeMap<_, _> = shares.iter().map(weight).collect();
    weights.insert(
        primary.to_owned(),
        weights.values().fold(WEIGHTS, |left, weight| left.saturating_sub(*weight)),
    );
    weights
}

fn recorded_primary(view: &View, name: &str) -> Option<String> {
    let settings = view.settings_of(Some(name))?;
    settings.follows_current.then(|| LATEST.to_owned()).or(settings.primary.map(|number| number.to_string()))
}

/// The `FunctionVersion` of an alias, if it exists. `muster alias` records none: then it is the oldest version, because at
/// AWS the additional one is usually the new one.
pub(super) fn primary(view: &View, name: &str) -> Option<String> {
    let versions = view.aliases.get(name)?.weights.keys();
    recorded_primary(view, name)
        .or_else(|| versions.min_by_key(|version| version.parse::<u64>().ok()).cloned())
}

fn other_shares(view: &View, name: &str) -> Shares {
    let Some((alias, primary)) = view.aliases.get(name).zip(primary(view, name)) else {
        return Shares::new();
    };
    let written = view.annotations(Some(name)).and_then(|all| annotations::get_json::<Shares>(all, SHARES));
    let total = f64::from(alias.weights.values().sum::<u32>());
    // Others may have changed the weights since.
    written.filter(|shares| weights(&primary, shares) == alias.weights).unwrap_or_else(|| {
        let others = alias.weights.iter().filter(|(version, _)| primary != LATEST && **version != primary);
        others.map(|(version, weight)| (version.clone(), f64::from(*weight) / total)).collect()
    })
}

fn describe(call: &Call, view: &View, name: &str) -> Result<Value, Refusal> {
    let arn = call.arn(&format!("{}:{name}", view.function.name));
    let version = primary(view, name)
        .ok_or_else(|| Refusal::new(ErrorCode::NoAlias, format!("Alias not found: {arn}")))?;
    let shares = other_shares(view, name);
    let mut described = json!({
        "Name": name,
        "Description": view.settings_of(Some(name)).map_or("", |settings| settings.description.as_str()),
        "FunctionVersion": version,
        "RoutingConfig": (!shares.is_empty()).then(|| json!({ "AdditionalVersionWeights": shares })),
    });
    described["RevisionId"] = format!("{:.16}", sha256(described.to_string().as_bytes())).into();
    described["AliasArn"] = arn.into();
    Ok(described)
}
