//! One identity provider: its addresses, its keys, and the tokens that it signs.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use jsonwebtoken::jwk::{Jwk, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey, Validation, decode, decode_header};
use muster_core::units::{Millis, Timestamp};
use muster_core::with_causes;
use parking_lot::Mutex;
use reqwest::Url;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use tokio::time::Instant;

use super::IdentityError;
use super::claims::Claims;
use super::config::{Identity, ProviderConfig};
use super::token_endpoint::Method;
use super::tokens::OneOrMany;

/// How long the provider may take for an answer.
const ANSWER_LIMIT: Duration = Duration::from_secs(5);
/// An answer of a provider is a few KB long.
const ANSWER_MAX: usize = 1 << 20;
/// The provider's keys are read again after this time.
const KEYS_FRESH: Duration = Duration::from_secs(3600);
/// If the provider does not answer, its keys are used for this long. A withdrawn key must expire eventually.
const KEYS_KEPT: Duration = Duration::from_secs(24 * 3600);
/// Anyone can send a token with an unknown key, so the provider is not asked more often than this.
const ASK_EVERY: Duration = Duration::from_secs(10);
/// How much the clocks of the provider and of this node may differ.
const CLOCK_LEEWAY_S: u64 = 60;

pub(super) struct Provider {
    pub(super) config: ProviderConfig,
    pub(super) client_secret: Option<String>,
    /// How the token endpoint last accepted the secret.
    pub(super) accepted_method: Mutex<Option<Method>>,
    pub(super) http: reqwest::Client,
    known: Mutex<Option<Arc<ProviderMetadata>>>,
    /// Held while the provider is asked.
    last_attempt: tokio::sync::Mutex<Option<Attempt>>,
}

/// A request for the provider's metadata.
struct Attempt {
    at: Instant,
    /// What those who find no metadata are told, until the provider may be asked again.
    failure: String,
}

impl std::fmt::Debug for Provider {
    /// Without the client's secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Provider").field("issuer", &self.config.issuer).finish_non_exhaustive()
    }
}

/// What the provider has published.
#[derive(Debug)]
pub(super) struct ProviderMetadata {
    pub(super) document: Discovery,
    keys: Vec<Jwk>,
    read_at: Instant,
}

impl ProviderMetadata {
    /// The key with this id that signs with this algorithm. A provider with one key may leave its id out.
    fn key(&self, id: Option<&str>, algorithm: Algorithm) -> Option<Jwk> {
        let fits = |key: &&Jwk| {
            let signs = !matches!(key.common.public_key_use, Some(PublicKeyUse::Encryption));
            let is_named = id.is_none_or(|id| key.common.key_id.as_deref() == Some(id));
            let family = DecodingKey::from_jwk(key).map(|key| key.family());
            signs && is_named && family.is_ok_and(|family| family == algorithm.family())
        };
        self.keys.iter().find(fits).cloned()
    }
}

/// The provider's description of itself, at `/.well-known/openid-configuration`.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Discovery {
    issuer: String,
    pub(super) jwks_uri: String,
    pub(super) authorization_endpoint: Option<String>,
    pub(super) token_endpoint: Option<String>,
    pub(super) userinfo_endpoint: Option<String>,
    #[serde(default, deserialize_with = "list_or_null")]
    pub(super) token_endpoint_auth_methods_supported: Vec<String>,
    #[serde(default, deserialize_with = "list_or_null")]
    pub(super) scopes_supported: Vec<String>,
}

fn list_or_null<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    Option::deserialize(from).map(Option::unwrap_or_default)
}

#[derive(Deserialize)]
struct KeySet {
    keys: Vec<Value>,
}

impl Provider {
    pub(super) fn new(config: &ProviderConfig) -> anyhow::Result<Self> {
        let http = http_client(config).with_context(|| format!("the identity provider {}", config.issuer))?;
        let secret = config.client_secret_file.as_deref().map(read_secret).transpose()?;
        let known = Mutex::default();
        let last_attempt = tokio::sync::Mutex::default();
        Ok(Provider {
            config: config.clone(),
            client_secret: secret,
            accepted_method: Mutex::default(),
            http,
            known,
            last_attempt,
        })
    }

    /// Whether a token that claims this issuer and audience is meant for this cluster.
    pub(super) fn accepts(&self, issuer: &str, audiences: &OneOrMany) -> bool {
        self.config.issuer == issuer && self.audiences().any(|audience| audiences.contains(audience))
    }

