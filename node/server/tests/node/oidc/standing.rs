//! Roles and keys follow the rule that matches now.

use muster_client::api::{CreateKey, MemberRole, Role, SignIn};
use muster_client::{Client, Key};
use muster_node::Node;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{Provider, VERIFIER, code_of, now};

const RULES: &str = r#"
    client_id = "muster"
    rules = [
        { claims.groups = "agency", account = "agency", role = "developer" },
        { claims.groups = "main", account = "ci", role = "developer" },
        { claims.groups = "branch", account = "ci", role = "invoker" },
        { claims.groups = "admins", account_claim = "sub", role = "admin" },
        { claims.groups = "staff", account_claim = "sub" },
    ]
"#;

struct Company {
    provider: Provider,
    node: Node,
    url: String,
    root: Client,
    _dir: TempDir,
}

impl Company {
    async fn start() -> Company {
        let provider = Provider::start().await;
        let dir = tempfile::tempdir().unwrap();
        let config = format!("[[oidc]]\nissuer = \"{}\"\n{RULES}", provider.issuer);
        let (node, url, root, _) = crate::rights::start_with(dir.path(), &config).await;
        Company { provider, node, url, root, _dir: dir }
    }

    fn client(&self, key: &str) -> Client {
        Client::new([&self.url], Some(Key::new(key).unwrap())).unwrap()
    }

    async fn sign_in_with(&self, person: &str, claims: Value) -> Option<Client> {
        *self.provider.claims.lock() = claims;
        let request = SignIn {
            code: code_of(person),
            code_verifier: VERIFIER.into(),
            redirect_uri: "http://127.0.0.1:1/callback".into(),
        };
        match Client::new([&self.url], None).unwrap().sign_in(&request).await {
            Ok(signed_in) => Some(self.client(&signed_in.key.key)),
            Err(error) if error.status() == Some(401) => None,
            Err(error) => panic!("{error}"),
        }
    }

    async fn sign_in(&self, person: &str, group: &str) -> Option<Client> {
        self.sign_in_with(person, json!({ "groups": [group] })).await
    }

    fn with_token(&self, subject: &str, group: &str, issued_at: u64) -> Client {
        let claims = json!({ "aud": "muster", "sub": subject, "groups": [group], "iat": issued_at });
        self.client(&self.provider.token(claims))
    }

    async fn key_of(&self, account: &str, maker: &Client) -> Client {
        self.client(&maker.create_key(account, &CreateKey::default()).await.unwrap().key)
    }

    async fn role_of(&self, account: &str) -> Role {
        self.root.account(account).await.unwrap().role
    }
}

async fn works(client: &Client) -> bool {
    let result = client.functions().await;
    result.inspect_err(|error| assert_eq!(error.status(), Some(401), "{error}")).is_ok()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_sign_in_gives_the_role_of_its_rule_unless_an_admin_has_pinned_one() {
    let company = Company::start().await;
    let root = &company.root;
    let first = company.sign_in("ann", "admins").await.unwrap();
    company.sign_in("ann", "staff").await.unwrap();
    assert_eq!(first.create_key("root", &CreateKey::default()).await.unwrap_err().status(), Some(403));
    assert!(works(&company.with_token("ann", "admins", now() + 1)).await);
    assert_eq!(company.role_of("ann").await, Role::User, "a token does not undo a sign-in");

    root.set_role("ann", Role::Auditor).await.unwrap();
    company.sign_in("ann", "admins").await.unwrap();
    assert_eq!(company.role_of("ann").await, Role::Auditor);
    assert!(root.links().await.unwrap()[0].role_pinned);
    root.unpin_role("ann").await.unwrap();
    company.sign_in("ann", "admins").await.unwrap();
    assert_eq!(company.role_of("ann").await, Role::Admin);

    for (name, created, expected) in
        [("eva", Role::User, Role::Admin), ("olga", Role::Operator, Role::Operator)]
    {
        root.create_account(name, created).await.unwrap();
        root.link_account(name, &serde_json::from_value(json!({ "subject": name })).unwrap()).await.unwrap();
        company.sign_in(name, "admins").await.unwrap();
        assert_eq!(company.role_of(name).await, expected);
    }
    company.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_has_the_role_of_its_newest_token() {
    let company = Company::start().await;
    for (account, group, issued_at, expected) in [
        ("bot", "admins", 10, Role::Admin),
        ("bot", "staff", 30, Role::User),
        ("bot", "admins", 20, Role::User),
        ("bot", "admins", 40, Role::Admin),
        // Its rules disagree, so none raises the role for the tokens of another.
        ("ci", "branch", 10, Role::Invoker),
        ("ci", "main", 20, Role::Invoker),
    ] {
        assert!(works(&company.with_token("bot", group, issued_at)).await);
        assert_eq!(company.role_of(account).await, expected, "{group} at {issued_at}");
    }
    company.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_refusal_ends_sessions_and_suspends_keys_until_a_sign_in_is_accepted() {
    let company = Company::start().await;
    let root = &company.root;
    let signed_in = company.sign_in("ann", "staff").await.unwrap();
    root.create_account("shop", Role::Developer).await.unwrap();
    root.put_member("shop", "ann", MemberRole::Manager).await.unwrap();
    let own_key = company.key_of("ann", root).await;
    let session = company.client(&own_key.create_session().await.unwrap().token);
    let keys = [
        company.key_of("shop", &signed_in).await,
        company.with_token("ann", "staff", now()),
        own_key,
        session,
    ];
    let others = [company.sign_in("bob", "staff").await.unwrap(), company.key_of("shop", root).await];
    let check = async |are_valid: bool| {
        for (index, key) in keys.iter().enumerate() {
            assert_eq!(works(key).await, are_valid, "key {index}");
        }
        for other in &others {
            assert!(works(other).await);
        }
    };

    let too_many_groups = json!({ "_claim_names": { "groups": "source" } });
    assert!(company.sign_in_with("ann", too_many_groups).await.is_none());
    assert!(works(&signed_in).await, "her groups are unknown");
    check(true).await;

    assert!(company.sign_in("ann", "alumni").await.is_none());
    check(false).await;
    assert!(!works(&company.with_token("ann", "staff", now() + 1)).await, "a token ends no suspension");
    assert!(root.links().await.unwrap()[0].suspended);

    company.sign_in("ann", "staff").await.unwrap();
    check(true).await;
    assert!(!works(&signed_in).await);

    assert!(company.sign_in("ann", "alumni").await.is_none());
    root.unlink_account("ann").await.unwrap();
    assert!(!works(&keys[0]).await && !works(&keys[2]).await && !works(&keys[3]).await);
    assert!(works(&company.key_of("ann", root).await).await, "the account can be used again");
    company.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_person_loses_the_keys_of_a_shared_account_with_its_rule() {
    let company = Company::start().await;
    let colleague = company.sign_in("bob", "agency").await.unwrap();
    for later_group in ["staff", "alumni"] {
        let shared = company.sign_in("ann", "agency").await.unwrap();
        company.sign_in("ann", "agency").await.unwrap();
        assert!(works(&shared).await);
        company
            .sign_in_with("ann", json!({ "groups": [later_group], "preferred_username": "renamed" }))
            .await;
        assert!(!works(&shared).await && works(&colleague).await, "{later_group}");
    }
    company.node.stop().await;
}
