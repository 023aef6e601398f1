//! Signing in and out. An API key is exchanged for a session, so the browser never keeps the key.

mod begun;
mod link;
mod local_sessions;
mod pending;
mod provider;
pub(crate) mod visit;

use axum::body::Body;
use axum::extract::{Form, Query, State};
use axum::response::{AppendHeaders, IntoResponse, Redirect, Response};
use axum::{Extension, Router};
use data_encoding::BASE64URL_NOPAD;
use http::header::SET_COOKIE;
use http::{Extensions, HeaderMap, HeaderName, Method, StatusCode};
use maud::{Html, html};
use muster_api::{Cluster, CreatedSession};
use muster_in_process::Refusal;
use muster_in_process::handler::{get, post};
use serde::Deserialize;

use self::link::Link;
pub(crate) use self::link::remember_link;
pub(crate) use self::local_sessions::LocalSessions;
use crate::assets;
use crate::failure::Failure;
use crate::forms::inline;
use crate::frame::frame;
use crate::state::Dashboard;
use crate::status::public_banner;
use crate::visitor::{ACTING_COOKIE, SESSION_COOKIE, VerifiedForm, Visitor, cookie, cookie_name, parse};

const PATH: &str = "/ui/sign-in";
const SIGN_OUT_PATH: &str = "/ui/sign-out";
const SESSION_S: u32 = 12 * 3600;

/// In the extensions of a page whose form leads on to an app.
#[derive(Clone, Copy)]
pub(crate) struct LeadsToApp;

pub(crate) fn routes() -> Router<Dashboard> {
    Router::new()
        .route(PATH, get(show).merge(post(with_key)))
        .route("/ui/sign-in/provider", get(provider::at_provider))
        .route("/ui/signed-in", get(provider::from_provider))
        .route(SIGN_OUT_PATH, get(offer_sign_out).merge(post(sign_out)))
        .route(crate::teams::ACT_AS, post(act_as))
}

async fn show(
    State(dashboard): State<Dashboard>,
    extensions: Extensions,
    Query(link): Query<Link>,
) -> Response {
    let problem = visit::has_consent(link.path())
        .then_some("Your session has ended, or this browser does not keep it. The sign-in needs cookies.");
    form(&dashboard, extensions, &link, problem).await
}

async fn form(dashboard: &Dashboard, extensions: Extensions, link: &Link, problem: Option<&str>) -> Response {
    let banner = public_banner(&Visitor::new(dashboard, String::new(), extensions.clone())).await;
    // A provider that cannot be read keeps its button, which then leads to the reason.
    let found = provider::provider(dashboard, extensions).await;
    let has_provider = !found.is_err_and(|failure| failure.is(StatusCode::NOT_FOUND));
    let content = html! {
        (keep_fragment())
        (banner)
        div.sign-in.panel {
            h1 { "Sign in" }
            @if let Some(problem) = problem { p.problem role="alert" { (problem) } }
            @if has_provider {
                p {
                    a.button data-fragment-max=(link.room(dashboard.settings.has_proxy)) href=(link.through("/ui/sign-in/provider")) {
                        "Sign in with your organization"
                    }
                }
            }
            form method="post" action=(PATH) {
                input type="hidden" name="next" value=(link.path());
                label {
                    "API key"
                    input type="password" name="key" placeholder="mk_…" autocomplete="current-password" required autofocus;
                }
                button.primary { "Sign in" }
            }
            p.quiet { "The session lasts 12 hours, or until you sign out or the key is revoked." }
        }
    };
    let leads_to_app = link.path().starts_with(visit::PATH).then_some(Extension(LeadsToApp));
    (leads_to_app, frame("Sign in", None, content)).into_response()
}

/// It runs before the page is shown, so nobody can leave without the fragment.
fn keep_fragment() -> Html {
    html! { script src=(assets::path("fragment.js")) {} }
}

#[derive(Deserialize)]
struct KeyForm {
    key: String,
    #[serde(default)]
    next: String,
}

async fn with_key(
    State(dashboard): State<Dashboard>,
    headers: HeaderMap,
    extensions: Extensions,
    Form(KeyForm { key, next }): Form<KeyForm>,
) -> Result<Response, Failure> {
    let key = key.trim();
    let link = Link::from(next);
    let visitor = Visitor::new(&dashboard, key.to_owned(), extensions.clone());
    match create_session(&visitor).await {
        Ok(Some(session)) => Ok(signed_in(&dashboard, &headers, (&session.token, SESSION_S), &link)),
        Ok(None) => {
            let token = dashboard.local_sessions.begin(key)?;
            Ok(signed_in(&dashboard, &headers, (&token, local_sessions::LIFETIME_S), &link))
        }
        Err(Failure::SignIn) => {
            let page =
                form(&dashboard, extensions, &link, Some("This key is not valid, or has expired.")).await;
            Ok((StatusCode::UNAUTHORIZED, page).into_response())
        }
        Err(failure) => Err(failure),
    }
}

