//! Signing in with an API key, or through the identity provider of the cluster.

use axum::extract::{Form, Query, State};
use axum::response::{AppendHeaders, IntoResponse, Redirect, Response};
use data_encoding::BASE64URL_NOPAD;
use http::header::SET_COOKIE;
use http::{Extensions, HeaderMap, Method, Request, Uri};
use maud::{Markup, html};
use muster_api::{SignIn, SignInProvider, SignedIn};
use serde::Deserialize;
use sha2::{Digest, Sha256};
use url::Url;

use crate::failure::Failure;
use crate::frame::frame;
use crate::host::host_of;
use crate::state::Dashboard;
use crate::status::public_banner;
use crate::visitor::{ACCOUNT_COOKIE, KEY_COOKIE, VerifiedForm, Visitor, cookie, cookie_name, read};

/// The secret of a sign-in that has begun.
const VERIFIER_COOKIE: &str = "muster_sign_in";
const SESSION_S: u32 = 12 * 3600;
const SIGN_IN_S: u32 = 600;

pub(crate) async fn show(
    State(dashboard): State<Dashboard>,
    extensions: Extensions,
) -> Result<Markup, Failure> {
    Ok(form(&dashboard, extensions, None).await)
}

async fn form(dashboard: &Dashboard, extensions: Extensions, problem: Option<&str>) -> Markup {
    let banner = public_banner(&Visitor::new(dashboard, String::new(), extensions.clone())).await;
    let has_provider = provider(dashboard, extensions).await.is_ok();
    let content = html! {
        (banner)
        h1 { "Sign in" }
        @if let Some(problem) = problem { p.problem role="alert" { (problem) } }
        @if has_provider { p { a.button href="/ui/sign-in/provider" { "Sign in with your organization" } } }
        form.stacked method="post" action="/ui/sign-in" {
            label {
                "API key"
                input type="password" name="key" placeholder="mk_…" autocomplete="current-password" required autofocus;
            }
            button { "Sign in" }
        }
        p.quiet {
            "The browser keeps the key for 12 hours, or until you sign out. "
            code { "muster keys create" }
            " makes one that you can revoke."
        }
    };
    frame("Sign in", None, content)
}

#[derive(Deserialize)]
pub(crate) struct KeyForm {
    key: String,
}

pub(crate) async fn with_key(
    State(dashboard): State<Dashboard>,
    headers: HeaderMap,
    extensions: Extensions,
    Form(KeyForm { key }): Form<KeyForm>,
) -> Result<Response, Failure> {
    let key = key.trim().to_owned();
    let visitor = Visitor::new(&dashboard, key.clone(), extensions.clone());
    match visitor.find_account().await {
        Err(Failure::SignIn) => {
            let problem = "This key is not valid, or has expired.";
            Ok((http::StatusCode::UNAUTHORIZED, form(&dashboard, extensions, Some(problem)).await)
                .into_response())
        }
        Err(failure) => Err(failure),
        Ok(account) => {
            let name = account.map(|account| account.name).unwrap_or_default();
            Ok(signed_in(&dashboard, &headers, &key, &name))
        }
    }
}

fn signed_in(dashboard: &Dashboard, headers: &HeaderMap, key: &str, account: &str) -> Response {
    let cookies = [(KEY_COOKIE, key), (ACCOUNT_COOKIE, account)];
    let cookies =
        cookies.map(|(name, value)| (SET_COOKIE, set_cookie(dashboard, headers, name, value, SESSION_S)));
    (AppendHeaders(cookies), Redirect::to("/ui/")).into_response()
}

fn set_cookie(dashboard: &Dashboard, headers: &HeaderMap, name: &str, value: &str, seconds: u32) -> String {
    let secure = if dashboard.settings.is_https(headers) { "; Secure" } else { "" };
    let name = cookie_name(dashboard, headers, name);
    format!("{name}={value}; Path=/; HttpOnly; SameSite=Lax; Max-Age={seconds}{secure}")
}

