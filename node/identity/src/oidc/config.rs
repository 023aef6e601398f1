//! Which identity providers a node trusts, and which accounts their users get.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use anyhow::{Context, ensure};
use muster_core::accounts::{Role, glob};
use muster_core::ids::{AccountName, NAME_MAX};
use muster_core::teams::MemberRole;
use muster_core::units::Timestamp;
use serde::Deserialize;

use super::IdentityError;
use super::claims::{self, Claims, Email};

const NO_RULE: &str =
    "no rule of this cluster accepts the token, so ask an admin which group or role you need";

/// An OpenID Connect provider through which people and services sign in. All nodes need the same providers. Each needs
/// `client_id` or `audiences`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ProviderConfig {
    /// The issuer URL in the provider's tokens. It must begin with `https://`, unless the provider is on this host.
    pub issuer: String,
    /// This cluster's client id at the provider, for people who sign in with `muster login --oidc` or in the dashboard.
    pub client_id: Option<String>,
    /// A file with the client secret, if the provider requires one.
    pub client_secret_file: Option<PathBuf>,
    /// The accepted audiences of tokens that services send in place of an API key, besides `client_id`.
    #[serde(default)]
    pub audiences: Vec<String>,
    /// The OAuth scopes that are requested when people sign in. If absent, `openid`, `profile` and `email`, and `groups` if
    /// a rule uses that claim and the provider offers the scope.
    pub scopes: Option<Vec<String>>,
    /// A PEM file with the certificate authorities to trust for the provider. If absent, the system's.
    pub ca_file: Option<PathBuf>,
    /// The first matching rule applies. A token that matches none is refused.
    pub rules: Vec<Rule>,
    /// These entries apply each time a person signs in, and both add and remove memberships.
    #[serde(default)]
    pub teams: Vec<TeamRule>,
}

/// Makes people members of a team, if they have an account of their own. Of several matching entries for one team, the
/// highest role applies.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TeamRule {
    /// Claims that the person must all have, written as in `rules`.
    #[serde(deserialize_with = "claims::patterns")]
    pub claims: BTreeMap<String, String>,
    /// An existing account.
    pub team: String,
    /// The member's role. If absent, `developer`.
    pub role: Option<MemberRoleName>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberRoleName {
    Viewer,
    Developer,
    Manager,
}

/// Maps tokens to an account, which is created at its first sign-in. A rule needs either `account` or `account_claim`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rule {
    /// Claims that the token must all have. `*` matches any characters. If a claim is a list, one of its values must
    /// match. A dot names a nested claim, as in `realm_access.roles`.
    #[serde(default, deserialize_with = "claims::patterns")]
    pub claims: BTreeMap<String, String>,
    /// The account for all tokens that match this rule, unless an admin has linked their subject to another.
    pub account: Option<String>,
    /// The claim that holds the account's name, such as `preferred_username`. It may be nested, or a number.
    /// Characters that a name cannot have become `-`. It names only new accounts: a person who has one keeps it.
    pub account_claim: Option<String>,
    /// The role that each sign-in gives the account, unless an admin has pinned another. If absent, `user`. Rules that name the
    /// same `account` with different roles only choose that of a new one.
    pub role: Option<RoleName>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RoleName {
    User,
    Admin,
    Operator,
    Developer,
    Invoker,
    Billing,
    Auditor,
}

/// Whose a token is, and what the first matching rule gives them.
#[derive(Clone, Debug)]
pub(super) struct Identity {
    pub(super) issuer: String,
    /// The token of a service need not have one.
    pub(super) subject: Option<String>,
    pub(super) email: Option<Email>,
    pub(super) naming: Naming,
    pub(super) role: Option<Role>,
    /// The claim `iat`, if the token has it.
    pub(super) issued_at: Timestamp,
}

/// The account that a rule names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Naming {
    /// From `account`.
    Shared(AccountName),
    /// From `account_claim`. An error matters only to a person who has no account yet.
    Personal(Result<AccountName, IdentityError>),
}

