//! Knows who sent a request, and asks the API with that person's rights: with the session token in a browser's cookie, or
//! the key in the request of a program.

use axum::body::Body;
use axum::extract::{Form, FromRequest, FromRequestParts};
use bytes::Bytes;
use http::header::{AUTHORIZATION, COOKIE};
use http::request::Parts;
use http::{Extensions, HeaderMap, HeaderValue, Method, Request, Response, StatusCode};
use muster_api::headers::AS;
use muster_api::{Caller, MemberRole, Role};
use muster_in_process::{Client, read_bytes};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::failure::Failure;
use crate::forms::Fields;
use crate::paging::{BATCH, Page, next_position};
use crate::state::Dashboard;

/// Holds a session token. Earlier releases put an API key there, which works until its cookie expires.
pub(crate) const SESSION_COOKIE: &str = "muster_key";
/// The account that the person has chosen to act as.
pub(crate) const ACTING_COOKIE: &str = "muster_as";
/// With it, a cookie cannot come from another host name of the same domain. Browsers accept it over HTTPS only.
const HOST_PREFIX: &str = "__Host-";
/// The BLAKE3 context of [`Visitor::token`].
const TOKEN_CONTEXT: &str = "Muster 2026-12-23 dashboard token";
/// The largest answer of the API that a page shows.
const ANSWER_MAX: usize = 16 << 20;

/// The person who signed in.
#[derive(Clone)]
pub(crate) struct Visitor {
    pub(crate) client: Client,
    key: String,
    /// Decides what pages offer. The API checks the rights itself.
    pub(crate) caller: Caller,
    is_customer: bool,
    /// Whether a program has sent the key with this request.
    is_program: bool,
    pub(crate) is_https: bool,
    /// The consequences to which the person has agreed, as in the API's `allow`.
    allow: String,
}

impl Visitor {
    pub(crate) fn new(dashboard: &Dashboard, key: String, extensions: Extensions) -> Self {
        let mut client = dashboard.client(extensions);
        // Without a key that fits into a header, the API returns 401.
        let bearer = if key.is_empty() { None } else { HeaderValue::try_from(format!("Bearer {key}")).ok() };
        client.credentials.extend(bearer.map(|bearer| (AUTHORIZATION, bearer)));
        Visitor {
            allow: String::new(),
            client,
            key,
            caller: Caller::default(),
            is_customer: false,
            is_program: false,
            is_https: false,
        }
    }

    /// Asks the API who the visitor is when acting as this account.
    pub(crate) async fn acting_as(&self, account: Option<&str>) -> Result<Self, Failure> {
        let mut visitor = self.identified_as(account).await?;
        visitor.is_customer =
            matches!(visitor.role(), Role::User | Role::Invoker) && !visitor.is_staff().await;
        Ok(visitor)
    }

    /// Whether the account may deploy, or is a member of a team that may, even as a viewer.
    async fn is_staff(&self) -> bool {
        if self.caller.may_deploy || self.caller.person.is_some() {
            return self.caller.may_deploy;
        }
        for membership in &self.caller.teams {
            let team = self.identified_as(Some(&membership.team)).await;
            if team.is_ok_and(|team| team.caller.may_deploy) {
                return true;
            }
        }
        false
    }

    async fn identified_as(&self, account: Option<&str>) -> Result<Self, Failure> {
        let mut visitor = self.in_person();
        if let Some(account) = account {
            visitor
                .client
                .credentials
                .insert(AS, HeaderValue::try_from(account).map_err(Failure::bad_request)?);
        }
        visitor.caller = visitor.get("/v1/caller").await?;
        Ok(visitor)
    }

    /// For requests that concern the person's own session.
    pub(crate) fn in_person(&self) -> Self {
        let mut visitor = self.clone();
        visitor.client.credentials.remove(AS);
        visitor
    }

    /// Proves that a request comes from a page of the dashboard, and that no other tab has switched the team since.
    pub(crate) fn token(&self) -> String {
        let acting =
            self.caller.person.as_ref().map(|_| format!(" {}", self.caller.account)).unwrap_or_default();
        blake3::Hash::from(blake3::derive_key(TOKEN_CONTEXT, (self.key.clone() + &acting).as_bytes()))
            .to_hex()
            .to_string()
    }