pub(crate) async fn sign_out(
    State(dashboard): State<Dashboard>,
    headers: HeaderMap,
    _: VerifiedForm<std::collections::BTreeMap<String, String>>,
) -> Response {
    let cookie = set_cookie(&dashboard, &headers, KEY_COOKIE, "", 0);
    ([(SET_COOKIE, cookie)], Redirect::to("/ui/sign-in")).into_response()
}

async fn provider(dashboard: &Dashboard, extensions: Extensions) -> Result<SignInProvider, Failure> {
    Visitor::new(dashboard, String::new(), extensions).get("/v1/sign-in").await
}

/// Where the provider sends the person back to.
fn return_address(dashboard: &Dashboard, uri: &Uri, headers: &HeaderMap) -> String {
    let scheme = if dashboard.settings.is_https(headers) { "https" } else { "http" };
    format!("{scheme}://{}/ui/signed-in", host_of(uri, headers))
}

fn challenge(verifier: &str) -> String {
    BASE64URL_NOPAD.encode(&Sha256::digest(verifier))
}

/// Sends the person to the identity provider.
pub(crate) async fn at_provider(
    State(dashboard): State<Dashboard>,
    uri: Uri,
    headers: HeaderMap,
    extensions: Extensions,
) -> Result<Response, Failure> {
    let SignInProvider { authorization_endpoint, client_id, scope } =
        provider(&dashboard, extensions).await?;
    let mut secret = [0; 32];
    getrandom::fill(&mut secret).map_err(Failure::unexpected)?;
    let verifier = BASE64URL_NOPAD.encode(&secret);
    let mut url = Url::parse(&authorization_endpoint).map_err(Failure::unexpected)?;
    url.query_pairs_mut()
        .append_pair("response_type", "code")
        .append_pair("client_id", &client_id)
        .append_pair("scope", &scope)
        .append_pair("redirect_uri", &return_address(&dashboard, &uri, &headers))
        .append_pair("code_challenge", &challenge(&verifier))
        .append_pair("code_challenge_method", "S256")
        // Only this browser has the secret, so an attacker cannot sign it in with the code of another person.
        .append_pair("state", &challenge(&challenge(&verifier)));
    let cookie = set_cookie(&dashboard, &headers, VERIFIER_COOKIE, &verifier, SIGN_IN_S);
    Ok(([(SET_COOKIE, cookie)], Redirect::to(url.as_str())).into_response())
}

#[derive(Deserialize)]
pub(crate) struct CallbackParams {
    code: Option<String>,
    state: Option<String>,
    error: Option<String>,
    error_description: Option<String>,
}

/// The provider has sent the person back.
pub(crate) async fn from_provider(
    State(dashboard): State<Dashboard>,
    uri: Uri,
    headers: HeaderMap,
    extensions: Extensions,
    Query(params): Query<CallbackParams>,
) -> Result<Response, Failure> {
    let verifier = cookie(&dashboard, &headers, VERIFIER_COOKIE).unwrap_or_default().to_owned();
    if verifier.is_empty() || params.state != Some(challenge(&challenge(&verifier))) {
        return Err(Failure::forbidden(
            "this sign-in did not begin in this browser, or took too long. Begin again",
        ));
    }
    let Some(code) = params.code else {
        let why = params.error_description.or(params.error).unwrap_or_default();
        return Err(Failure::forbidden(format!("the identity provider did not sign you in: {why}")));
    };
    let redirect_uri = return_address(&dashboard, &uri, &headers);
    let body = serde_json::to_vec(&SignIn { code, code_verifier: verifier, redirect_uri });
    let request = Request::builder().method(Method::POST).uri("/v1/sign-in");
    let mut request =
        request.body(body.map_err(Failure::unexpected)?.into()).map_err(Failure::bad_request)?;
    *request.extensions_mut() = extensions;
    let response = (dashboard.api)(request).await;
    let status = response.status();
    let answer = read(response).await?;
    if !status.is_success() {
        return Err(Failure::of(status, &answer));
    }
    let signed: SignedIn = serde_json::from_slice(&answer).map_err(Failure::unexpected)?;
    Ok(signed_in(&dashboard, &headers, &signed.key.key, &signed.account))
}
