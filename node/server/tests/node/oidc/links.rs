//! Which account a person gets.

use muster_client::api::{CreateKey, LinkAccount, MemberRole, Role, SignIn};
use muster_client::{Client, Error, Key};
use muster_node::Node;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{Provider, VERIFIER, code_of};

const RULES: &str = r#"
    client_id = "muster"
    rules = [
        { claims.groups = "agency", account = "agency" },
        { claims.aud = "muster", account_claim = "preferred_username", role = "developer" },
    ]
    teams = [
        { claims.groups = "/staff", team = "wiki", role = "viewer" },
        { claims.groups = "/staff", team = "shop", role = "manager" },
    ]
"#;

/// A node with the teams `shop` and `wiki`, and the account `ann`, which an admin has made a viewer of `shop`.
struct Company {
    provider: Provider,
    node: Node,
    url: String,
    root: Client,
    _dir: TempDir,
}

impl Company {
    async fn start(more_config: &str) -> Company {
        let provider = Provider::start().await;
        let dir = tempfile::tempdir().unwrap();
        let config = format!("[[oidc]]\nissuer = \"{}\"\n{RULES}\n{more_config}", provider.issuer);
        let (node, url, root, _) = crate::rights::start_with(dir.path(), &config).await;
        for name in ["shop", "wiki", "ann"] {
            root.create_account(name, Role::User).await.unwrap();
        }
        root.put_member("shop", "ann", MemberRole::Viewer).await.unwrap();
        Company { provider, node, url, root, _dir: dir }
    }

    fn client(&self, key: &str) -> Client {
        Client::new([&self.url], Some(Key::new(key).unwrap())).unwrap()
    }

    async fn link(&self, account: &str, link: Value) -> Result<(), Error> {
        let link: LinkAccount = serde_json::from_value(link).unwrap();
        self.root.link_account(account, &link).await.map(drop)
    }

    /// The person's clients with a token, with the key of `muster login`, and with a session of the dashboard.
    async fn enter(&self, claims: &Value) -> [Result<Client, Error>; 3] {
        let mut claims = claims.clone();
        claims["aud"] = json!("muster");
        *self.provider.claims.lock() = claims.clone();
        let request = SignIn {
            code: code_of("anyone"),
            code_verifier: VERIFIER.into(),
            redirect_uri: "http://127.0.0.1:1/callback".into(),
        };
        let anonymous = Client::new([&self.url], None).unwrap();
        let with_token = self.client(&self.provider.token(claims));
        let accepted = with_token.caller().await;
        [
            accepted.map(|_| with_token),
            anonymous.sign_in(&request).await.map(|signed| self.client(&signed.key.key)),
            anonymous.sign_in_session(&request).await.map(|signed| self.client(&signed.key.key)),
        ]
    }

    async fn gets(&self, claims: &Value, account: &str) -> Vec<Client> {
        let clients: Vec<Client> = self.enter(claims).await.into_iter().map(Result::unwrap).collect();
        for client in &clients {
            assert_eq!(client.caller().await.unwrap().account, account, "{claims}");
        }
        clients
    }

    async fn refuses(&self, claims: &Value, advice: &str) {
        for entered in self.enter(claims).await {
            let Err(error) = entered else { panic!("{claims} is accepted") };
            assert_eq!(error.status(), Some(401), "{claims}");
            assert!(error.to_string().contains(advice), "{claims}: {error}");
        }
    }

    async fn audited(&self, account: &str) -> Vec<String> {
        let records = self.root.audit(None, None).await.unwrap();
        let own = records.into_iter().filter(|it| it.object == account && it.action.starts_with("account."));
        own.map(|it| format!("{} {}", it.action, it.account.unwrap_or_default()).trim().to_owned()).collect()
    }
}

fn person(subject: &str, name: &str) -> Value {
    json!({ "sub": subject, "preferred_username": name, "groups": ["/staff"] })
}

async fn teams(client: &Client) -> Vec<String> {
    client.caller().await.unwrap().teams.iter().map(|it| format!("{} {}", it.team, it.role)).collect()
}

