use std::sync::Arc;

use axum::body::Body;
use axum::response::IntoResponse;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{Method, Request, Response, StatusCode};
use http_body_util::BodyExt;
use muster_in_process::Api;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tower::ServiceExt;

use crate::{Settings, router};

/// An API with the prepaid account `ada`. It records the top-ups that it gets.
struct CreditApi {
    role: &'static str,
    credit: Value,
    top_ups: Mutex<Vec<Value>>,
}

#[async_trait::async_trait]
impl Api for CreditApi {
    async fn answer(&self, request: Request<Body>) -> Response<Body> {
        let (head, body) = request.into_parts();
        if head.method == Method::POST {
            let sent = body.collect().await.unwrap().to_bytes();
            self.top_ups.lock().push(serde_json::from_slice(&sent).unwrap());
        }
        let statement = json!({"account": "ada", "period": "2026-11", "plan": "team", "currency": "EUR",
            "lines": [], "total": "5", "holder": 1, "credit": {"covered": "3", "due": "2", "due_rounded": "2.00"}});
        let response = match head.uri.path() {
            "/v1/caller" => json!({"account": "ada", "role": self.role, "may_deploy": false, "teams": []}),
            "/v1/accounts/ada" => json!({"name": "ada", "role": "invoker", "plan": "team",
                "created_at": "2026-11-01T00:00:00Z", "keys": [], "grants": []}),
            "/v1/accounts/ada/limits" => json!({"in_effect": {}, "used": {}}),
            "/v1/accounts/ada/credit" => self.credit.clone(),
            "/v1/statements/ada" => statement,
            "/v1/statements" => json!([statement]),
            "/v1/cluster" => return StatusCode::FORBIDDEN.into_response(),
            "/v1/notifications" => return StatusCode::NOT_FOUND.into_response(),
            _ => json!([]),
        };
        response.to_string().into_response()
    }
}

/// `flags`: the fields of the credit that are true.
fn api(role: &'static str, flags: &[&str]) -> Arc<CreditApi> {
    let mut credit = json!({"account": "ada", "currency": "EUR", "balance": "1.5", "added": "9",
        "top_ups": []});
    for flag in ["prepaid", "low", "used_up", "may_top_up"] {
        credit[flag] = json!(flags.contains(&flag));
    }
    Arc::new(CreditApi { role, credit, top_ups: Mutex::default() })
}

async fn send(api: &Arc<CreditApi>, request: http::request::Builder, body: String) -> Response<Body> {
    let request = request.header(AUTHORIZATION, "Bearer mk_1_secret").body(Body::from(body)).unwrap();
    router(Arc::<CreditApi>::clone(api), Settings::default()).oneshot(request).await.unwrap()
}

async fn page(api: &Arc<CreditApi>, path: &str) -> String {
    let (head, body) = send(api, Request::get(path), String::new()).await.into_parts();
    let text = String::from_utf8(body.collect().await.unwrap().to_bytes().to_vec()).unwrap();
    assert_eq!(head.status, StatusCode::OK, "{path}: {text}");
    text
}

#[tokio::test]
async fn a_customer_sees_its_balance_and_is_warned() {
    for (flags, expected) in [
        (&[][..], [false, false, false]),
        (&["prepaid"], [true, false, false]),
        (&["prepaid", "low"], [true, true, false]),
        (&["prepaid", "low", "used_up"], [true, false, true]),
    ] {
        for path in ["/ui/", "/ui/accounts/ada"] {
            let page = page(&api("invoker", flags), path).await;
            let found =
                ["1.50 EUR", "running low", "invocations are refused"].map(|part| page.contains(part));
            assert_eq!(found, expected, "{path} {flags:?}: {page}");
        }
    }
}

#[tokio::test]
async fn only_those_who_may_top_up_get_the_form() {
    for (flag, expected) in [("prepaid", false), ("may_top_up", true)] {
        let page = page(&api("billing", &[flag]), "/ui/accounts/ada").await;
        assert_eq!(page.contains("Add credit"), expected, "{flag}: {page}");
    }
}

#[tokio::test]
async fn each_form_has_its_own_reference_and_sends_it_with_every_submit() {
    let api = api("admin", &["may_top_up"]);
    let mut references = Vec::new();
    for _ in 0..2 {
        let page = page(&api, "/ui/accounts/ada").await;
        let (_, rest) = page.split_once(r#"name="reference" value=""#).unwrap();
        references.push(rest.split('"').next().unwrap().to_owned());
    }
    assert_ne!(references[0], references[1]);
    for _ in 0..2 {
        let form = Request::post("/ui/accounts/ada/credit")
            .header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let response = send(&api, form, format!("amount=5&reference={}", references[0])).await;
        assert_eq!(response.status(), StatusCode::SEE_OTHER);
    }
    assert_eq!(*api.top_ups.lock(), vec![json!({"amount": "5", "reference": references[0]}); 2]);
}

#[tokio::test]
async fn a_statement_shows_what_credit_covered_and_what_is_due() {
    for path in ["/ui/", "/ui/statements/ada"] {
        let page = page(&api("invoker", &["prepaid"]), path).await;
        for part in ["Covered by credit</dt><dd>3.00 EUR", "<strong>2.00 EUR"] {
            assert!(page.contains(part), "{path}, {part}: {page}");
        }
    }
}
