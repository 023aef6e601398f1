//! Accounts with their keys and grants. Keys are hashed alike in both releases.

use std::collections::BTreeMap;

use muster_core::accounts::{Actions, KeyHash, Limits, Pattern, Role};
use muster_core::ids::{AccountName, KeyId};
use muster_core::units::Timestamp;
use serde::{Deserialize, Serialize};

use super::Empty;

#[derive(Serialize, Deserialize)]
pub(super) struct Accounts {
    by_name: BTreeMap<AccountName, Account>,
    key_owners: BTreeMap<KeyId, AccountName>,
    #[serde(skip_deserializing)]
    changes: Empty,
    #[serde(skip_deserializing)]
    deleted: Empty,
}

#[derive(Serialize, Deserialize)]
struct Account {
    role: Role,
    created_at: Timestamp,
    keys: BTreeMap<KeyId, Key>,
    grants: BTreeMap<Pattern, Actions>,
    #[serde(skip_deserializing)]
    limits: Limits,
    #[serde(skip_deserializing)]
    usage_from: Empty,
    #[serde(skip_deserializing)]
    subject: Empty,
}

#[derive(Serialize, Deserialize)]
struct Key {
    hash: KeyHash,
    created_at: Timestamp,
    expires_at: Option<Timestamp>,
    #[serde(skip_deserializing)]
    name: Empty,
    #[serde(skip_deserializing)]
    last_used_at: Empty,
    #[serde(skip_deserializing)]
    encrypted: Empty,
}