async fn assert_signed_out(clients: &[Client]) {
    for client in clients {
        assert_eq!(client.caller().await.unwrap_err().status(), Some(401));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_account_follows_its_subject_and_never_a_name() {
    let company = Company::start("").await;
    company.refuses(&person("idp|1", "ann"), "muster accounts link ACCOUNT --subject 'idp|1'`").await;
    company.link("ann", json!({ "subject": "idp|1" })).await.unwrap();
    let ann = company.gets(&person("idp|1", "ann"), "ann").await;
    assert_eq!(ann[0].caller().await.unwrap().role, Role::Developer);
    assert_eq!(teams(&ann[0]).await, ["shop viewer", "wiki viewer"]);
    company.gets(&person("2", "bob"), "bob").await;

    for name in ["new-name", "root", "ann", "bob", "Анна"] {
        company.gets(&person("idp|1", name), "ann").await;
        company.gets(&person("2", name), "bob").await;
    }
    for name in ["ann", "bob", "Анна"] {
        company.refuses(&person("3", name), "--subject 3`").await;
    }
    // Only an admin's link takes precedence over a shared account.
    company.gets(&json!({ "sub": "idp|1", "groups": ["agency"] }), "ann").await;
    company.gets(&json!({ "sub": "2", "groups": ["agency"] }), "agency").await;
    assert_eq!(teams(&ann[0]).await, ["shop viewer"]);

    let links = company.root.links().await.unwrap();
    let links: Vec<_> = links.iter().map(|link| (link.account.as_str(), link.subject.as_deref())).collect();
    assert_eq!(links, [("ann", Some("idp|1")), ("bob", Some("2"))]);
    assert_eq!(ann[0].links().await.unwrap().len(), 1);
    company.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_person_who_loses_the_link_is_signed_out() {
    let company = Company::start("").await;
    let by_hand = company.client(&company.root.create_key("ann", &CreateKey::default()).await.unwrap().key);
    company.link("ann", json!({ "subject": "1" })).await.unwrap();
    let first = company.gets(&person("1", "ann"), "ann").await;
    company.link("ann", json!({ "subject": "1" })).await.unwrap();
    for client in &first {
        client.caller().await.expect("a repeated link signs nobody out");
    }

    company.link("ann", json!({ "subject": "2" })).await.unwrap();
    assert_signed_out(&first).await;
    let second = company.gets(&person("2", "ann"), "ann").await;
    company.root.unlink_account("ann").await.unwrap();
    assert_signed_out(&second).await;
    company.refuses(&person("2", "ann"), "Ask an admin").await;
    assert_eq!(teams(&by_hand).await, ["shop viewer"]);
    assert_eq!(company.audited("ann").await.last().unwrap(), "account.unlink root");
    company.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_verified_address_claims_an_account_once() {
    let company = Company::start("").await;
    let with_address = |subject: &str, name: &str, verified: Value| {
        let mut claims = person(subject, name);
        claims["email"] = json!("ann@ACME.example");
        claims["email_verified"] = verified;
        claims
    };
    company.gets(&person("2", "bob"), "bob").await;
    company.link("ann", json!({ "email": "Ann@acme.example" })).await.unwrap();
    company.refuses(&person("1", "ann"), "Ask an admin").await;
    for verified in [json!(false), json!("false"), Value::Null] {
        company.refuses(&with_address("1", "free", verified), "has not verified").await;
    }
    company.gets(&with_address("2", "bob", json!(true)), "bob").await;

    company.gets(&with_address("1", "free", json!(true)), "ann").await;
    company.gets(&with_address("3", "successor", json!(true)), "successor").await;
    company.gets(&person("1", "free"), "ann").await;
    let link = company.root.account("ann").await.unwrap().link.unwrap();
    assert_eq!((link.subject.as_deref(), link.email.as_deref()), (Some("1"), None));
    assert_eq!(
        company.audited("ann").await,
        ["account.create root", "account.link root", "account.claim", "account.role"]
    );
    company.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_link_names_one_person_of_one_issuer() {
    let other = Provider::start().await;
    let rules = r#"rules = [{ account_claim = "preferred_username" }]"#;
    let config = format!("[[oidc]]\nissuer = \"{}\"\naudiences = [\"services\"]\n{rules}", other.issuer);
    let company = Company::start(&config).await;
    let issuer = company.provider.issuer.clone();
    company.gets(&person("2", "bob"), "bob").await;
    for (account, link, status) in [
        ("ann", json!({ "subject": "1" }), 400),
        ("ann", json!({ "subject": "1", "issuer": "https://id.example" }), 400),
        ("ann", json!({ "issuer": issuer }), 400),
        ("ann", json!({ "issuer": issuer, "subject": "" }), 400),
        ("ann", json!({ "issuer": issuer, "subject": "1 " }), 400),
        ("ann", json!({ "issuer": issuer, "email": "ann" }), 400),
        ("ann", json!({ "issuer": issuer, "subject": "1", "email": "ann@acme.example" }), 400),
        ("nobody", json!({ "issuer": issuer, "subject": "1" }), 404),
        ("ann", json!({ "issuer": issuer, "subject": "2" }), 409),
        ("bob", json!({ "issuer": issuer, "email": "bob@acme.example" }), 409),
    ] {
        assert_eq!(company.link(account, link.clone()).await.unwrap_err().status(), Some(status), "{link}");
    }

    company.link("ann", json!({ "issuer": other.issuer, "subject": "1" })).await.unwrap();
    company.refuses(&person("1", "ann"), &format!("--subject 1 --issuer {issuer}")).await;
    let ann = company.client(&other.token(person("1", "ann")));
    assert_eq!(ann.caller().await.unwrap().account, "ann");
    company.node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_team_reads_how_its_members_come_and_go_but_not_their_links() {
    let company = Company::start("").await;
    company.link("ann", json!({ "subject": "idp|1" })).await.unwrap();
    company.gets(&person("idp|1", "ann"), "ann").await;
    company.gets(&person("2", "bob"), "bob").await;
    company.root.unlink_account("ann").await.unwrap();
    let read_by = async |account: &str| {
        let key = company.root.create_key(account, &CreateKey::default()).await.unwrap().key;
        format!("{:?}", company.client(&key).audit(None, None).await.unwrap())
    };
    let of_ann = read_by("ann").await;
    assert!(of_ann.contains("account.link") && of_ann.contains("account.unlink"), "{of_ann}");
    let of_wiki = read_by("wiki").await;
    assert!(of_wiki.contains("member.sign_in") && of_wiki.contains("member.unlink"), "{of_wiki}");
    assert!(!of_wiki.contains("idp|1") && !of_wiki.contains("shop"), "{of_wiki}");
    company.node.stop().await;
}
