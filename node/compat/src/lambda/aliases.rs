//! Operations on aliases.

use std::collections::BTreeMap;

use http::StatusCode;
use muster_api::{Alias, PutAlias};
use serde::Deserialize;
use serde_json::{Value, json};

use super::call::Call;
use super::configuration::check_revision;
use super::signature::sha256;
use crate::client::{Refusal, encode, function_path, parse};

/// The sum of an alias' weights. So shares have four decimals.
const WEIGHTS: u32 = 10_000;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct AliasFields {
    name: Option<String>,
    function_version: Option<String>,
    routing_config: Option<Routing>,
    revision_id: Option<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Routing {
    #[serde(default)]
    additional_version_weights: BTreeMap<String, f64>,
}

pub(super) fn path(function: &str, alias: &str) -> String {
    function_path(function, &format!("/aliases/{}", encode(alias)))
}

pub(super) async fn list(call: &Call, function: &str) -> Result<Value, Refusal> {
    let mut aliases: Vec<Alias> = call.client.get(&function_path(function, "/aliases")).await?;
    aliases.retain(|alias| {
        call.parameter("FunctionVersion").is_none_or(|version| alias.weights.contains_key(&version))
    });
    call.page("Aliases", aliases.iter().map(|alias| describe(call, function, alias)).collect())
}

pub(super) async fn get(call: &Call, function: &str, name: &str) -> Result<Value, Refusal> {
    Ok(describe(call, function, &call.client.get(&path(function, name)).await?))
}

pub(super) async fn create(call: &Call, function: &str) -> Result<Value, Refusal> {
    let fields: AliasFields = parse(&call.body)?;
    let name = fields.name.clone().ok_or_else(|| Refusal::invalid("`Name` is missing"))?;
    match get(call, function, &name).await {
        Ok(_) => Err(Refusal::new(StatusCode::CONFLICT, format!("the alias `{name}` already exists"))),
        Err(refusal) if refusal.status != StatusCode::NOT_FOUND => Err(refusal),
        Err(_) => {
            put(
                call,
                function,
                Alias { name, weights: BTreeMap::new(), sticky: false, rollback_above: None },
                fields,
            )
            .await
        }
    }
}

pub(super) async fn update(call: &Call, function: &str, name: &str) -> Result<Value, Refusal> {
    let (fields, before): (AliasFields, _) =
        (parse(&call.body)?, call.client.get(&path(function, name)).await?);
    check_revision(fields.revision_id.as_deref(), &revision(&before))?;
    put(call, function, before, fields).await
}

#[expect(clippy::cast_possible_truncation, reason = "shares are checked to be between 0 and 1")]
async fn put(call: &Call, function: &str, before: Alias, fields: AliasFields) -> Result<Value, Refusal> {
    let main = fields.function_version.unwrap_or_else(|| main_version(&before));
    if main.parse::<u64>().is_err() {
        return Err(Refusal::invalid("`FunctionVersion` must be a number: an alias cannot follow $LATEST"));
    }
    let mut shares = fields
        .routing_config
        .map_or_else(|| other_shares(&before), |routing| routing.additional_version_weights);
    shares.remove(&main);
    if shares.values().any(|share| *share < 0.0) || shares.values().sum::<f64>() > 1.0 {
        return Err(Refusal::invalid("`AdditionalVersionWeights` must be between 0 and 1 together"));
    }
    let weight = |(version, share): (String, f64)| (version, (share * f64::from(WEIGHTS)).round() as u32);
    let mut weights: BTreeMap<_, _> = shares.into_iter().map(weight).collect();
    weights.insert(main, WEIGHTS.saturating_sub(weights.values().sum()));
    let setting = PutAlias { weights, sticky: before.sticky, rollback_above: before.rollback_above };
    Ok(describe(call, function, &call.client.put(&path(function, &before.name), &setting).await?))
}

/// The oldest version: at AWS, the additional one is usually the new one, also when it gets most calls.
pub(super) fn main_version(alias: &Alias) -> String {
    alias.weights.keys().min_by_key(|version| version.parse::<u64>().ok()).cloned().unwrap_or_default()
}

fn other_shares(alias: &Alias) -> BTreeMap<String, f64> {
    let (main, total) = (main_version(alias), f64::from(alias.weights.values().sum::<u32>()));
    let others = alias.weights.iter().filter(|(version, _)| **version != main);
    others.map(|(version, weight)| (version.clone(), f64::from(*weight) / total)).collect()
}

fn revision(alias: &Alias) -> String {
    format!("{:.16}", sha256(json!(alias).to_string().as_bytes()))
}

fn describe(call: &Call, function: &str, alias: &Alias) -> Value {
    json!({
        "AliasArn": call.arn(&format!("{function}:{}", alias.name)),
        "Name": alias.name,
        "Description": "",
        "FunctionVersion": main_version(alias),
        "RoutingConfig": (alias.weights.len() > 1).then(|| json!({ "AdditionalVersionWeights": other_shares(alias) })),
        "RevisionId": revision(alias),
    })
}
