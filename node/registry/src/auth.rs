//! What a registry asks for with a 401: a password, or a token from its token service (the distribution project's
//! "Token Authentication Specification").

use std::path::Path;

use data_encoding::BASE64;
use hyper::header::{HeaderMap, HeaderValue, WWW_AUTHENTICATE};
use serde::Deserialize;
use url::Url;

use crate::credentials::{self, DockerCredential};
use crate::error::RegistryError;

#[derive(Debug)]
pub(crate) struct Login {
    pub(crate) user: String,
    pub(crate) header: HeaderValue,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Challenge {
    Basic,
    Bearer { realm: Url, service: Option<String>, scope: Option<String> },
}

impl Login {
    /// The credentials in an entry of a file of `docker login`.
    pub(crate) async fn find(auth_file: Option<&Path>, entry: &str) -> Result<Option<Login>, RegistryError> {
        let Some(file) = auth_file else { return Ok(None) };
        match credentials::find(file, entry).await.map_err(RegistryError::temporary)? {
            None => Ok(None),
            Some(DockerCredential::IdentityToken(_)) => Err(RegistryError::permanent(
                "the sandbox engine cannot use an identity token: log in with a password",
            )),
            Some(DockerCredential::UsernamePassword(user, password)) => {
                let encoded = BASE64.encode(format!("{user}:{password}").as_bytes());
                Ok(Some(Login {
                    user,
                    header: secret("Basic", &encoded).expect("Base64 is valid in a header"),
                }))
            }
        }
    }
}

impl Challenge {
    /// The challenge of a response. A token is preferred.
    pub(crate) fn of(headers: &HeaderMap) -> Option<Challenge> {
        let values = headers.get_all(WWW_AUTHENTICATE).iter().filter_map(|value| value.to_str().ok());
        let mut found = None;
        for offered in values.flat_map(|value| http_auth::ChallengeParser::new(value).map_while(Result::ok)) {
            let parameter = |wanted: &str| {
                let found = offered.params.iter().find(|(name, _)| name.eq_ignore_ascii_case(wanted));
                found.map(|(_, value)| value.to_unescaped())
            };
            if offered.scheme.eq_ignore_ascii_case("basic") {
                found = Some(Challenge::Basic);
            } else if offered.scheme.eq_ignore_ascii_case("bearer")
                && let Some(realm) = parameter("realm").and_then(|realm| realm.parse().ok())
            {
                return Some(Challenge::Bearer {
                    realm,
                    service: parameter("service"),
                    scope: parameter("scope"),
                });
            }
        }
        found
    }
}

/// The `Authorization` header for the response of a token service.
pub(crate) fn bearer(body: &[u8]) -> Option<HeaderValue> {
    #[derive(Deserialize)]
    struct Granted {
        token: Option<String>,
        access_token: Option<String>,
    }
    let Granted { token, access_token } = serde_json::from_slice(body).ok()?;
    secret("Bearer", &token.filter(|token| !token.is_empty()).or(access_token)?)
}

fn secret(scheme: &str, value: &str) -> Option<HeaderValue> {
    let mut header = HeaderValue::try_from(format!("{scheme} {value}")).ok()?;
    header.set_sensitive(true);
    Some(header)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn challenges_are_parsed_and_tokens_preferred() {
        let bearer = |service: Option<&str>, scope: Option<&str>| {
            let realm = "https://a.test/token".parse().unwrap();
            Some(Challenge::Bearer { realm, service: service.map(Into::into), scope: scope.map(Into::into) })
        };
        for (values, expected) in [
            (&[r#"Basic realm="a, b""#][..], Some(Challenge::Basic)),
            (
                &[r#"Bearer realm="https://a.test/token",service="r.test",scope="repository:a:pull,push""#],
                bearer(Some("r.test"), Some("repository:a:pull,push")),
            ),
            (&["BASIC realm=a", r#"bearer Realm="https://a.test/token""#], bearer(None, None)),
            (&[r#"Bearer realm="no URL", Basic realm="a""#], Some(Challenge::Basic)),
            (&["Negotiate", r#"Bearer realm="https://a.test"#], None),
            (&[], None),
        ] {
            let headers = values.iter().map(|value| (WWW_AUTHENTICATE, value.parse().unwrap())).collect();
            assert_eq!(Challenge::of(&headers), expected, "{values:?}");
        }
    }

    #[test]
    fn a_token_has_one_of_two_names() {
        for (body, expected) in [
            (r#"{"token": "a", "access_token": "a", "expires_in": 300}"#, Some("Bearer a")),
            (r#"{"token": "", "access_token": "b"}"#, Some("Bearer b")),
            (r#"{"token": "a\nb"}"#, None),
            ("<html>", None),
        ] {
            assert_eq!(bearer(body.as_bytes()), expected.map(HeaderValue::from_static), "{body}");
        }
    }
}