impl ProviderConfig {
    pub fn validate(&self) -> anyhow::Result<()> {
        let url: http::Uri = self.issuer.parse().context("`issuer` is not a URL")?;
        ensure!(
            url.scheme_str() == Some("https") || is_on_this_host(&self.issuer),
            "`issuer` must begin with `https://`: without TLS, an attacker could change its responses and sign in as anyone"
        );
        ensure!(
            self.client_id.is_some() || !self.audiences.is_empty(),
            "set `client_id` for people or `audiences` for services, otherwise no token is accepted"
        );
        ensure!(!self.rules.is_empty(), "`rules` must say which accounts the provider's users get");
        for rule in &self.rules {
            ensure!(
                rule.account.is_some() != rule.account_claim.is_some(),
                "each of `rules` needs either `account` or `account_claim`"
            );
            if let Some(account) = &rule.account {
                AccountName::new(account).context("`rules.account`")?;
            }
        }
        for rule in &self.teams {
            AccountName::new(&rule.team).context("`teams.team`")?;
        }
        Ok(())
    }

    /// Whether a rule has this account: for services, for certain people, or as a team.
    pub(crate) fn has_rule_for(&self, account: &AccountName) -> bool {
        self.rules.iter().any(|rule| rule.account.as_deref() == Some(account.as_str()))
            || self.teams.iter().any(|rule| rule.team == account.as_str())
    }

    /// The account and the role of each rule that has an `account`.
    pub(super) fn shared_accounts(&self) -> impl Iterator<Item = (&str, Option<Role>)> {
        self.rules.iter().filter_map(|rule| Some((rule.account.as_deref()?, rule.role.map(RoleName::role))))
    }

    /// The claims that `teams` uses.
    pub(super) fn team_claims(&self) -> impl Iterator<Item = &str> {
        self.teams.iter().flat_map(|rule| rule.claims.keys()).map(String::as_str)
    }

    pub(super) fn teams_of(&self, claims: &Claims) -> BTreeMap<AccountName, MemberRole> {
        let matching = self.teams.iter().filter(|rule| fits(&rule.claims, claims));
        let mut teams: Vec<_> = matching
            .filter_map(|rule| {
                let role = match rule.role {
                    Some(MemberRoleName::Viewer) => MemberRole::Viewer,
                    Some(MemberRoleName::Developer) | None => MemberRole::Developer,
                    Some(MemberRoleName::Manager) => MemberRole::Manager,
                };
                Some((AccountName::new(&rule.team).ok()?, role))
            })
            .collect();
        // The map keeps the last entry of each team.
        teams.sort();
        teams.into_iter().collect()
    }

    /// The claims whose absence could decide which rule applies, which account it names, or which teams that has.
    pub(super) fn missing_claims(&self, claims: &Claims) -> BTreeSet<&str> {
        let count =
            self.rules.iter().position(|rule| rule.fits(claims)).map_or(self.rules.len(), |at| at + 1);
        self.rules[..count]
            .iter()
            .flat_map(Rule::claim_names)
            .chain(self.team_claims())
            .filter(|name| !claims.has(name))
            .collect()
    }

    /// The identity that the rules assign to verified claims. `refuse` makes the error for a reason.
    pub(super) fn identity(
        &self,
        claims: &Claims,
        refuse: impl Fn(&str) -> IdentityError,
    ) -> Result<Identity, IdentityError> {
        let rule = self.rules.iter().find(|rule| rule.fits(claims)).ok_or_else(|| refuse(NO_RULE))?;
        let parse = |name: &str| AccountName::new(name).map_err(|error| refuse(&error.to_string()));
        let naming = match &rule.account_claim {
            None => Naming::Shared(parse(rule.account.as_deref().unwrap_or_default())?),
            Some(claim) => Naming::Personal(match claims.text(claim) {
                Some(text) => parse(&account_name(&text)),
                None => {
                    Err(refuse(&format!("the token has no claim `{claim}`, which the account's name needs")))
                }
            }),
        };
        let issued_s = claims.text("iat").and_then(|seconds| seconds.parse::<u64>().ok());
        Ok(Identity {
            issuer: self.issuer.clone(),
            subject: claims.text("sub"),
            email: claims.email(),
            naming,
            role: rule.role.map(RoleName::role),
            issued_at: Timestamp(issued_s.unwrap_or(0).saturating_mul(1_000)),
        })
    }
}

/// Whether a URL is on this host, so that requests cannot be changed in transit.
fn is_on_this_host(url: &str) -> bool {
    let host = url.parse::<http::Uri>().ok().and_then(|url| Some(url.host()?.to_owned()));
    host.is_some_and(|host| matches!(host.as_str(), "localhost" | "127.0.0.1" | "[::1]"))
}

/// The nearest name that an account can have.
fn account_name(text: &str) -> String {
    let valid = |c: char| if c.is_ascii_alphanumeric() || c == '_' { c.to_ascii_lowercase() } else { '-' };
    let name: String = text.chars().map(valid).take(NAME_MAX).collect();
    name.trim_matches(['-', '_']).to_owned()
}

