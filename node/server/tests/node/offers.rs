//! The dashboard offers nobody what it will refuse: each kind of person follows every link and submits every form.

use std::collections::{BTreeMap, BTreeSet};

use muster_testing::wait::DEADLINE;
use reqwest::redirect::Policy;
use reqwest::{Client, RequestBuilder, StatusCode, Url};
use serde_json::{Value, json};

use crate::rights::start_with;

#[derive(Clone, Copy)]
enum Standing {
    /// It has this role, and belongs to no team.
    Account(&'static str),
    /// A member of `team` with this role, who acts as the team.
    Acting(&'static str),
    InPerson(&'static str),
}

/// Ends of the paths that show whether a person is offered enough, and not too much.
const WATCHED: [&str; 7] = [
    "/ui/accounts",
    "/ui/audit",
    "/shop/logs",
    "/shop/delete",
    "/shop/share",
    "/shop/protection",
    "/shop-staging/delete",
];
/// A name, the standing, whether `shop` is protected, and which of [`WATCHED`] are offered. The admin comes last, because it
/// deletes the others.
const PEOPLE: [(&str, Standing, bool, &str); 9] = [
    ("customer", Standing::Account("invoker"), false, "-------"),
    ("auditor", Standing::Account("auditor"), false, "xx-----"),
    ("viewer", Standing::Acting("viewer"), false, "x-x----"),
    ("viewer-in-person", Standing::InPerson("viewer"), false, "xx-----"),
    ("developer", Standing::Acting("developer"), false, "x-xxx-x"),
    ("limited", Standing::Acting("developer"), true, "x-x---x"),
    ("limited-in-person", Standing::InPerson("developer"), true, "xxx---x"),
    ("manager", Standing::Acting("manager"), true, "xxxxxxx"),
    ("admin", Standing::Account("admin"), true, "xxxxxxx"),
];
/// What is typed into empty fields, so that the API gets to decide.
const TYPED: [(&str, &str); 8] = [
    ("name", "extra"),
    ("value", "x"),
    ("account", "guest"),
    ("member", "guest"),
    ("pattern", "shop"),
    ("host", "shop.test"),
    ("body", ""),
    ("spec", r#"{"command":["/bin/false"],"placement":{"on":"no-node"}}"#),
];
const MARKUP: &str = "<script>alert(1)</script>";

type Fields = BTreeMap<String, String>;

/// The paths of links, and the paths of forms with their fields.
#[derive(Default)]
struct Offers {
    links: BTreeSet<String>,
    forms: BTreeSet<(String, Fields)>,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nobody_is_offered_what_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (node, url, ..) = start_with(dir.path(), "[callbacks]\nallow_private = true").await;
    let http = Client::builder().no_proxy().timeout(DEADLINE).redirect(Policy::none()).build().unwrap();
    let key = std::fs::read_to_string(dir.path().join("root.key")).unwrap().trim().to_owned();
    let root = Person { http, url: url.parse().unwrap(), name: "root", key, is_acting: false };
    for (name, role) in [("team", "developer"), ("guest", "user")] {
        root.api("POST", "/v1/accounts", json!({"name": name, "role": role})).await;
    }
    for (name, standing, is_protected, expected) in PEOPLE {
        deploy(&root, is_protected).await;
        let mut person = hire(&root, name, standing).await;
        let offers = person.browse().await;
        let paths = || offers.links.iter().chain(offers.forms.iter().map(|(path, _)| path));
        let found = WATCHED.map(|end| if paths().any(|path| path.ends_with(end)) { "x" } else { "-" });
        assert_eq!(found.concat(), expected, "{name}: {WATCHED:?}");

        // No form revokes this key, because no page has shown it.
        person.key = root.new_key(name).await;
        let mut forms: Vec<_> = offers.forms.into_iter().filter(|(path, _)| path != "/ui/sign-out").collect();
        forms.sort_by_key(|(path, _)| damage(path, name));
        for (path, fields) in forms {
            person.submit(&path, fields).await;
        }
    }
    node.stop().await;
}

/// An app with one of everything. No node runs it.
async fn deploy(root: &Person, is_protected: bool) {
    let team = Person { is_acting: true, ..root.clone() };
    // A form may have made this function, and further ones would start it.
    let _perhaps_absent = root.request("DELETE", "/v1/functions/extra?force=true").send().await.unwrap();
    team.api("PUT", "/v1/secrets/db", json!("x")).await;
    team.api("PUT", "/v1/secrets/unused", json!("x")).await;
    let plain = json!({"command": ["/bin/false"], "placement": {"on": "no-node"}});
    let without_volume = team.api("PUT", "/v1/functions/shop", plain.clone()).await;
    let mut production = plain.clone();
    production["routes"] = json!([{"host": "shop.test", "path": "/"}]);
    production["secret_env"] = json!({"DB": "db"});
    production["volumes"] = json!([{"name": "data", "path": "data", "size_mb": 8}]);
    production["workers"] = json!({"mail": {"command": ["/bin/false"]}});
    production["schedules"] = json!([{"name": "yearly", "cron": "@yearly"}]);
    production["env"] = json!({"NOTE": MARKUP});
    root.api("PUT", "/v1/functions/shop?allow=replace", production).await;
    let weights = BTreeMap::from([(without_volume["version"].to_string(), 1)]);
    team.api("PUT", "/v1/functions/shop/aliases/live", json!({"weights": weights})).await;
    let mut staging = plain;
    staging["annotations"] = json!({"muster/environment-of": "shop", "muster/environment": "staging"});
    team.api("PUT", "/v1/functions/shop-staging", staging).await;
    team.api("PUT", "/v1/accounts/guest/grants/shop", json!({"actions": ["invoke"]})).await;
    team.api("POST", "/async-function/shop", json!(MARKUP)).await;
    team.api(if is_protected { "PUT" } else { "DELETE" }, "/v1/functions/shop/protection", Value::Null).await;
}

async fn hire(root: &Person, name: &'static str, standing: Standing) -> Person {
    let role = if let Standing::Account(role) = standing { role } else { "user" };
    root.api("POST", "/v1/accounts", json!({"name": name, "role": role})).await;
    match standing {
        Standing::Account(_) => {
            root.api("PUT", &format!("/v1/accounts/{name}/grants/shop"), json!({"actions": ["invoke"]})).await
        }
        Standing::Acting(role) | Standing::InPerson(role) => {
            root.api("PUT", &format!("/v1/accounts/team/members/{name}"), json!({"role": role})).await
        }
    };
    let is_acting = matches!(standing, Standing::Acting(_));
    Person { name, key: root.new_key(name).await, is_acting, ..root.clone() }
}

/// A form that takes away what other forms need comes after them.
fn damage(path: &str, person: &str) -> u8 {
    if path.ends_with(&format!("/members/{person}/remove")) {
        return 3;
    }
    if path.ends_with("/shop/delete") {
        return 2;
    }
    u8::from(["/delete", "/remove", "/revoke"].iter().any(|end| path.ends_with(end)))
}

#[derive(Clone)]
struct Person {
    http: Client,
    url: Url,
    name: &'static str,
    key: String,
    is_acting: bool,
}

impl Person {
    fn request(&self, method: &str, path: &str) -> RequestBuilder {
        let request = self.http.request(method.parse().unwrap(), self.url.join(path).unwrap());
        let request = request.bearer_auth(&self.key);
        if self.is_acting { request.header("muster-as", "team") } else { request }
    }

    async fn api(&self, method: &str, path: &str, body: Value) -> Value {
        let response = self.request(method, path).json(&body).send().await.unwrap();
        let status = response.status();
        let text = response.text().await.unwrap();
        assert!(status.is_success(), "{method} {path}: {text}");
        serde_json::from_str(&text).unwrap_or_default()
    }

    async fn new_key(&self, account: &str) -> String {
        let created =
            self.api("POST", &format!("/v1/accounts/{account}/keys"), json!({"name": MARKUP})).await;
        created["key"].as_str().unwrap().to_owned()
    }

    /// Opens each page once for each set of parameters.
    async fn browse(&self) -> Offers {
        let mut offers = Offers::default();
        let mut unread = vec![self.url.join("/ui/").unwrap()];
        let mut known = BTreeSet::new();
        while let Some(url) = unread.pop() {
            let parameters: Vec<String> = url.query_pairs().map(|(name, _)| name.into_owned()).collect();
            if url.path().starts_with("/ui/assets/") || !known.insert((url.path().to_owned(), parameters)) {
                continue;
            }
            let response = self.request("GET", url.as_str()).send().await.unwrap();
            let status = response.status();
            let page = response.text().await.unwrap();
            assert_eq!(status, StatusCode::OK, "{} opens {url}: {page}", self.name);
            assert!(!page.contains(MARKUP), "{url}: {page}");
            offers.links.insert(url.path().to_owned());
            let links = tags(&page, "a").into_iter().filter_map(|link| attribute(link, "href"));
            unread.extend(links.map(|link| url.join(&link).unwrap()));
            for form in page.split("<form").skip(1).filter_map(|rest| rest.split("</form>").next()) {
                let action = attribute(form, "action").unwrap();
                if attribute(form, "method").unwrap() == "post" {
                    offers.forms.insert((action, fields(form)));
                } else {
                    unread.push(url.join(&action).unwrap());
                }
            }
        }
        offers
    }

    /// The input may be wrong, and an earlier form may have changed the object. Only the person must not be the reason.
    async fn submit(&self, path: &str, mut fields: Fields) {
        let object = path.rsplit('/').nth(1).unwrap();
        for (field, text) in TYPED.into_iter().chain([("confirm", object), ("url", self.url.as_str())]) {
            fields.entry(field.to_owned()).or_insert_with(|| text.to_owned());
        }
        let mut encoded = self.url.clone();
        encoded.query_pairs_mut().extend_pairs(&fields);
        let request = self.request("POST", path).header("content-type", "application/x-www-form-urlencoded");
        let response = request.body(encoded.query().unwrap().to_owned()).send().await.unwrap();
        let status = response.status().as_u16();
        let is_signed_out = response.headers().get("location").is_some_and(|to| to == "/ui/sign-in");
        let page = response.text().await.unwrap();
        assert!(!is_signed_out && ![403, 405, 500].contains(&status), "{} submits {path}: {page}", self.name);
    }
}

/// What a form sends if nothing is typed, without its check boxes.
fn fields(form: &str) -> Fields {
    let inputs = tags(form, "input").into_iter();
    let mut fields: Fields =
        inputs.filter_map(|input| attribute(input, "name").zip(attribute(input, "value"))).collect();
    for select in form.split("<select").skip(1).filter_map(|rest| rest.split("</select>").next()) {
        let options = tags(select, "option");
        let chosen = options.iter().find(|option| option.ends_with(" selected")).unwrap_or(&options[0]);
        fields.insert(attribute(select, "name").unwrap(), attribute(chosen, "value").unwrap());
    }
    fields
}

/// The attributes of each such element. Text is escaped, so `<` always begins a tag.
fn tags<'a>(html: &'a str, name: &str) -> Vec<&'a str> {
    let all = html.split('<').filter_map(|rest| rest.split('>').next());
    all.filter_map(|tag| tag.strip_prefix(name)).filter(|rest| rest.starts_with(' ')).collect()
}

/// The first one with this name.
fn attribute(html: &str, name: &str) -> Option<String> {
    let (_, rest) = html.split_once(&format!(" {name}=\""))?;
    Some(rest.split('"').next()?.replace("&quot;", "\"").replace("&amp;", "&"))
}
