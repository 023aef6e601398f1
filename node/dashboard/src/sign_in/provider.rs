//! Signing in through the identity provider of the cluster.

use axum::body::Body;
use axum::extract::{Query, State};
use axum::response::{AppendHeaders, IntoResponse, Redirect, Response};
use data_encoding::BASE64URL_NOPAD;
use http::{Extensions, HeaderMap, Request, Uri};
use muster_api::{SignIn, SignInProvider, SignedIn};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use sha2::{Digest, Sha256};
use url::Url;

use super::link::Link;
use super::pending::Pending;
use super::{SESSION_S, form, random_secret, signed_in};
use crate::failure::Failure;
use crate::host::host_of;
use crate::state::Dashboard;
use crate::visitor::{parse, read};

/// Marks a [link](Link::is_unasked) in the value of a [`Pending`] sign-in, which has its secret and the page that it returns to.
const UNASKED: &str = "!";

pub(super) async fn provider(
    dashboard: &Dashboard,
    extensions: Extensions,
) -> Result<SignInProvider, Failure> {
    ask(dashboard, extensions, Request::get("/v1/sign-in").body(Body::empty())).await
}

/// Asks the API without a key. A 401 then says why the provider or the rules refuse, so it is shown like other errors.
async fn ask<T: DeserializeOwned>(
    dashboard: &Dashboard,
    extensions: Extensions,
    request: http::Result<Request<Body>>,
) -> Result<T, Failure> {
    let response = dashboard.client(extensions).ask(request.map_err(Failure::bad_request)?).await;
    parse(&read(response.map_err(Failure::Problem)?).await?)
}

/// Where the provider sends the person back to.
fn return_address(dashboard: &Dashboard, uri: &Uri, headers: &HeaderMap) -> String {
    let scheme = if dashboard.settings.is_https(headers) { "https" } else { "http" };
    format!("{scheme}://{}/ui/signed-in", host_of(uri, headers))
}

fn challenge(verifier: &str) -> String {
    BASE64URL_NOPAD.encode(&Sha256::digest(verifier))
}

/// Only this browser has the secret, so an attacker cannot sign it in with the code of another person.
fn state_of(verifier: &str) -> String {
    challenge(&challenge(verifier))
}

/// Sends the person to the identity provider.
pub(super) async fn at_provider(
    State(dashboard): State<Dashboard>,
    uri: Uri,
    headers: HeaderMap,
    extensions: Extensions,
    Query(link): Query<Link>,
) -> Result<Response, Failure> {
    let SignInProvider { authorization_endpoint, client_id, scope } =
        provider(&dashboard, extensions).await?;
    let verifier = random_secret()?;
    let state = state_of(&verifier);
    let mut url = Url::parse(&authorization_endpoint).map_err(Failure::unexpected)?;
    url.query_pairs_mut()
        .append_pair("response_type", "code")
        .append_pair("client_id", &client_id)
        .append_pair("scope", &scope)
        .append_pair("redirect_uri", &return_address(&dashboard, &uri, &headers))
        .append_pair("code_challenge", &challenge(&verifier))
        .append_pair("code_challenge_method", "S256")
        .append_pair("state", &state);
    let is_unasked = headers.get("sec-fetch-site").is_some_and(|site| site != "same-origin");
    let value = format!(
        "{verifier}.{}{}",
        if is_unasked { UNASKED } else { "" },
        BASE64URL_NOPAD.encode(link.path().as_bytes())
    );
    let cookies = Pending { dashboard: &dashboard, headers: &headers, state: &state }.store(&value);
    Ok((AppendHeaders(cookies), Redirect::to(url.as_str())).into_response())
}

#[derive(Deserialize)]
pub(super) struct CallbackParams {
    code: Option<String>,
    state: Option<String>,
    error: Option<String>,
    error_description: Option<String>,
}

/// The provider has sent the person back.
pub(super) async fn from_provider(
    State(dashboard): State<Dashboard>,
    uri: Uri,
    headers: HeaderMap,
    extensions: Extensions,
    Query(params): Query<CallbackParams>,
) -> Result<Response, Failure> {
    let state = params.state.clone().unwrap_or_default();
    let pending = Pending { dashboard: &dashboard, headers: &headers, state: &state };
    let value = pending.value();
    let (verifier, stored) = value.split_once('.').unwrap_or_default();
    let next = BASE64URL_NOPAD.decode(stored.trim_start_matches(UNASKED).as_bytes()).unwrap_or_default();
    let link =
        Link { next: String::from_utf8(next).unwrap_or_default(), is_unasked: stored.starts_with(UNASKED) };
    let redirect_uri = return_address(&dashboard, &uri, &headers);
    let mut cookies = pending.remove();
    let mut response = match redeem(&dashboard, extensions.clone(), params, verifier, redirect_uri).await {
        Ok(signed) => signed_in(&dashboard, &headers, (&signed.key.key, SESSION_S), &link),
        // The next attempt still returns to the link, also after a reload. Only the secret is forgotten.
        Err(Failure::Problem(problem)) => {
            if !stored.is_empty() {
                cookies.extend(pending.store(&format!(".{stored}")));
            }
            let page = form(&dashboard, extensions, &link, Some(&problem.detail)).await;
            problem.respond_with(page)
        }
        Err(failure) => return Err(failure),
    };
    for (header, cookie) in cookies {
        response.headers_mut().append(header, cookie.try_into().map_err(Failure::unexpected)?);
    }
    Ok(response)
}

/// Exchanges the provider's code for a session.
async fn redeem(
    dashboard: &Dashboard,
    extensions: Extensions,
    params: CallbackParams,
    verifier: &str,
    redirect_uri: String,
) -> Result<SignedIn, Failure> {
    if verifier.is_empty() || params.state != Some(state_of(verifier)) {
        return Err(Failure::forbidden(
            "this sign-in has ended, or did not begin in this browser. Begin again, with cookies allowed",
        ));
    }
    let Some(code) = params.code else {
        let why = params.error_description.or(params.error).unwrap_or_default();
        return Err(Failure::forbidden(format!("the identity provider did not sign you in: {why}")));
    };
    let body = serde_json::to_vec(&SignIn { code, code_verifier: verifier.to_owned(), redirect_uri });
    let body = Body::from(body.map_err(Failure::unexpected)?);
    ask(dashboard, extensions, Request::post("/v1/sign-in?session=true").body(body)).await
}
