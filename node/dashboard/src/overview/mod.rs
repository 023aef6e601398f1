//! The first page: what is wrong, the nodes, the traffic, and the functions.

mod customer;
mod list;

use std::collections::{BTreeMap, BTreeSet};

use axum::extract::Query;
use futures_util::future::join;
use maud::{Html, html};
use muster_api::{
    Account, Action, Cluster, Environment, FunctionSpec, FunctionTotals, Grant, InstanceCounts, MemberRole,
    Permitted, Protocol, RecentTotals, Role, Webhook,
};
use serde::Deserialize;

use self::list::Filter;
use crate::charts::{self, Range};
use crate::failure::Failure;
use crate::layout::{live, page};
use crate::topology::topology;
use crate::visitor::Visitor;
use crate::{problems, teams};

/// Functions in one response of the API, which must stay below the limit even if each has the largest spec.
const BATCH: usize = 400;

/// What the overview needs of a function. The rest of its spec is skipped, because there may be thousands.
#[derive(Deserialize)]
struct Summary {
    name: String,
    owner: String,
    health: String,
    instances: InstanceCounts,
    environment: Option<Environment>,
    #[serde(default)]
    protected: bool,
    #[serde(default)]
    may: Permitted,
    spec: SpecSummary,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct SpecSummary {
    labels: BTreeMap<String, String>,
    worker_of: Option<String>,
    accessory_of: Option<String>,
    protocol: Protocol,
    public: bool,
    public_paths: Vec<String>,
    webhook: Option<Webhook>,
}

impl SpecSummary {
    /// A spec that admits the same callers.
    fn access(&self) -> FunctionSpec {
        FunctionSpec {
            protocol: self.protocol,
            public: self.public,
            public_paths: self.public_paths.clone(),
            webhook: self.webhook.clone(),
            ..FunctionSpec::default()
        }
    }
}

struct Row<'a> {
    function: &'a Summary,
    state: &'a str,
    /// In the chosen range.
    traffic: Option<&'a FunctionTotals>,
    /// Whether absent traffic means that there was none. Otherwise it may be hidden from this account, or unreadable.
    is_complete: bool,
}

pub(crate) async fn show(visitor: Visitor, Query(filter): Query<Filter>) -> Result<Html, Failure> {
    let range = Range::parse(&filter.range, "15m")?;
    let functions: Vec<Summary> = visitor.get_in_batches("/v1/functions", BATCH).await?;
    let cluster: Option<Cluster> = visitor.get_if_allowed("/v1/cluster").await?;
    let problem_list = live("problems", problems::section(&visitor, cluster.as_ref()));
    if visitor.is_customer() {
        return customer::show(&visitor, &functions, problem_list).await;
    }
    // Together, because each of them waits for a node that does not respond.
    let (traffic, in_range) = join(charts::read(&visitor, None, range), totals(&visitor, range)).await;
    let traffic = traffic?;
    let in_range_of = by_name(in_range.as_ref());
    let sees_all = visitor.sees_all();
    let is_complete = sees_all && in_range.is_some();
    let may_create = may_create(&visitor, &functions).await;
    let listed = cluster.as_ref().map(|status| status.problems.as_slice()).unwrap_or_default();
    let unwell: BTreeSet<&str> = listed.iter().filter_map(|problem| problem.function.as_deref()).collect();
    let mut rows = Vec::new();
    for function in &functions {
        let state = problems::state_of(&function.health, unwell.contains(function.name.as_str()));
        let traffic = in_range_of.get(function.name.as_str()).copied();
        rows.push(Row { function, state, traffic, is_complete });
    }
    let content = html! {
        div.heading { h1 { "Overview" } @if may_create { a.button.primary href="/ui/new" { "New function" } } }
        @if !sees_all { p.quiet { "Requests and failures are shown only for the functions that you manage." (teams::hint(&visitor)) } }
        div.status {
            (problem_list)
            (live("topology", html! { @if let Some(status) = &cluster { (topology(status)) } }))
        }
        (charts::section(&traffic, range, true, None))
        div.heading { h2 #list { "Functions" } (list::search_form(&filter)) }
        (live("functions", list::show(rows, &filter, range)))
    };
    Ok(page(&visitor, "/ui/", "Overview", content).await)
}

/// By the role, or by a grant to manage a name that is free.
async fn may_create(visitor: &Visitor, functions: &[Summary]) -> bool {
    if !visitor.caller.may_deploy || !visitor.acts_at_least_as(MemberRole::Developer) {
        return false;
    }
    if matches!(visitor.role(), Role::Admin | Role::Developer) {
        return true;
    }
    let covers_free_name = |grant: &Grant| {
        grant.actions.contains(&Action::Manage) && functions.iter().all(|known| known.name != grant.pattern)
    };
    let account = visitor.get::<Account>(&format!("/v1/accounts/{}", visitor.caller.account)).await;
    account.is_ok_and(|account| account.grants.iter().any(covers_free_name))
}

/// `None` if they cannot be read. The page is still of use without them.
async fn totals(visitor: &Visitor, range: Range) -> Option<RecentTotals> {
    visitor.get(&format!("/v1/series/totals?range={}", range.value)).await.ok()
}

fn by_name(totals: Option<&RecentTotals>) -> BTreeMap<&str, &FunctionTotals> {
    let functions = totals.into_iter().flat_map(|totals| &totals.functions);
    functions.map(|totals| (totals.function.as_str(), totals)).collect()
}