impl Rule {
    pub(super) fn claim_names(&self) -> impl Iterator<Item = &str> {
        self.claims.keys().chain(&self.account_claim).map(String::as_str)
    }

    fn fits(&self, claims: &Claims) -> bool {
        fits(&self.claims, claims)
    }
}

fn fits(patterns: &BTreeMap<String, String>, claims: &Claims) -> bool {
    patterns.iter().all(|(name, pattern)| claims.texts(name).any(|text| glob(pattern, &text)))
}

impl RoleName {
    fn role(self) -> Role {
        match self {
            RoleName::User => Role::User,
            RoleName::Admin => Role::Admin,
            RoleName::Operator => Role::Operator,
            RoleName::Developer => Role::Developer,
            RoleName::Invoker => Role::Invoker,
            RoleName::Billing => Role::Billing,
            RoleName::Auditor => Role::Auditor,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: &str = r#"
        issuer = "https://id.example/acme"
        audiences = ["muster"]
        [[rules]]
        claims = { repository = "acme/*", protected = "true" }
        account = "ci"
        role = "developer"
        [[rules]]
        claims = { groups = "platform" }
        account_claim = "email"
        role = "admin"
        [[rules]]
        claims = { email = "*@acme.example" }
        account_claim = "email"
    "#;

    #[test]
    fn the_first_rule_that_fits_decides() {
        let config: ProviderConfig = toml::from_str(CONFIG).unwrap();
        config.validate().unwrap();
        let decide = |claims: &str| {
            let claims = Claims::new(serde_json::from_str(claims).unwrap());
            let found = config.identity(&claims, |why| IdentityError::Refused(why.into()));
            found.map(|identity| (identity.naming, identity.role))
        };
        let personal = |name: &str| Naming::Personal(Ok(name.parse().unwrap()));
        for (claims, expected) in [
            (
                r#"{"repository":"acme/app","protected":true}"#,
                Some((Naming::Shared("ci".parse().unwrap()), Some(Role::Developer))),
            ),
            (r#"{"repository":"acme/app","protected":false}"#, None),
            (r#"{"repository":"other/app","protected":true}"#, None),
            (
                r#"{"sub":"7","email":"Bob.B@acme.example","groups":["x","platform"]}"#,
                Some((personal("bob-b-acme-example"), Some(Role::Admin))),
            ),
            (
                r#"{"sub":"7","email":"bob@acme.example","groups":["platform2"]}"#,
                Some((personal("bob-acme-example"), None)),
            ),
            (r#"{"sub":"7","email":"bob@acme.example.evil"}"#, None),
        ] {
            assert_eq!(
                decide(claims),
                expected.ok_or_else(|| IdentityError::Refused(NO_RULE.into())),
                "{claims}"
            );
        }
        let (nameless, _) = decide(r#"{"groups":"platform"}"#).unwrap();
        assert!(matches!(nameless, Naming::Personal(Err(why)) if why.to_string().contains("`email`")));
    }

    #[test]
    fn a_rule_takes_nested_names_and_numbers() {
        let claims = |text: &str| toml::from_str::<Rule>(&format!("claims = {text}")).map(|rule| rule.claims);
        let plain = claims(r#"{ "a.b" = "x", level = "3", verified = "true" }"#).unwrap();
        assert_eq!(claims(r#"{ a.b = "x", level = 3, verified = true }"#).unwrap(), plain);
        // Each would otherwise drop a condition.
        for refused in ["{ a = { b = {} } }", r#"{ a.b = ["x"] }"#, r#"{ a.b = "x", "a.b" = "y" }"#] {
            assert!(claims(refused).unwrap_err().to_string().contains("the claim `a.b`"), "{refused}");
        }
    }

    #[test]
    fn errors_name_the_setting() {
        for (from, to, named) in [
            ("https://id", "http://id", "`issuer`"),
            ("audiences = [\"muster\"]", "", "`client_id`"),
            ("account = \"ci\"", "", "`account_claim`"),
            ("account = \"ci\"", "account = \"CI!\"", "`rules.account`"),
        ] {
            let config: ProviderConfig = toml::from_str(&CONFIG.replacen(from, to, 1)).unwrap();
            let error = format!("{:#}", config.validate().unwrap_err());
            assert!(error.contains(named), "{error}");
        }
    }
}
