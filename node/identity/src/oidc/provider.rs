//! One identity provider: its addresses, its keys, and the tokens that it signs.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use jsonwebtoken::jwk::{Jwk, JwkSet, PublicKeyUse};
use jsonwebtoken::{Algorithm, DecodingKey, Validation, decode, decode_header};
use muster_core::units::{Millis, Timestamp};
use muster_core::with_causes;
use parking_lot::Mutex;
use reqwest::Url;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use tokio::time::Instant;

use super::IdentityError;
use super::config::{Identity, ProviderConfig};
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
    client_secret: Option<String>,
    http: reqwest::Client,
    known: Mutex<Option<Arc<ProviderMetadata>>>,
    /// When the provider was asked last. Held while it is asked.
    asked_at: tokio::sync::Mutex<Option<Instant>>,
}

impl std::fmt::Debug for Provider {
    /// Without the client's secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Provider").field("issuer", &self.config.issuer).finish_non_exhaustive()
    }
}

/// What the provider has published.
#[derive(Debug)]
struct ProviderMetadata {
    document: Discovery,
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
struct Discovery {
    issuer: String,
    jwks_uri: String,
    authorization_endpoint: Option<String>,
    token_endpoint: Option<String>,
}

/// What a browser needs to sign in.
#[derive(Clone, Debug)]
pub struct Endpoints {
    pub authorization: String,
    pub client_id: String,
    pub scope: String,
}

/// What a browser brings back from the provider, and the secret of the program that has sent it there (RFC 7636).
#[expect(missing_debug_implementations, reason = "it holds secrets")]
pub struct Code {
    pub code: String,
    pub verifier: String,
    pub redirect_uri: String,
}

impl Provider {
    pub(super) fn new(config: &ProviderConfig) -> anyhow::Result<Self> {
        let http = http_client(config).with_context(|| format!("the identity provider {}", config.issuer))?;
        let secret = config.client_secret_file.as_deref().map(read_secret).transpose()?;
        let (known, asked_at) = (Mutex::default(), tokio::sync::Mutex::default());
        Ok(Provider { config: config.clone(), client_secret: secret, http, known, asked_at })
    }

    /// Whether a token that claims this issuer and audience is meant for this cluster.
    pub(super) fn accepts(&self, issuer: &str, audiences: &OneOrMany) -> bool {
        self.config.issuer == issuer && self.audiences().any(|audience| audiences.contains(audience))
    }

    fn audiences(&self) -> impl Iterator<Item = &String> {
        self.config.audiences.iter().chain(&self.config.client_id)
    }

    /// Checks a token's signature, issuer, audience and times. Returns its identity and when it expires.
    pub(super) async fn verify(&self, token: &str) -> Result<(Identity, Timestamp), IdentityError> {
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
        validation.set_required_spec_claims(&["exp", "iss", "aud"]);
        let claims = decode::<Map<String, Value>>(token, &key, &validation);
        let claims = claims.map_err(|error| refused(&error))?.claims;
        let seconds = claims.get("exp").and_then(Value::as_f64).unwrap_or_default();
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "a float is cut to the range"
        )]
        let expires_at =
            Timestamp((seconds as u64).saturating_mul(1_000)) + Millis::from_secs(CLOCK_LEEWAY_S);
        let identity = self.config.identity(&claims).map_err(IdentityError::Refused)?;
        let no_rule = || IdentityError::Refused("no rule of this cluster accepts the token".into());
        Ok((identity.ok_or_else(no_rule)?, expires_at))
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

    pub(super) async fn endpoints(&self) -> Result<Endpoints, IdentityError> {
        let known = self.known(KEYS_FRESH).await?;
        let authorization = known.document.authorization_endpoint.clone();
        Ok(Endpoints {
            authorization: authorization.ok_or_else(|| self.lacks("authorization_endpoint"))?,
            client_id: self.config.client_id.clone().unwrap_or_default(),
            scope: self.config.scopes.join(" "),
        })
    }

    /// Exchanges the code of a sign-in for the person's token.
    pub(super) async fn redeem(&self, code: &Code) -> Result<String, IdentityError> {
        #[derive(Serialize)]
        struct Form<'a> {
            grant_type: &'a str,
            code: &'a str,
            redirect_uri: &'a str,
            client_id: &'a str,
            code_verifier: &'a str,
            #[serde(skip_serializing_if = "Option::is_none")]
            client_secret: Option<&'a str>,
        }
        #[derive(Deserialize)]
        struct Tokens {
            id_token: String,
        }
        let known = self.known(KEYS_FRESH).await?;
        let endpoint = known.document.token_endpoint.as_deref();
        let endpoint = endpoint.ok_or_else(|| self.lacks("token_endpoint"))?;
        let form = Form {
            grant_type: "authorization_code",
            code: &code.code,
            redirect_uri: &code.redirect_uri,
            client_id: self.config.client_id.as_deref().unwrap_or_default(),
            code_verifier: &code.verifier,
            client_secret: self.client_secret.as_deref(),
        };
        let tokens: Tokens = self.read(endpoint, self.http.post(endpoint).form(&form)).await?;
        Ok(tokens.id_token)
    }

    /// The provider's metadata, read at most `fresh` ago. If the provider does not answer, the cached metadata.
    async fn known(&self, fresh: Duration) -> Result<Arc<ProviderMetadata>, IdentityError> {
        let present = || self.known.lock().clone();
        let is_fresh = |known: &Arc<ProviderMetadata>| known.read_at.elapsed() < fresh;
        if let Some(known) = present().filter(is_fresh) {
            return Ok(known);
        }
        let mut asked_at = self.asked_at.lock().await;
        // Another request may have read it meanwhile.
        if let Some(known) = present().filter(is_fresh) {
            return Ok(known);
        }
        let may_ask = asked_at.is_none_or(|at| at.elapsed() >= ASK_EVERY);
        let read = match may_ask {
            true => {
                *asked_at = Some(Instant::now());
                self.discover().await
            }
            false => Err(IdentityError::Unavailable(format!(
                "the identity provider {} did not respond a moment ago",
                self.config.issuer
            ))),
        };
        match read {
            Ok(known) => {
                let known = Arc::new(known);
                *self.known.lock() = Some(Arc::clone(&known));
                Ok(known)
            }
            Err(error) => {
                if may_ask {
                    tracing::warn!(issuer = self.config.issuer, %error, "an identity provider cannot be read");
                }
                present().filter(|known| known.read_at.elapsed() < KEYS_KEPT).ok_or(error)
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
        let JwkSet { keys } = self.read(&document.jwks_uri, self.http.get(&document.jwks_uri)).await?;
        Ok(ProviderMetadata { document, keys, read_at: Instant::now() })
    }

    async fn read<T: DeserializeOwned>(
        &self,
        url: &str,
        request: reqwest::RequestBuilder,
    ) -> Result<T, IdentityError> {
        let issuer = &self.config.issuer;
        let unavailable = |error: &dyn std::fmt::Display| {
            let why = muster_outbound::rule().explain(url, error);
            IdentityError::Unavailable(format!("the identity provider {issuer} cannot be read: {why}"))
        };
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
        if status.is_client_error() && status != http::StatusCode::PROXY_AUTHENTICATION_REQUIRED {
            let reported = String::from_utf8_lossy(&text).chars().take(200).collect::<String>();
            return Err(IdentityError::Refused(format!(
                "{issuer} refused the request ({status}): {reported}"
            )));
        }
        if !status.is_success() {
            return Err(unavailable(&status));
        }
        serde_json::from_slice(&text).map_err(|error| unavailable(&error))
    }

    fn lacks(&self, field: &str) -> IdentityError {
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
