//! Who signs in with a browser: the claims of the ID token, completed from where providers keep the others by default.

use std::collections::BTreeMap;

use muster_core::accounts::{Accounts, KEY_NAME_MAX, Link};
use muster_core::ids::AccountName;
use muster_core::teams::MemberRole;
use serde_json::{Map, Value};

use super::IdentityError;
use super::claims::{self, Claims};
use super::config::Identity;
use super::provider::{Discovery, Provider};
use super::token_endpoint::Code;
use super::tokens::unverified_issuer;

/// Keycloak puts these only into the access token. Its other claims, such as `scope`, are left out, because rules for
/// services use them.
const ROLE_CLAIMS: [&str; 2] = ["realm_access", "resource_access"];

/// What a browser needs to sign in.
#[derive(Clone, Debug)]
pub struct Endpoints {
    pub authorization: String,
    pub client_id: String,
    pub scope: String,
}

/// Someone whom the provider has signed in.
pub(super) struct Person {
    /// An error if the rules refuse them.
    pub(super) identity: Result<Identity, IdentityError>,
    /// Their issuer and subject.
    pub(super) link: Option<Link>,
    /// For the audit log.
    pub(super) name: Box<str>,
    /// Their teams by the claims that were read.
    pub(super) teams: BTreeMap<AccountName, MemberRole>,
    /// Why claims that decide about teams may be missing.
    pub(super) doubt: Option<IdentityError>,
    /// Why claims that decide about the rule may be missing.
    pub(super) doubt_of_rule: Option<IdentityError>,
}

impl Provider {
    pub(super) async fn endpoints(&self) -> Result<Endpoints, IdentityError> {
        let known = self.metadata().await?;
        let authorization = known.document.authorization_endpoint.clone();
        Ok(Endpoints {
            authorization: authorization.ok_or_else(|| self.lacks("authorization_endpoint"))?,
            client_id: self.config.client_id.clone().unwrap_or_default(),
            scope: match &self.config.scopes {
                Some(scopes) => scopes.join(" "),
                None => self.default_scope(&known.document).to_owned(),
            },
        })
    }

