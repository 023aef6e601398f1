//! Signing in through an identity provider, which this test is itself, with real keys and signatures.

mod links;
mod standing;

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use axum::extract::{Form, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use data_encoding::BASE64URL_NOPAD;
use muster_client::api::{MemberRole, Role, SignIn};
use muster_client::{Client, Key};
use muster_node::{Config, Node};
use muster_testing::wait::until;
use parking_lot::Mutex;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio::net::TcpListener;

const VERIFIER: &str = "a-secret-of-the-command-line-that-the-browser-never-sees";

/// An identity provider. Clones share the same state.
#[derive(Clone)]
struct Provider {
    issuer: String,
    key: Arc<EcdsaKeyPair>,
    /// How often its keys were read.
    reads: Arc<Mutex<u32>>,
    /// Further claims of whoever signs in.
    claims: Arc<Mutex<Value>>,
}

fn new_key() -> EcdsaKeyPair {
    let random = SystemRandom::new();
    let document = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &random).unwrap();
    EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, document.as_ref(), &random).unwrap()
}

fn code_of(person: &str) -> String {
    format!("{person}.{}", BASE64URL_NOPAD.encode(&Sha256::digest(VERIFIER.as_bytes())))
}

fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

impl Provider {
    async fn start() -> Provider {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let issuer = format!("http://{}/acme", listener.local_addr().unwrap());
        let provider =
            Provider { issuer, key: Arc::new(new_key()), reads: Arc::default(), claims: Arc::default() };
        let app = Router::new()
            .route("/acme/.well-known/openid-configuration", get(Provider::describe))
            .route("/acme/keys", get(Provider::publish_keys))
            .route("/acme/token", post(Provider::redeem))
            .with_state(provider.clone());
        tokio::spawn(async move { axum::serve(listener, app).await.unwrap() });
        provider
    }

    async fn describe(State(provider): State<Provider>) -> Json<Value> {
        let at = |path: &str| format!("{}/{path}", provider.issuer);
        Json(json!({
            "issuer": provider.issuer,
            "authorization_endpoint": at("authorize"),
            "token_endpoint": at("token"),
            "jwks_uri": at("keys"),
        }))
    }

    async fn publish_keys(State(provider): State<Provider>) -> Json<Value> {
        *provider.reads.lock() += 1;
        let point = provider.key.public_key().as_ref();
        let x = BASE64URL_NOPAD.encode(&point[1..33]);
        let y = BASE64URL_NOPAD.encode(&point[33..]);
        let key = json!({ "kty": "EC", "crv": "P-256", "use": "sig", "kid": "k1", "x": x, "y": y });
        Json(json!({ "keys": [key] }))
    }

    /// The code says which person has signed in.
    async fn redeem(
        State(provider): State<Provider>,
        Form(form): Form<Value>,
    ) -> Result<Json<Value>, (StatusCode, &'static str)> {
        let text = |name: &str| form[name].as_str().unwrap_or_default().to_owned();
        let challenge = BASE64URL_NOPAD.encode(&Sha256::digest(text("code_verifier").as_bytes()));
        let (person, expected) =
            text("code").split_once('.').map(|(a, b)| (a.to_owned(), b.to_owned())).unwrap();
        if challenge != expected || text("client_id") != "muster" {
            return Err((StatusCode::BAD_REQUEST, "invalid_grant"));
        }
        let mut claims = json!({ "sub": person, "aud": "muster", "preferred_username": person });
        let further = provider.claims.lock().as_object().cloned().unwrap_or_default();
        claims.as_object_mut().unwrap().extend(further);
        let token = provider.token(claims);
        Ok(Json(json!({ "id_token": token, "access_token": "x", "token_type": "Bearer" })))
    }