    fn must_have_token(&self, token: Option<&str>) -> Result<(), Failure> {
        let sent = token.and_then(|token| blake3::Hash::from_hex(token).ok());
        // The comparison of hashes takes constant time.
        if self.is_program || sent == blake3::Hash::from_hex(self.token()).ok() {
            Ok(())
        } else {
            Err(Failure::forbidden(
                "this request does not come from a page of the dashboard, or you act as another account now. Go back and reload",
            ))
        }
    }

    pub(crate) fn role(&self) -> Role {
        self.caller.role
    }

    /// Whether the visitor sees all nodes, functions and problems.
    pub(crate) fn sees_all(&self) -> bool {
        matches!(self.role(), Role::Admin | Role::Operator | Role::Auditor)
    }

    /// An account is its own manager.
    pub(crate) fn acts_at_least_as(&self, role: MemberRole) -> bool {
        self.caller.member_role.is_none_or(|own| own >= role)
    }

    /// Whether the visitor only invokes functions, and so has no use for pages about running them.
    pub(crate) fn is_customer(&self) -> bool {
        self.is_customer
    }

    /// Reads what this node knows, so that the dashboard also works without a majority.
    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        Ok(self.get_with_next(path, "").await?.0)
    }

    /// `after` is empty for the first page.
    pub(crate) async fn get_page<T: DeserializeOwned>(
        &self,
        list: &str,
        limit: usize,
        after: &str,
    ) -> Result<Page<T>, Failure> {
        let (items, next) = self.get_with_next(list, &format!("&limit={limit}&after={after}")).await?;
        Ok(Page { items, next })
    }

    /// A list that may be too long for one response.
    pub(crate) async fn get_all<T: DeserializeOwned>(&self, list: &str) -> Result<Vec<T>, Failure> {
        self.get_in_batches(list, BATCH).await
    }

    pub(crate) async fn get_in_batches<T: DeserializeOwned>(
        &self,
        list: &str,
        batch: usize,
    ) -> Result<Vec<T>, Failure> {
        let mut all = Vec::new();
        let mut next = Some(String::new());
        while let Some(after) = next {
            let page = self.get_page(list, batch, &after).await?;
            all.extend(page.items);
            next = page.next;
        }
        Ok(all)
    }

    async fn get_with_next<T: DeserializeOwned>(
        &self,
        path: &str,
        page: &str,
    ) -> Result<(T, Option<String>), Failure> {
        let separator = if path.contains('?') { '&' } else { '?' };
        let response = self.open(&format!("{path}{separator}consistency=local{page}")).await?;
        let next = next_position(response.headers());
        Ok((parse(&read(response).await?)?, next))
    }

    /// `None` if the person has no right to see it.
    pub(crate) async fn get_if_allowed<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>, Failure> {
        match self.get(path).await {
            Err(failure) if failure.is(StatusCode::FORBIDDEN) => Ok(None),
            result => result.map(Some),
        }
    }

    /// Reads the latest state, on which a change can be based.
    pub(crate) async fn get_latest<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        parse(&self.send_body(Method::GET, path, Body::empty()).await?)
    }

    /// Sends JSON. Returns the body of the response.
    pub(crate) async fn send(
        &self,
        method: Method,
        path: &str,
        body: impl Serialize,
    ) -> Result<Bytes, Failure> {
        let body = serde_json::to_vec(&body).map_err(Failure::unexpected)?;
        self.send_body(method, path, Body::from(body)).await
    }

    pub(crate) async fn send_body(&self, method: Method, path: &str, body: Body) -> Result<Bytes, Failure> {
        read(self.client.send(method, &self.allowing(path), body).await?).await
    }

    pub(crate) async fn delete(&self, path: &str) -> Result<(), Failure> {
        Ok(self.client.delete(&self.allowing(path)).await?)
    }

    fn allowing(&self, path: &str) -> String {
        if self.allow.is_empty() {
            return path.to_owned();
        }
        let separator = if path.contains('?') { '&' } else { '?' };
        format!("{path}{separator}allow={}", muster_in_process::encode(&self.allow))
    }

    /// A response whose body is not read yet.
    pub(crate) async fn open(&self, path: &str) -> Result<Response<Body>, Failure> {
        Ok(self.client.send(Method::GET, path, ()).await?)
    }
}

