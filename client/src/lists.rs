//! Reads the lists of the API page by page.

use http::HeaderMap;
use http::header::LINK;
use muster_api::{self as api, view};
use reqwest::Url;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::{Client, Error, UsageQuery, plans};

/// A list with its filters. [`Client::page`] reads a part of it.
#[derive(Clone, Debug)]
pub struct List<T> {
    segments: Vec<String>,
    query: Vec<(&'static str, String)>,
    read: fn(&Value) -> serde_json::Result<Vec<T>>,
}

/// A part of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Page<T> {
    pub items: Vec<T>,
    /// The value of `after` for the next page. `None` on the last one.
    pub next: Option<String>,
}

pub(crate) fn list<T: DeserializeOwned>(
    segments: &[&str],
    query: &[(&'static str, Option<&str>)],
) -> List<T> {
    List {
        segments: segments.iter().map(|&segment| segment.to_owned()).collect(),
        query: query.iter().filter_map(|&(name, value)| Some((name, value?.to_owned()))).collect(),
        read: view::read,
    }
}

impl List<()> {
    pub fn accounts() -> List<api::Account> {
        list(&["accounts"], &[])
    }

    pub fn aliases(function: &str) -> List<api::Alias> {
        list(&["functions", function, "aliases"], &[])
    }

    /// `from` (inclusive) and `to` (exclusive) are RFC 3339. With `function`, only the records about that function.
    pub fn audit(function: Option<&str>, from: Option<&str>, to: Option<&str>) -> List<api::AuditRecord> {
        list(&["audit"], &[("function", function), ("from", from), ("to", to)])
    }

    /// `since` is RFC 3339, a date, or a duration before now.
    pub fn events(function: Option<&str>, since: Option<&str>) -> List<api::ClusterEvent> {
        list(&["events"], &[("function", function), ("since", since)])
    }

    pub fn decisions(function: Option<&str>) -> List<api::Decision> {
        list(&["decisions"], &[("function", function)])
    }

    pub fn domains() -> List<api::Domain> {
        list(&["domains"], &[])
    }

    pub fn functions() -> List<api::Function> {
        list(&["functions"], &[])
    }

    /// With `tenant`, only those of that tenant of `function`.
    pub fn instances(function: Option<&str>, tenant: Option<&str>, with_ended: bool) -> List<api::Instance> {
        let all = with_ended.then_some("true");
        list(&["instances"], &[("function", function), ("tenant", tenant), ("all", all)])
    }

    /// A page has 100 invocations, or up to 1,000 with a limit.
    pub fn invocations(function: Option<&str>, state: Option<api::CallState>) -> List<api::InvocationStatus> {
        let state = state.map(|state| state.to_string());
        list(&["invocations"], &[("function", function), ("state", state.as_deref())])
    }

    pub fn keys(account: &str) -> List<api::Key> {
        list(&["accounts", account, "keys"], &[])
    }

    pub fn nodes() -> List<api::Node> {
        list(&["nodes"], &[])
    }

    pub fn deletions(function: Option<&str>) -> List<api::Deletion> {
        list(&["deletions"], &[("function", function)])
    }

    pub fn packages() -> List<api::Package> {
        list(&["packages"], &[])
    }

    /// With `account`, only those that concern it. A page has at most 1,000.
    pub fn plan_changes(account: Option<&str>) -> List<api::PlanChange> {
        list(&["plan-changes"], &[("account", account)])
    }

    pub fn plans() -> List<api::NamedPlan> {
        let read = |json: &Value| view::read::<Vec<Value>>(json)?.iter().map(plans::read_plan).collect();
        List { read, ..list(&["plans"], &[]) }
    }

    /// Those of one function, or of all that the caller may manage.
    pub fn schedules(function: Option<&str>) -> List<api::ScheduleStatus> {
        match function {
            Some(function) => list(&["functions", function, "schedules"], &[]),
            None => list(&["schedules"], &[]),
        }
    }

    pub fn secrets() -> List<api::Secret> {
        list(&["secrets"], &[])
    }

    /// Those of one app and of deleted apps with its name, or all that the caller may see.
    pub fn volumes(function: Option<&str>) -> List<api::Volume> {
        list(&["volumes"], &[("function", function)])
    }

    /// The volumes of one tenant of an app.
    pub fn volumes_of_tenant(function: &str, tenant: &str) -> List<api::Volume> {
        list(&["volumes"], &[("function", Some(function)), ("tenant", Some(tenant))])
    }

    /// The volumes whose current files are on a node, with those of tenants.
    pub fn volumes_on(node: u64) -> List<api::Volume> {
        list(&["volumes"], &[("node", Some(&node.to_string()))])
    }

    /// A page has at most 1,000.
    pub fn tenants(function: &str) -> List<api::Tenant> {
        list(&["functions", function, "tenants"], &[])
    }

    pub fn services() -> List<api::Service> {
        list(&["services"], &[])
    }

    pub fn sessions(account: &str) -> List<api::Session> {
        list(&["accounts", account, "sessions"], &[])
    }

    /// `period`: `None` for the current month. `with_empty` includes existing accounts whose statement has no lines.
    pub fn statements(period: Option<&str>, account: Option<&str>, with_empty: bool) -> List<api::Statement> {
        let all = with_empty.then_some("true");
        list(&["statements"], &[("period", period), ("account", account), ("all", all)])
    }

    pub fn usage(query: &UsageQuery) -> List<api::Usage> {
        let UsageQuery { account, function, from, to, by } = query;
        let by = by.map(|grain| format!("{grain:?}").to_lowercase());
        let account = account.as_deref();
        let function = function.as_deref();
        let from = from.as_deref();
        let to = to.as_deref();
        list(
            &["usage"],
            &[
                ("account", account),
                ("function", function),
                ("from", from),
                ("to", to),
                ("by", by.as_deref()),
            ],
        )
    }

    /// Like [`usage`](Self::usage), with the days and months of a time zone such as `Asia/Kolkata`.
    pub fn usage_in(query: &UsageQuery, time_zone: &str) -> List<api::Usage> {
        let mut list = List::usage(query);
        list.query.push(("time_zone", time_zone.to_owned()));
        list
    }

    /// The usage of each tenant, or of one. It is kept by month, and has nothing of functions without tenants.
    pub fn tenant_usage(query: &UsageQuery, tenant: Option<&str>) -> List<api::Usage> {
        let mut list = List::usage(query);
        list.query
            .push(tenant.map_or(("tenants", "true".to_owned()), |tenant| ("tenant", tenant.to_owned())));
        list
    }

    /// All grants that the caller may read, or those that cover one function.
    pub fn grants(function: Option<&str>) -> List<api::AccountGrant> {
        match function {
            Some(function) => list(&["functions", function, "grants"], &[]),
            None => list(&["grants"], &[]),
        }
    }

    pub fn versions(function: &str) -> List<api::Version> {
        list(&["functions", function, "versions"], &[])
    }
}

impl Client {
    /// At most `limit` items of a list, beginning after the position `after`, which [`Page::next`] gives.
    ///
    /// ```no_run
    /// # async fn example(client: muster_client::Client) -> Result<(), muster_client::Error> {
    /// let first = client.page(&muster_client::List::functions(), Some(100), None).await?;
    /// let second = client.page(&muster_client::List::functions(), Some(100), first.next.as_deref()).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn page<T: Serialize>(
        &self,
        list: &List<T>,
        limit: Option<usize>,
        after: Option<&str>,
    ) -> Result<Page<T>, Error> {
        let segments: Vec<&str> =
            ["v1"].into_iter().chain(list.segments.iter().map(String::as_str)).collect();
        let limit = limit.map(|limit| limit.to_string());
        let mut query: Vec<(&str, &str)> =
            list.query.iter().map(|(name, value)| (*name, value.as_str())).collect();
        query.extend(limit.as_deref().map(|limit| ("limit", limit)));
        query.extend(after.map(|after| ("after", after)));
        let response = self.get_response(&segments, &query).await?;
        let next = next_position(&response.headers);
        Ok(Page { items: response.json_with(list.read)?, next })
    }

    /// A list in one request.
    pub(crate) async fn whole<T: Serialize>(&self, list: List<T>) -> Result<Vec<T>, Error> {
        Ok(self.page(&list, None, None).await?.items)
    }
}

fn next_position(headers: &HeaderMap) -> Option<String> {
    let mut links = headers.get_all(LINK).iter().filter_map(|link| link.to_str().ok());
    let target = links.find_map(|link| link.strip_prefix('<')?.strip_suffix(">; rel=\"next\""))?;
    let url = Url::parse("http://node/").and_then(|base| base.join(target)).ok()?;
    url.query_pairs().find(|(name, _)| name == "after").map(|(_, position)| position.into_owned())
}