    fn default_scope(&self, document: &Discovery) -> &'static str {
        let offers = |scope: &str| document.scopes_supported.iter().any(|offered| offered == scope);
        let used =
            || self.config.rules.iter().flat_map(|rule| rule.claim_names()).chain(self.config.team_claims());
        // Keycloak lists the scopes of all clients, and refuses those that this one does not have.
        let is_keycloak = document.jwks_uri.ends_with("/protocol/openid-connect/certs");
        if offers("groups") && !is_keycloak && used().any(|claim| claim == "groups") {
            // Okta and Authelia release the claim only with this scope.
            "openid profile email groups"
        } else if offers("openid") && !offers("profile") && used().all(|claim| claim == "sub") {
            // Ory Hydra's clients have no other scope of OpenID Connect by default.
            "openid"
        } else {
            "openid profile email"
        }
    }

    /// Redeems the code of a sign-in, and applies the rules.
    pub(super) async fn person(&self, code: &Code, accounts: &Accounts) -> Result<Person, IdentityError> {
        let tokens = self.redeem(code).await?;
        let mut claims = Claims::new(self.verify(&tokens.id_token).await?);
        let mut failure = None;
        if let Some(access_token) = &tokens.access_token
            && let Some(subject) = claims.text("sub")
        {
            let is_same = |source: &Map<String, Value>| {
                source.get("sub").and_then(claims::text).as_ref() == Some(&subject)
            };
            if let Some(mut source) = self.access_claims(access_token, &claims).await.filter(is_same) {
                source.retain(|name, _| ROLE_CLAIMS.contains(&name.as_str()));
                claims.add(source);
            }
            let issuer = &self.config.issuer;
            let lacks_email = claims.email().is_none_or(|email| !email.is_verified)
                && accounts.awaits_email(issuer)
                && accounts.of_person(&Link::subject(issuer, &subject), None).is_none();
            match self.user_info(access_token, &claims, lacks_email).await {
                // OpenID Connect Core, section 5.3.2.
                Ok(Some(source)) if !is_same(&source) => {
                    let why = "the provider's UserInfo names another `sub` than its ID token";
                    return Err(IdentityError::Refused(why.into()));
                }
                Ok(source) => source.into_iter().for_each(|source| claims.add(source)),
                // It may be on a host that the nodes cannot reach, as Entra's is, while the ID token is enough for a rule.
                Err(error) => {
                    tracing::warn!(issuer = self.config.issuer, %error, "the UserInfo endpoint of an identity provider cannot be read");
                    failure = Some(error);
                }
            }
        }
        let refuse = |why: &str| failure.clone().unwrap_or_else(|| self.refusal(why, &claims));
        let name = name_of(&claims);
        let identity = self.config.identity(&claims, refuse);
        let link = claims.text("sub").map(|subject| Link::subject(&self.config.issuer, &subject));
        let overflow =
            || claims.has("_claim_names.groups").then(|| self.refusal("your groups are unknown", &claims));
        let missing = self.config.missing_claims(&claims);
        let lacks_groups = || if missing.contains("groups") { overflow() } else { None };
        let doubt_of_rule = if missing.is_empty() { None } else { failure.clone().or_else(lacks_groups) };
        let doubt = if self.config.team_claims().any(|name| !claims.has(name)) {
            failure.or_else(overflow)
        } else {
            None
        };
        Ok(Person { identity, link, name, teams: self.config.teams_of(&claims), doubt, doubt_of_rule })
    }

    fn refusal(&self, why: &str, claims: &Claims) -> IdentityError {
        let missing = self.config.missing_claims(claims);
        let hint = if claims.has("_claim_names.groups") && missing.contains("groups") {
            ": you are in too many groups for a token. An admin of the provider can limit the claim to the application's groups".into()
        } else if missing.is_empty() {
            String::new()
        } else {
            format!(": the provider sent no claim `{}`", missing.into_iter().collect::<Vec<_>>().join("`, `"))
        };
        IdentityError::Refused(format!("{why}{hint}"))
    }

    /// The claims of an access token that this provider has signed, if a rule needs roles. Most are opaque.
    async fn access_claims(&self, token: &str, known: &Claims) -> Option<Map<String, Value>> {
        let is_role = |name: &&str| ROLE_CLAIMS.iter().any(|role| name.starts_with(role));
        let is_own = unverified_issuer(token).is_some_and(|(issuer, _)| issuer == self.config.issuer);
        if !is_own || !self.config.missing_claims(known).iter().any(is_role) {
            return None;
        }
        // Its audiences are other services.
        self.decode(token, |validation| validation.validate_aud = false).await.ok()
    }

    /// `None` if the provider has no such endpoint, or no further claim could change which rule or link applies.
    async fn user_info(
        &self,
        access_token: &str,
        known: &Claims,
        lacks_email: bool,
    ) -> Result<Option<Map<String, Value>>, IdentityError> {
        let metadata = self.metadata().await?;
        let endpoint = metadata.document.userinfo_endpoint.as_deref();
        let Some(endpoint) = endpoint else {
            return Ok(None);
        };
        if !lacks_email && self.config.missing_claims(known).is_empty() {
            return Ok(None);
        }
        let body = self.fetch(endpoint, self.http.get(endpoint).bearer_auth(access_token)).await?;
        match serde_json::from_slice(&body) {
            Ok(claims) => Ok(Some(claims)),
            // A client can be registered for signed responses, which need not expire.
            Err(_) if body.starts_with(b"ey") => {
                let token = String::from_utf8_lossy(&body);
                self.decode(token.trim(), |validation| validation.required_spec_claims.clear())
                    .await
                    .map(Some)
            }
            Err(error) => Err(self.unavailable(endpoint, &error)),
        }
    }
}

/// Names someone whom the provider has signed in. The listener's line has only an address, and omits repetitions.
pub(super) fn log_refusal(person: &str, error: &IdentityError) {
    // As strings, both fields are escaped.
    let why = error.to_string();
    tracing::warn!(person, why = why.as_str(), "a person's sign-in was refused");
}

/// People may choose their names, so the subject comes first.
fn name_of(claims: &Claims) -> Box<str> {
    let short = |text: String| text.chars().take(KEY_NAME_MAX).collect::<String>().replace('`', "'");
    let subject = claims.text("sub").map(short).unwrap_or_default();
    match claims.text("preferred_username").or_else(|| claims.text("email")).map(short) {
        Some(name) if name != subject => format!("`{subject}` (`{name}`)").into(),
        _ => format!("`{subject}`").into(),
    }
}
