use serde::{Deserialize, Serialize};

/// `GET /v1/sign-in`: where people sign in with a browser.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SignInProvider {
    /// The address that the browser opens, with the parameters of RFC 6749, section 4.1.1, and RFC 7636.
    pub authorization_endpoint: String,
    pub client_id: String,
    pub scope: String,
}

/// `POST /v1/sign-in`: the authorization code that the browser got from the provider.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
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
pub struct SignedIn {
    pub account: String,
    #[serde(flatten)]
    pub key: crate::CreatedKey,
}