    /// A token with these claims, signed by the provider. The usual claims are added if they are absent.
    fn token(&self, claims: Value) -> String {
        let mut all = json!({ "iss": self.issuer, "exp": now() + 600, "sub": "1", "aud": "services" });
        all.as_object_mut().unwrap().extend(claims.as_object().unwrap().clone());
        let header = json!({ "alg": "ES256", "typ": "JWT", "kid": "k1" });
        let encode = |value: &Value| BASE64URL_NOPAD.encode(value.to_string().as_bytes());
        let message = format!("{}.{}", encode(&header), encode(&all));
        let signature = self.key.sign(&SystemRandom::new(), message.as_bytes()).unwrap();
        format!("{message}.{}", BASE64URL_NOPAD.encode(signature.as_ref()))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn people_and_services_sign_in() {
    let provider = Provider::start().await;
    let dir = tempfile::tempdir().unwrap();
    let oidc = format!(
        r#"
        [[oidc]]
        issuer = "{}"
        client_id = "muster"
        audiences = ["services"]
        [[oidc.rules]]
        claims = {{ repository = "acme/*" }}
        account = "ci"
        role = "developer"
        [[oidc.rules]]
        claims = {{ repository = "later/*" }}
        account = "nightly"
        [[oidc.rules]]
        claims = {{ preferred_username = "*" }}
        account_claim = "preferred_username"
        "#,
        provider.issuer
    );
    let (file, public, _) = crate::common::configure(dir.path(), "", &oidc);
    let node = Node::start(Config::load(&file).unwrap()).await.unwrap();
    let url = format!("http://{public}");
    let client = |key: &str| Client::new([&url], Some(Key::new(key).unwrap())).unwrap();
    let anonymous = Client::new([&url], None).unwrap();
    until("the node is ready", || async { Ok(anonymous.readyz().await?) }).await.unwrap();
    let root = client(&std::fs::read_to_string(dir.path().join("root.key")).unwrap());
    let spec = serde_json::from_value(json!({ "command": ["/bin/false"] })).unwrap();

    // A service deploys and finds its function, with a new token for each request.
    let service = || client(&provider.token(json!({ "repository": "acme/app", "jti": now().to_string() })));
    service().put_function("built", &spec).await.unwrap();
    assert_eq!(service().function("built").await.unwrap().owner, "ci");
    assert_eq!(*provider.reads.lock(), 1, "the provider's keys are remembered");

    let status = async |claims: Value| {
        let answer = client(&provider.token(claims)).functions().await;
        answer.map_or_else(|error| error.status().unwrap(), |_| 200)
    };
    let good = json!({ "repository": "acme/app" });
    let with = |name: &str, value: Value| {
        let mut claims = good.clone();
        claims[name] = value;
        claims
    };
    for (claims, expected) in [
        (good.clone(), 200),
        (with("exp", json!(now() - 120)), 401),
        (with("nbf", json!(now() + 120)), 401),
        (with("aud", json!("others")), 401),
        (with("iss", json!("https://evil.example")), 401),
        (with("repository", json!("evil/app")), 401),
        // An account that belongs to someone else.
        (json!({ "preferred_username": "root" }), 401),
        (json!({ "preferred_username": "ci" }), 401),
        // An account of a rule that nobody has used yet.
        (json!({ "preferred_username": "nightly" }), 401),
        // Both names lead to the account `nal`, which belongs to the first subject.
        (json!({ "preferred_username": "Ünal", "sub": "8" }), 200),
        (json!({ "preferred_username": "Önal", "sub": "9" }), 401),
        (json!({ "preferred_username": "Ünal", "sub": "8", "jti": "2" }), 200),
    ] {
        assert_eq!(status(claims.clone()).await, expected, "{claims}");
    }
    let (message, _) =
        provider.token(good.clone()).rsplit_once('.').map(|(a, b)| (a.to_owned(), b.len())).unwrap();
    let forged = format!("{message}.{}", BASE64URL_NOPAD.encode(&[7; 64]));
    assert_eq!(client(&forged).functions().await.unwrap_err().status(), Some(401));

    // A person signs in and gets a key, which can be revoked.
    let offered = anonymous.sign_in_provider().await.unwrap();
    assert_eq!(offered.authorization_endpoint, format!("{}/authorize", provider.issuer));
    let code = code_of("bob");
    let sign_in = |verifier: &str| SignIn {
        code: code.clone(),
        code_verifier: verifier.into(),
        redirect_uri: "http://127.0.0.1:1/callback".into(),
    };
    assert_eq!(anonymous.sign_in(&sign_in("another")).await.unwrap_err().status(), Some(401));
    let signed_in = anonymous.sign_in(&sign_in(VERIFIER)).await.unwrap();
    assert_eq!(signed_in.account, "bob");
    let bob = client(&signed_in.key.key);
    assert_eq!(bob.account("bob").await.unwrap().keys.len(), 1);
    assert_eq!(bob.function("built").await.unwrap_err().status(), Some(403));
    root.revoke_key("bob", &signed_in.key.id).await.unwrap();
    assert_eq!(bob.functions().await.unwrap_err().status(), Some(401));

    let audit = root.audit(None, None).await.unwrap();
    let by = |account: &str| {
        let records = audit.iter().filter(|record| record.account.as_deref() == Some(account));
        records.map(|record| record.action.as_str()).collect::<Vec<_>>()
    };
    assert_eq!((by("ci"), by("bob")), (vec!["function.put"], vec!["key.create"]));
    assert!(audit.iter().all(|record| record.account.is_none() || record.address.is_some()), "{audit:?}");
    let text = serde_json::to_string(&audit).unwrap();
    assert!(!text.contains(signed_in.key.key.rsplit('_').next().unwrap()), "a secret is in the audit log");

    // A service exchanges its token for sessions, and a person signs in to one.
    let first = service().create_session().await.unwrap();
    let second = service().create_session().await.unwrap();
    assert_eq!(client(&first.token).current_session().await.unwrap().account, "ci");
    client(&first.token).end_session().await.unwrap();
    let left = root.sessions("ci").await.unwrap();
    assert_eq!(left.iter().map(|session| &session.id).collect::<Vec<_>>(), [&second.id]);
    root.revoke_session("ci", &second.id).await.unwrap();
    assert_eq!(client(&second.token).functions().await.unwrap_err().status(), Some(401));
    let session = anonymous.sign_in_session(&sign_in(VERIFIER)).await.unwrap().key;
    assert_eq!(client(&session.key).current_session().await.unwrap().key_id, None);
    assert_eq!(root.retry_certificate("a.example").await.unwrap_err().status(), Some(404));
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_sign_in_follows_the_groups_and_the_audit_log_names_the_person() {
    let provider = Provider::start().await;
    let dir = tempfile::tempdir().unwrap();
    let oidc = format!(
        r#"
        [[oidc]]
        issuer = "{}"
        client_id = "muster"
        rules = [{{ claims.groups = "agency", account = "agency", role = "developer" }}, {{ account_claim = "sub" }}]
        teams = [
            {{ claims.groups = "leads", team = "shop", role = "manager" }},
            {{ claims.groups = "*", team = "shop", role = "viewer" }},
            {{ claims.groups = "*", team = "absent" }},
        ]
        "#,
        provider.issuer
    );
    let (node, url, root, _) = crate::rights::start_with(dir.path(), &oidc).await;
    for team in ["shop", "other"] {
        root.create_account(team, Role::Developer).await.unwrap();
    }
    let sign_in = async |groups: &[&'static str]| {
        *provider.claims.lock() = json!({ "groups": groups });
        let request = SignIn {
            code: code_of("bob"),
            code_verifier: VERIFIER.into(),
            redirect_uri: "http://127.0.0.1:1/callback".into(),
        };
        let signed_in = Client::new([&url], None).unwrap().sign_in(&request).await.unwrap();
        Client::new([&url], Some(Key::new(&signed_in.key.key).unwrap())).unwrap()
    };
    sign_in(&[]).await;
    root.put_member("other", "bob", MemberRole::Developer).await.unwrap();
    for (groups, teams) in [
        (&["staff", "leads"][..], "other developer, shop manager"),
        (&["staff"], "other developer, shop viewer"),
        (&[], "other developer"),
        // People who share an account get no teams.
        (&["agency", "leads"], ""),
    ] {
        let found = sign_in(groups).await.caller().await.unwrap().teams;
        assert_eq!(
            found.iter().map(|it| format!("{} {}", it.team, it.role)).collect::<Vec<_>>().join(", "),
            teams
        );
    }
    let spec = serde_json::from_value(json!({ "command": ["/bin/false"] })).unwrap();
    sign_in(&["agency"]).await.put_function("built", &spec).await.unwrap();
    let audit = root.audit(None, None).await.unwrap();
    assert!(
        audit.iter().any(|it| it.action == "function.put" && it.detail.starts_with("by `bob`")),
        "{audit:?}"
    );
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refused_sign_in_ends_lost_memberships_and_adds_none() {
    let provider = Provider::start().await;
    let dir = tempfile::tempdir().unwrap();
    let oidc = format!(
        r#"
        [[oidc]]
        issuer = "{}"
        client_id = "muster"
        rules = [{{ claims.groups = "staff", account_claim = "sub" }}]
        teams = [
            {{ claims.groups = "leads", team = "shop", role = "manager" }},
            {{ claims.groups = "readers", team = "shop", role = "viewer" }},
        ]
        "#,
        provider.issuer
    );
    let (node, url, root, _) = crate::rights::start_with(dir.path(), &oidc).await;
    for team in ["shop", "other"] {
        root.create_account(team, Role::Developer).await.unwrap();
    }
    let anonymous = Client::new([&url], None).unwrap();
    let request = SignIn {
        code: code_of("bob"),
        code_verifier: VERIFIER.into(),
        redirect_uri: "http://127.0.0.1:1/callback".into(),
    };
    *provider.claims.lock() = json!({ "groups": ["staff", "leads"] });
    anonymous.sign_in(&request).await.unwrap();
    root.put_member("other", "bob", MemberRole::Developer).await.unwrap();

    for (claims, expected) in [
        (json!({ "groups": ["leads"] }), "other developer, shop manager"),
        (json!({ "sub": "stranger" }), "other developer, shop manager"),
        // He is in too many groups for a token, so they are unknown.
        (json!({ "_claim_names": { "groups": "source" } }), "other developer, shop manager"),
        (json!({ "groups": ["readers"] }), "other developer, shop viewer"),
        (json!({ "groups": ["leads"] }), "other developer, shop viewer"),
        // Okta sends no claim for a person without groups.
        (json!({}), "other developer"),
        (json!({ "groups": ["leads"] }), "other developer"),
    ] {
        *provider.claims.lock() = claims.clone();
        let Err(error) = anonymous.sign_in(&request).await else { panic!("{claims} is accepted") };
        assert_eq!(error.status(), Some(401), "{claims}");
        let mut teams = Vec::new();
        for team in ["other", "shop"] {
            teams.extend(root.members(team).await.unwrap().iter().map(|it| format!("{team} {}", it.role)));
        }
        assert_eq!(teams.join(", "), expected, "{claims}");
    }
    node.stop().await;
}
