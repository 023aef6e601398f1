//! Function URLs. Every function and alias has a URL; its configuration decides who may call it.

use jiff::Timestamp;
use muster_api::{Cors, ErrorCode};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::call::{Call, Target, one_of};
use super::view::{Change, View};
use super::{annotations, signature, versions};
use crate::client::{Refusal, parse};

/// Exists while the URL is configured.
const MODE: &str = "url-invoke-mode";
const WRITTEN_CORS: &str = "url-cors";
const CREATED: &str = "url-created";
const MODIFIED: &str = "url-modified";
const ANY: &str = "*";

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct UrlFields {
    auth_type: Option<String>,
    invoke_mode: Option<String>,
    cors: Option<UrlCors>,
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct UrlCors {
    allow_origins: Option<Vec<String>>,
    allow_methods: Option<Vec<String>>,
    allow_headers: Option<Vec<String>>,
    expose_headers: Option<Vec<String>>,
    allow_credentials: Option<bool>,
    max_age: Option<u32>,
}

pub(super) async fn get(call: &Call, target: &Target) -> Result<Value, Refusal> {
    describe(call, &View::read(call, target).await?, target.qualifier.as_deref())
        .ok_or_else(|| missing(target))
}

pub(super) async fn list(call: &Call, target: &Target) -> Result<Value, Refusal> {
    let view = View::read(call, target).await?;
    call.page(
        "FunctionUrlConfigs",
        view.qualifiers().filter_map(|alias| describe(call, &view, alias)).collect(),
    )
}

pub(super) async fn put(call: &Call, target: &Target, is_new: bool) -> Result<Value, Refusal> {
    let fields: UrlFields = parse(&call.body)?;
    let alias = target.qualifier.as_deref();
    let auth =
        one_of("AuthType", fields.auth_type.as_deref().or(is_new.then_some("")), &["NONE", "AWS_IAM"])?;
    let mode = one_of("InvokeMode", fields.invoke_mode.as_deref(), &["BUFFERED", "RESPONSE_STREAM"])?;
    if fields.cors.as_ref().and_then(|cors| cors.max_age).is_some_and(|seconds| seconds > 86_400) {
        return Err(Refusal::invalid("`Cors.MaxAge` must be between 0 and 86400"));
    }
    if let Some(alias) = alias {
        if alias.parse::<u64>().is_ok() {
            return Err(Refusal::invalid("`Qualifier` must be an alias: a version has no URL configuration"));
        }
        versions::qualified(call, &View::read(call, target).await?, target).await?;
    }
    let edit = |view: &mut View| {
        match (is_configured(view, alias), is_new) {
            (true, true) => {
                let detail = format!("`{}` has a URL configuration already", target.called());
                return Err(Refusal::new(ErrorCode::AlreadyExists, detail));
            }
            (false, false) => return Err(missing(target)),
            _ => {}
        }
        let all = view.annotations_mut(alias);
        let now = format!("{:.3}", Timestamp::now());
        let now = Some(now.as_str());
        let created = if is_new { now } else { None };
        let mode = mode.or(is_new.then_some("BUFFERED"));
        for (name, value) in [(MODE, mode), (CREATED, created), (MODIFIED, now)] {
            if value.is_some() {
                annotations::set(all, name, value);
            }
        }
        if let Some(auth) = auth {
            set_public(view, alias, auth == "NONE");
        }
        // A new URL of an alias does not inherit the function's CORS.
        if fields.cors.is_some() || is_new && alias.is_some() {
            set_cors(view, alias, fields.cors.as_ref().unwrap_or(&UrlCors::default()));
        }
        Ok(())
    };
    describe(call, &View::change(call, target, Change::InPlace, edit).await?, alias)
        .ok_or_else(|| missing(target))
}

pub(super) async fn delete(call: &Call, target: &Target) -> Result<View, Refusal> {
    let alias = target.qualifier.as_deref();
    let edit = |view: &mut View| {
        if !is_configured(view, alias) {
            return Err(missing(target));
        }
        for name in [MODE, CREATED, MODIFIED] {
            annotations::set(view.annotations_mut(alias), name, None);
        }
        set_public(view, alias, false);
        set_cors(view, alias, &UrlCors::default());
        Ok(())
    };
    View::change(call, target, Change::InPlace, edit).await
}

fn is_configured(view: &View, alias: Option<&str>) -> bool {
    view.annotations(alias).is_some_and(|all| annotations::get(all, MODE).is_some())
}

fn set_public(view: &mut View, alias: Option<&str>, public: bool) {
    if alias.is_some() {
        view.settings_mut(alias).public = Some(public);
        return;
    }
    // The current version changes in place. If it is published, its number and its aliases must not become public with it.
    let opens = public && !view.function.spec.public;
    if let Some(published) = view.settings.get_mut(&view.function.version.to_string())
        && opens
    {
        published.public.get_or_insert(false);
    }
    view.function.spec.public = public;
}

fn set_cors(view: &mut View, alias: Option<&str>, cors: &UrlCors) {
    let written = Some(cors).filter(|cors| **cors != UrlCors::default());
    annotations::set_json(view.annotations_mut(alias), WRITTEN_CORS, written);
    // At AWS, the default is 0.
    view.settings_mut(alias).cors_max_age_s = written.map(|cors| cors.max_age.unwrap_or(0));
    match alias {
        None => view.function.spec.cors = cors.in_effect(),
        Some(_) => view.settings_mut(alias).cors = Some(cors.in_effect()),
    }
}

impl UrlCors {
    /// AWS takes any case, and credentials together with `*`, with which every web page could use a visitor's cookies.
    fn in_effect(&self) -> Cors {
        let origin = |text: &String| text.trim_end_matches('/').to_ascii_lowercase();
        let origins: Vec<String> = self.allow_origins.iter().flatten().map(origin).collect();
        if origins.is_empty() {
            return Cors::default();
        }
        Cors {
            methods: self.allow_methods.iter().flatten().map(|method| method.to_ascii_uppercase()).collect(),
            headers: self.allow_headers.clone().unwrap_or_default(),
            exposed_headers: self.expose_headers.clone().unwrap_or_default(),
            credentials: self.allow_credentials == Some(true) && !origins.iter().any(|origin| origin == ANY),
            origins,
        }
    }

    fn of(cors: &Cors) -> Option<UrlCors> {
        (!cors.origins.is_empty()).then(|| UrlCors {
            allow_origins: Some(cors.origins.clone()),
            allow_methods: Some(cors.methods.clone()),
            allow_headers: Some(cors.headers.clone()),
            expose_headers: Some(cors.exposed_headers.clone()),
            allow_credentials: Some(cors.credentials),
            max_age: None,
        })
    }
}

fn describe(call: &Call, view: &View, alias: Option<&str>) -> Option<Value> {
    let function = &view.function;
    let all = view.annotations(alias)?;
    let own = view.settings_of(alias);
    let called = alias.map_or_else(|| function.name.clone(), |alias| format!("{}:{alias}", function.name));
    let is_https = call.client.backend.is_https() || call.header("x-forwarded-proto") == Some("https");
    let scheme = if is_https { "https" } else { "http" };
    let host = signature::header(&call.head, "host");
    let cors = own.and_then(|own| own.cors.as_ref()).unwrap_or(&function.spec.cors);
    // Others may have changed the spec since.
    let written =
        annotations::get_json::<UrlCors>(all, WRITTEN_CORS).filter(|written| written.in_effect() == *cors);
    Some(json!({
        "InvokeMode": annotations::get(all, MODE)?,
        "FunctionUrl": format!("{scheme}://{host}/function/{called}/"),
        "FunctionArn": call.arn(&called),
        "AuthType": if own.and_then(|own| own.public).unwrap_or(function.spec.public) { "NONE" } else { "AWS_IAM" },
        "Cors": written.or_else(|| UrlCors::of(cors)),
        "CreationTime": annotations::get(all, CREATED).unwrap_or(&function.created_at),
        "LastModifiedTime": annotations::get(all, MODIFIED).unwrap_or(&function.changed_at),
    }))
}

fn missing(target: &Target) -> Refusal {
    Refusal::missing(format!("`{}` has no URL configuration", target.called()))
}