/// `None` if the key is valid, but the cluster cannot store a session now.
async fn create_session(visitor: &Visitor) -> Result<Option<CreatedSession>, Failure> {
    let cluster: Option<Cluster> = visitor.get_if_allowed("/v1/cluster").await?;
    if cluster.is_some_and(|cluster| !cluster.has_quorum()) {
        return Ok(None);
    }
    match visitor.send_body(Method::POST, "/v1/sessions", Body::empty()).await {
        Err(Failure::Problem(problem)) if problem.status == 429 || problem.status.is_server_error() => {
            Ok(None)
        }
        created => parse(&created?).map(Some),
    }
}

fn signed_in(
    dashboard: &Dashboard,
    headers: &HeaderMap,
    (token, seconds): (&str, u32),
    link: &Link,
) -> Response {
    let mut cookies = vec![
        set_cookie(dashboard, headers, SESSION_COOKIE, token, seconds),
        set_cookie(dashboard, headers, ACTING_COOKIE, "", 0),
    ];
    cookies.extend(begun::remember(dashboard, headers, token, seconds));
    let to = if link.is_unasked { link.path().to_owned() } else { visit::with_consent(link.path(), token) };
    (AppendHeaders(cookies), Redirect::to(&to)).into_response()
}

fn set_cookie(
    dashboard: &Dashboard,
    headers: &HeaderMap,
    name: &str,
    value: &str,
    seconds: u32,
) -> (HeaderName, String) {
    let is_https = dashboard.settings.is_https(headers);
    let name = cookie_name(is_https, name);
    let secure = if is_https { "; Secure" } else { "" };
    (SET_COOKIE, format!("{name}={value}; Path=/; HttpOnly; SameSite=Lax; Max-Age={seconds}{secure}"))
}

async fn act_as(
    State(dashboard): State<Dashboard>,
    headers: HeaderMap,
    VerifiedForm { visitor, fields }: VerifiedForm,
) -> Result<Response, Failure> {
    let acting = visitor.acting_as(Some(fields.name("account")?)).await?.caller;
    let seconds = if acting.person.is_some() { SESSION_S } else { 0 };
    Ok(([set_cookie(&dashboard, &headers, ACTING_COOKIE, &acting.account, seconds)], Redirect::to("/ui/"))
        .into_response())
}

/// Where the refusal of an app leads. Any site can link here, so it only asks.
async fn offer_sign_out(
    visitor: Result<Visitor, Failure>,
    Query(link): Query<Link>,
) -> Result<Response, Failure> {
    match visitor {
        Err(Failure::SignIn) => Ok(Redirect::to(&link.through(PATH)).into_response()),
        visitor => Ok(sign_out_page(&visitor?, "Sign out", None, &link).into_response()),
    }
}

/// Says who is signed in, and offers to follow `link` as someone else.
fn sign_out_page(visitor: &Visitor, title: &str, problem: Option<&str>, link: &Link) -> Html {
    let person = visitor.caller.person.as_ref().unwrap_or(&visitor.caller.account);
    let fields = html! { input type="hidden" name="next" value=(link.path()); button.primary { "Sign out" } };
    let content = html! {
        (keep_fragment())
        div.sign-in.panel {
            h1 { (title) }
            p { "You are signed in as " strong { (person) } "." }
            @if let Some(problem) = problem { p #failure { (problem) } }
            (inline(visitor, SIGN_OUT_PATH, fields))
            p.quiet { "You can then sign in with another account." }
        }
    };
    frame(title, None, content)
}

async fn sign_out(
    State(dashboard): State<Dashboard>,
    headers: HeaderMap,
    extensions: Extensions,
    VerifiedForm { visitor, fields }: VerifiedForm,
) -> Response {
    let link = Link::from(fields.text("next").to_owned());
    let mut removed = vec![set_cookie(&dashboard, &headers, SESSION_COOKIE, "", 0)];
    let token = cookie(&dashboard, &headers, SESSION_COOKIE).unwrap_or_default();
    let mut refusal = end_session(&dashboard, &visitor.in_person(), token).await.err();
    for session in begun::sessions(&dashboard, &headers) {
        removed.push(set_cookie(&dashboard, &headers, &session.cookie, "", 0));
        if session.token == token {
            continue;
        }
        let holder = Visitor::new(&dashboard, session.token.to_owned(), extensions.clone());
        if let Err(problem) = end_session(&dashboard, &holder, session.token).await {
            refusal = Some(problem);
        }
    }
    let Some(problem) = refusal else {
        return (AppendHeaders(removed), Redirect::to(&link.through(PATH))).into_response();
    };
    let text = format!("This browser is signed out, but its session was not revoked: {}", problem.detail);
    let page = form(&dashboard, extensions, &link, Some(&text)).await;
    (AppendHeaders(removed), page).into_response()
}

/// Also succeeds if the session has already ended.
async fn end_session(dashboard: &Dashboard, holder: &Visitor, token: &str) -> Result<(), Refusal> {
    if dashboard.local_sessions.end(token) {
        return Ok(());
    }
    match holder.delete("/v1/sessions/current").await {
        // 404: the cookie is of an earlier release, and holds a key.
        Err(Failure::Problem(problem)) if problem.status != 404 => Err(problem),
        _ => Ok(()),
    }
}

fn random_secret() -> Result<String, Failure> {
    let mut secret = [0; 32];
    getrandom::fill(&mut secret).map_err(Failure::unexpected)?;
    Ok(BASE64URL_NOPAD.encode(&secret))
}
