//! Accounts, their keys and their grants.

use muster_api::{Account, AccountLimits, Action, CreateKey, CreatedKey, Grant, Key, Limits, Role, view};
use serde_json::{Value, json};

use crate::unknown::updated;
use crate::{Client, Error};

impl Client {
    /// Creates an account. The client never retries this after sending it: after an error, check whether the
    /// account exists.
    pub async fn create_account(&self, name: &str, role: Role) -> Result<Account, Error> {
        self.post(&["v1", "accounts"], &json!({ "name": name, "role": role })).await
    }

    pub async fn accounts(&self) -> Result<Vec<Account>, Error> {
        self.get(&["v1", "accounts"], &[]).await
    }

    pub async fn account(&self, name: &str) -> Result<Account, Error> {
        self.get(&["v1", "accounts", name], &[]).await
    }

    /// Changes an account's role.
    pub async fn set_role(&self, name: &str, role: Role) -> Result<Account, Error> {
        self.patch(&["v1", "accounts", name], &json!({ "role": role })).await
    }

    /// The limits of an account and what it uses now.
    pub async fn limits(&self, name: &str) -> Result<AccountLimits, Error> {
        self.get_response(&["v1", "accounts", name, "limits"], &[]).await?.json_with(read_limits)
    }

    /// Replaces all limits of an account. `None` restores the default.
    pub async fn set_limits(&self, name: &str, limits: &Limits) -> Result<AccountLimits, Error> {
        self.put_response(&["v1", "accounts", name, "limits"], &[], limits).await?.json_with(read_limits)
    }

    /// Changes some limits of an account, as [`update_function`](Self::update_function) changes a function.
    pub async fn update_limits(
        &self,
        name: &str,
        change: impl FnOnce(&mut Limits),
    ) -> Result<AccountLimits, Error> {
        let path = ["v1", "accounts", name, "limits"];
        let present = self.get_for_update(&path).await?;
        let mut set: serde_json::Map<String, Value> = present.json()?;
        set.retain(|field, _| !matches!(field.as_str(), "in_effect" | "used" | "warning"));
        // Nothing of this is shown, and the update keeps the limits that this client does not know.
        let read = view::read(&present.json()?)
            .map_err(|error| present.malformed("the body is not the expected JSON", Some(error)))?;
        let limits = updated(set.into(), read, change)?;
        self.put_response(&path, &[], &limits).await?.json_with(read_limits)
    }

    pub async fn delete_account(&self, name: &str) -> Result<(), Error> {
        self.delete(&["v1", "accounts", name], &[]).await
    }

    /// Creates a key. Only this response contains its secret. The client never retries this after sending
    /// it: after an error, revoke any key whose response was lost.
    pub async fn create_key(&self, account: &str, create: &CreateKey) -> Result<CreatedKey, Error> {
        self.post(&["v1", "accounts", account, "keys"], create).await
    }

    pub async fn keys(&self, account: &str) -> Result<Vec<Key>, Error> {
        self.get(&["v1", "accounts", account, "keys"], &[]).await
    }

    /// Replaces a key by a new one. The old key still works for `overlap_ms`. As with [`create_key`](Self::create_key),
    /// the client never retries this after sending it.
    pub async fn rotate_key(
        &self,
        account: &str,
        id: &str,
        overlap_ms: Option<u64>,
    ) -> Result<CreatedKey, Error> {
        self.post(&["v1", "accounts", account, "keys", id, "rotate"], &json!({ "overlap_ms": overlap_ms }))
            .await
    }

    /// Revokes a key. When this returns, every node refuses the key.
    pub async fn revoke_key(&self, account: &str, id: &str) -> Result<(), Error> {
        self.delete(&["v1", "accounts", account, "keys", id], &[]).await
    }

    /// Lets an account use the functions whose names match `pattern`. Replaces an earlier grant for the same
    /// pattern.
    pub async fn put_grant(&self, account: &str, pattern: &str, actions: &[Action]) -> Result<Grant, Error> {
        let body = json!({ "actions": actions });
        let (_, grant) = self.put(&["v1", "accounts", account, "grants", pattern], &[], &body).await?;
        Ok(grant)
    }

    /// Adds actions to a grant, or creates it. Keeps the actions that only newer clients know.
    pub async fn extend_grant(
        &self,
        account: &str,
        pattern: &str,
        actions: &[Action],
    ) -> Result<Grant, Error> {
        let present: Value = match self.get_for_update(&["v1", "accounts", account]).await {
            // An owner may not read the account, but the grants on its function.
            Err(error) if error.status() == Some(403) => {
                match self.get_for_update(&["v1", "functions", pattern, "grants"]).await {
                    // The request below says why it is refused.
                    Err(error) if matches!(error.status(), Some(400 | 403 | 404)) => Value::Null,
                    grants => grants?.json()?,
                }
            }
            found => found?.json::<Value>()?["grants"].take(),
        };
        let is_it = |grant: &&Value| {
            grant["pattern"] == pattern && grant.get("account").is_none_or(|it| it == account)
        };
        let grant = present.as_array().into_iter().flatten().find(is_it);
        let mut all = grant.and_then(|grant| grant["actions"].as_array()).cloned().unwrap_or_default();
        all.extend(actions.iter().map(|action| json!(action)));
        all.sort_by_cached_key(Value::to_string);
        all.dedup();
        Ok(self
            .put(&["v1", "accounts", account, "grants", pattern], &[], &json!({ "actions": all }))
            .await?
            .1)
    }

    /// Deletes a grant. When this returns, every node refuses requests that relied on it.
    pub async fn delete_grant(&self, account: &str, pattern: &str) -> Result<(), Error> {
        self.delete(&["v1", "accounts", account, "grants", pattern], &[]).await
    }
}

fn read_limits(json: &Value) -> serde_json::Result<AccountLimits> {
    let mut limits = AccountLimits::default();
    limits.set = view::read(json)?;
    limits.in_effect = view::read(&json["in_effect"])?;
    limits.used = view::read(&json["used"])?;
    limits.warning = view::read(&json["warning"])?;
    Ok(limits)
}
