use serde::{Deserialize, Serialize};

/// `GET /v1/sign-in`: where people sign in with a browser.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct SignInProvider {
    /// The address that the browser opens, with the parameters of RFC 6749, section 4.1.1, and RFC 7636.
    pub authorization_endpoint: String,
    pub client_id: String,
    pub scope: String,
}

/// `POST /v1/sign-in`: the authorization code that the browser got from the provider.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct SignIn {
    pub code: String,
    /// The secret whose SHA-256 was in the request to the provider.
    pub code_verifier: String,
    /// The same as in the request to the provider.
    pub redirect_uri: String,
}

/// An API key of the person that signed in.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct SignedIn {
    pub account: String,
    #[serde(flatten)]
    pub key: crate::CreatedKey,
}

/// `PUT /v1/accounts/{name}/link`: a person, by either `subject` or `email`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct LinkAccount {
    /// The claim `sub` of the person's tokens.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// Links the first person who signs in with this address, if the provider has verified it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub email: Option<String>,
    /// Required if the cluster has several issuers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub issuer: Option<String>,
}

/// The person who signs in to an account. It has either `subject` or `email`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct AccountLink {
    pub account: String,
    pub issuer: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<String>,
    /// The address with which nobody has signed in yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub email: Option<String>,
    /// Whether an admin has chosen the account's role, so that sign-ins do not change it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub role_pinned: bool,
    /// Whether the person's last sign-in was refused. The account's keys work again once one is accepted.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub suspended: bool,
}

/// A session without its token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Session {
    /// The public half of the token. The audit log shows it as the key.
    pub id: String,
    pub account: String,
    /// The API key that the session stands for. Absent after a sign-in through an identity provider.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key_id: Option<String>,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub created_at: String,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub expires_at: String,
    /// When the session was last used, accurate to a few minutes. Absent if it was not used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub last_used_at: Option<String>,
}

/// `POST /v1/sessions`: a new session. No other response contains its token.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct CreatedSession {
    pub id: String,
    pub account: String,
    /// Sent in place of an API key. The cluster keeps only a hash of it.
    pub token: String,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub expires_at: String,
}
