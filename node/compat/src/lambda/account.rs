//! `GetAccountSettings`.

use http::header::AUTHORIZATION;
use muster_api::{AccountLimits, Function};
use serde_json::{Value, json};

use super::annotations;
use super::call::Call;
use super::code::{UNZIPPED_MAX_BYTES, ZIP_MAX_BYTES};
use crate::client::{Refusal, encode};

/// Clients need a number also if the account has no limit. This is the largest that their types hold.
const UNLIMITED_CONCURRENCY: u64 = i32::MAX as u64;
const UNLIMITED_BYTES: u64 = i64::MAX as u64;

pub(super) async fn settings(call: &Call) -> Result<Value, Refusal> {
    let client = &call.client;
    let bearer =
        client.credentials.get(AUTHORIZATION).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let account = client.backend.account(bearer.trim_start_matches("Bearer ")).await?.unwrap_or_default();
    let functions: Vec<Function> = client.get("/v1/functions").await?;
    let limits =
        client.get::<AccountLimits>(&format!("/v1/accounts/{}/limits", encode(&account))).await?.in_effect;
    let concurrency = limits.in_flight.unwrap_or(u64::MAX).min(UNLIMITED_CONCURRENCY);
    let reserved: u64 = functions.iter().filter_map(|function| function.spec.rate.in_flight).sum();
    let size = |function: &Function| annotations::get_json::<u32>(&function.spec.annotations, "code-size");
    Ok(json!({
        "AccountLimit": {
            "TotalCodeSize": limits.package_bytes.unwrap_or(u64::MAX).min(UNLIMITED_BYTES),
            "CodeSizeZipped": ZIP_MAX_BYTES,
            "CodeSizeUnzipped": UNZIPPED_MAX_BYTES,
            "ConcurrentExecutions": concurrency,
            "UnreservedConcurrentExecutions": concurrency.saturating_sub(reserved),
        },
        "AccountUsage": {
            "FunctionCount": functions.len(),
            "TotalCodeSize": functions.iter().filter_map(size).map(u64::from).sum::<u64>(),
        },
    }))
}