    fn audiences(&self) -> impl Iterator<Item = &String> {
        self.config.audiences.iter().chain(&self.config.client_id)
    }

    /// Checks the token of a service. Returns its identity and when it expires.
    pub(super) async fn service(&self, token: &str) -> Result<(Identity, Timestamp), IdentityError> {
        let claims = self.verify(token).await?;
        let seconds = claims.get("exp").and_then(Value::as_f64).unwrap_or_default();
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "a float is cut to the range"
        )]
        let expires_at =
            Timestamp((seconds as u64).saturating_mul(1_000)) + Millis::from_secs(CLOCK_LEEWAY_S);
        let identity =
            self.config.identity(&Claims::new(claims), |why| IdentityError::Refused(why.into()))?;
        Ok((identity, expires_at))
    }

    /// Checks a token's signature, issuer, audience and times.
    pub(super) async fn verify(&self, token: &str) -> Result<Map<String, Value>, IdentityError> {
        self.decode(token, |validation| validation.set_required_spec_claims(&["exp", "iss", "aud"])).await
    }

    /// The claims of something that the provider has signed. `adjust` says which must be present.
    pub(super) async fn decode(
        &self,
        token: &str,
        adjust: impl FnOnce(&mut Validation),
    ) -> Result<Map<String, Value>, IdentityError> {
        let refused = |why: &dyn std::fmt::Display| {
            IdentityError::Refused(format!("the token of {} is not valid: {why}", self.config.issuer))
        };
        let header = decode_header(token).map_err(|error| refused(&error))?;
        let key = self.key(header.kid.as_deref(), header.alg).await?;
        let key = key.ok_or_else(|| refused(&"its signing key is unknown"))?;
        let key = DecodingKey::from_jwk(&key).map_err(|error| refused(&error))?;
        let mut validation = Validation::new(header.alg);
        validation.leeway = CLOCK_LEEWAY_S;
        validation.validate_nbf = true;
        validation.set_issuer(&[&self.config.issuer]);
        validation.set_audience(&self.audiences().collect::<Vec<_>>());
        adjust(&mut validation);
        Ok(decode(token, &key, &validation).map_err(|error| refused(&error))?.claims)
    }

    /// The provider's key that a token names. If it is unknown, the provider may have a new one.
    async fn key(&self, id: Option<&str>, algorithm: Algorithm) -> Result<Option<Jwk>, IdentityError> {
        let known = self.known(KEYS_FRESH).await?;
        if let Some(key) = known.key(id, algorithm) {
            return Ok(Some(key));
        }
        let newer = self.known(known.read_at.elapsed()).await?;
        Ok(newer.key(id, algorithm))
    }

    pub(super) async fn metadata(&self) -> Result<Arc<ProviderMetadata>, IdentityError> {
        self.known(KEYS_FRESH).await
    }

    /// Reads the metadata if that is due. Returns whether it is fresh then.
    pub(super) async fn refresh(&self) -> bool {
        self.metadata().await.is_ok_and(|known| known.read_at.elapsed() < KEYS_FRESH)
    }

    /// The provider's metadata, read at most `fresh` ago. If the provider does not answer, the cached metadata.
    async fn known(&self, fresh: Duration) -> Result<Arc<ProviderMetadata>, IdentityError> {
        let present = || self.known.lock().clone();
        let is_fresh = |known: &Arc<ProviderMetadata>| known.read_at.elapsed() < fresh;
        if let Some(known) = present().filter(is_fresh) {
            return Ok(known);
        }
        let mut last_attempt = self.last_attempt.lock().await;
        // Another request may have read it meanwhile.
        if let Some(known) = present().filter(is_fresh) {
            return Ok(known);
        }
        let kept_or = |error| present().filter(|known| known.read_at.elapsed() < KEYS_KEPT).ok_or(error);
        if let Some(recent) = last_attempt.as_ref().filter(|last| last.at.elapsed() < ASK_EVERY) {
            return kept_or(IdentityError::Unavailable(recent.failure.clone()));
        }
        // This stays if the request is cancelled.
        let failure = format!("the identity provider {} did not respond a moment ago", self.config.issuer);
        let attempt = last_attempt.insert(Attempt { at: Instant::now(), failure });
        match self.discover().await {
            Ok(known) => {
                let known = Arc::new(known);
                *self.known.lock() = Some(Arc::clone(&known));
                Ok(known)
            }
            Err(error) => {
                tracing::warn!(issuer = self.config.issuer, %error, "the metadata of an identity provider cannot be fetched");
                attempt.failure = error.to_string();
                kept_or(error)
            }
        }
    }

    async fn discover(&self) -> Result<ProviderMetadata, IdentityError> {
        let issuer = &self.config.issuer;
        let url = format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/'));
        let document: Discovery = self.read(&url, self.http.get(&url)).await?;
        if document.issuer != *issuer {
            let other = &document.issuer;
            return Err(IdentityError::Unavailable(format!("{issuer} says that its issuer is `{other}`")));
        }
        let KeySet { keys } = self.read(&document.jwks_uri, self.http.get(&document.jwks_uri)).await?;
        // RFC 7517, section 5: a key of an unknown kind does not spoil the others.
        let keys = keys.into_iter().filter_map(|key| serde_json::from_value(key).ok()).collect();
        Ok(ProviderMetadata { document, keys, read_at: Instant::now() })
    }

    pub(super) async fn read<T: DeserializeOwned>(
        &self,
        url: &str,
        request: reqwest::RequestBuilder,
    ) -> Result<T, IdentityError> {
        let body = self.fetch(url, request.header(http::header::ACCEPT, "application/json")).await?;
        serde_json::from_slice(&body).map_err(|error| self.unavailable(url, &error))
    }

    pub(super) async fn fetch(
        &self,
        url: &str,
        request: reqwest::RequestBuilder,
    ) -> Result<Vec<u8>, IdentityError> {
        let issuer = &self.config.issuer;
        let unavailable = |error: &dyn std::fmt::Display| self.unavailable(url, error);
        let broken = |error: reqwest::Error| unavailable(&with_causes(&error.without_url()));
        let mut response = request.send().await.map_err(broken)?;
        let status = response.status();
        let mut text = Vec::new();
        while let Some(part) = response.chunk().await.map_err(broken)? {
            if text.len() + part.len() > ANSWER_MAX {
                return Err(unavailable(&"its response is too long"));
            }
            text.extend_from_slice(&part);
        }
        let is_passing =
            [http::StatusCode::PROXY_AUTHENTICATION_REQUIRED, http::StatusCode::TOO_MANY_REQUESTS];
        if status.is_client_error() && !is_passing.contains(&status) {
            let reported = String::from_utf8_lossy(&text).chars().take(400).collect::<String>();
            return Err(IdentityError::Refused(format!(
                "{issuer} refused the request ({status}): {reported}"
            )));
        }
        if !status.is_success() {
            return Err(unavailable(&status));
        }
        Ok(text)
    }

    pub(super) fn unavailable(&self, url: &str, error: &dyn std::fmt::Display) -> IdentityError {
        let why = muster_outbound::rule().explain(url, error);
        let remedy = if why.contains("UnknownIssuer") {
            ". If it has a private CA, add that to the system's or to `ca_file` in `[[oidc]]`, and then restart the node"
        } else {
            ""
        };
        IdentityError::Unavailable(format!(
            "the identity provider {} cannot be read: {why}{remedy}",
            self.config.issuer
        ))
    }

    pub(super) fn lacks(&self, field: &str) -> IdentityError {
        IdentityError::Unavailable(format!("{} publishes no `{field}`", self.config.issuer))
    }
}

fn read_secret(file: &Path) -> anyhow::Result<String> {
    let text = muster_files::text::read(file);
    let text = text.with_context(|| format!("cannot read `client_secret_file` {}", file.display()))?;
    Ok(text.trim().to_owned())
}

fn http_client(config: &ProviderConfig) -> anyhow::Result<reqwest::Client> {
    let client = muster_net::web_client::builder(config.ca_file.as_deref())?.timeout(ANSWER_LIMIT);
    let client = muster_outbound::rule().apply(client);
    let _valid: Url = config.issuer.parse().context("`issuer` is not a URL")?;
    client.build().context("cannot create an HTTP client")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_unknown_authority_asks_for_a_restart() {
        let config = "issuer = 'https://localhost'\nclient_id = 'muster'\nrules = []";
        let provider = Provider::new(&toml::from_str(config).unwrap()).unwrap();
        for (cause, asks) in [("UnknownIssuer", true), ("Expired", false)] {
            let error = format!("invalid peer certificate: {cause}");
            let message = provider.unavailable("https://localhost", &error).to_string();
            assert_eq!(message.contains("restart the node"), asks, "{message}");
        }
    }
}