pub(crate) fn parse<T: DeserializeOwned>(json: &[u8]) -> Result<T, Failure> {
    serde_json::from_slice(json).map_err(Failure::unexpected)
}

pub(crate) async fn read(response: Response<Body>) -> Result<Bytes, Failure> {
    read_bytes(response, ANSWER_MAX).await.map_err(|refusal| Failure::unexpected(refusal.detail))
}

/// The value of a cookie that the dashboard has set.
pub(crate) fn cookie<'h>(dashboard: &Dashboard, headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    let name = cookie_name(dashboard.settings.is_https(headers), name);
    cookies(headers).find(|(known, _)| *known == name).map(|(_, value)| value)
}

/// Each name with its value.
pub(crate) fn cookies(headers: &HeaderMap) -> impl Iterator<Item = (&str, &str)> {
    let lines = headers.get_all(COOKIE).into_iter().filter_map(|value| value.to_str().ok());
    let pairs = lines.flat_map(|line| line.split(';')).filter_map(|pair| pair.split_once('='));
    pairs.map(|(name, value)| (name.trim(), value.trim()))
}

pub(crate) fn cookie_name(is_https: bool, name: &str) -> String {
    let prefix = if is_https { HOST_PREFIX } else { "" };
    format!("{prefix}{name}")
}

impl FromRequestParts<Dashboard> for Visitor {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, dashboard: &Dashboard) -> Result<Self, Failure> {
        let credentials = parts.headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok());
        if let Some(key) = credentials.and_then(|value| value.strip_prefix("Bearer ")) {
            let visitor = Visitor::new(dashboard, key.to_owned(), parts.extensions.clone());
            let acting = parts.headers.get(AS).map(|account| String::from_utf8_lossy(account.as_bytes()));
            return Visitor { is_program: true, ..visitor }.acting_as(acting.as_deref()).await;
        }
        let token = cookie(dashboard, &parts.headers, SESSION_COOKIE).ok_or(Failure::SignIn)?;
        let key = dashboard.local_sessions.bearer_of(token).ok_or(Failure::SignIn)?;
        let is_https = dashboard.settings.is_https(&parts.headers);
        let visitor = Visitor { is_https, ..Visitor::new(dashboard, key, parts.extensions.clone()) };
        if let Some(account) = cookie(dashboard, &parts.headers, ACTING_COOKIE)
            && let Ok(acting) = visitor.acting_as(Some(account)).await
        {
            return Ok(acting);
        }
        // Also after the membership has ended. The team's forms then have the wrong token.
        visitor.acting_as(None).await
    }
}

/// A form that was sent from a page of the dashboard.
pub(crate) struct VerifiedForm<T = Fields> {
    pub(crate) visitor: Visitor,
    pub(crate) fields: T,
}

#[derive(serde::Deserialize)]
struct FormWithToken<T> {
    #[serde(default)]
    token: String,
    #[serde(default)]
    allow: String,
    #[serde(flatten)]
    fields: T,
}

impl<T: DeserializeOwned> FromRequest<Dashboard> for VerifiedForm<T> {
    type Rejection = Failure;

    async fn from_request(request: Request<Body>, dashboard: &Dashboard) -> Result<Self, Failure> {
        let (mut parts, body) = request.into_parts();
        let visitor = Visitor::from_request_parts(&mut parts, dashboard).await?;
        let form = Form::<FormWithToken<T>>::from_request(Request::from_parts(parts, body), dashboard).await;
        let Form(FormWithToken { token, allow, fields }) =
            form.map_err(|error| Failure::bad_request(error.body_text()))?;
        visitor.must_have_token(Some(&token))?;
        Ok(VerifiedForm { visitor: Visitor { allow, ..visitor }, fields })
    }
}

/// Checks that a text is a name, so that it is safe in a path of the API.
pub(crate) fn name(text: &str) -> Result<&str, Failure> {
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.' | b':');
    if !text.is_empty() && text.bytes().all(is_valid) && !text.starts_with('.') {
        Ok(text)
    } else {
        Err(Failure::bad_request(format!("`{text}` is not a name")))
    }
}
