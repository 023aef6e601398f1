//! The nodes, with their free capacity.

use std::collections::BTreeMap;

use axum::extract::{Path, Query};
use axum::response::Redirect;
use http::Method;
use maud::{Html, html};
use muster_api::{Cluster, Node, Role};

use crate::failure::Failure;
use crate::format::number;
use crate::forms::{button, button_with_question};
use crate::layout::{badge, live, meter, page, table};
use crate::paging::{Page, Position};
use crate::problems;
use crate::topology::topology;
use crate::visitor::{VerifiedForm, Visitor};

pub(crate) async fn show(visitor: Visitor, Query(position): Query<Position>) -> Result<Html, Failure> {
    let mut nodes: Page<Node> = position.read(&visitor, "/v1/nodes").await?;
    let cluster: Cluster = visitor.get("/v1/cluster").await?;
    cluster.mark_silent(&mut nodes.items);
    let may_change = cluster.has_quorum() && matches!(visitor.role(), Role::Admin | Role::Operator);
    let row = |node: &Node| {
        let reserved = &node.reserved;
        let capacity = &node.capacity;
        let is_leader = cluster.leader == Some(node.id);
        let path = format!("/ui/nodes/{}", node.id);
        html! {
            th scope="row" { (node.id) @if is_leader { " " (badge("leader")) } }
            td { (badge(&node.condition)) @if node.condition != "ready" { " " small { (node.reason) } } }
            td {
                (meter("Reserved memory", reserved.memory_mb, capacity.memory_mb))
                " " (number(reserved.memory_mb)) " of " (number(capacity.memory_mb)) " MiB"
            }
            td {
                (meter("Reserved CPU", reserved.cpu_millis, capacity.cpu_millis * u64::from(node.cpu_overcommit)))
                " " (number(reserved.cpu_millis)) " of " (number(capacity.cpu_millis * u64::from(node.cpu_overcommit))) " millicores"
            }
            td.number { (node.instances) }
            td { (node.address) }
            td { (node.version) }
            td {
                @match node.condition.as_str() {
                    _ if !may_change => {}
                    "ready" => {
                        @let question = format!("Move all instances away from node {}?", node.id);
                        (button_with_question(&visitor, &path, &[("action", "drain")], "Drain", &question))
                    }
                    "draining" => (button(&visitor, &path, &[("action", "undrain")], "Undrain")),
                    _ => {}
                }
            }
        }
    };
    let rows = nodes.items.iter().map(row).collect();
    let columns = ["Node", "State", "Memory", "CPU", "Instances", "Address", "Release", "Actions"];
    let content = html! {
        h1 { "Nodes" }
        (live("nodes", html! {
            @for problem in cluster.problems.iter().filter(|problem| problem.account.is_none()) {
                p { (badge(problems::level(problem))) " " (problem.message) }
            }
            (topology(&cluster))
            @if let Some(zones) = cluster.zone_summary() { p { "Zones: " (zones) "." } }
            (table("Nodes", &columns, rows, "You may see no nodes."))
        }))
        (position.links("/ui/nodes", &nodes))
        p.quiet { "A drained node gets no new instances or async invocations, and its instances move to other nodes." }
    };
    Ok(page(&visitor, "/ui/nodes", "Nodes", content).await)
}

pub(crate) async fn change(
    Path(id): Path<u64>,
    VerifiedForm { visitor, fields }: VerifiedForm<BTreeMap<String, String>>,
) -> Result<Redirect, Failure> {
    let method = match fields.get("action").map(String::as_str) {
        Some("drain") => Method::PUT,
        Some("undrain") => Method::DELETE,
        _ => return Err(Failure::bad_request("`action` must be `drain` or `undrain`")),
    };
    visitor.send(method, &format!("/v1/nodes/{id}/drain"), BTreeMap::<String, String>::new()).await?;
    Ok(Redirect::to("/ui/nodes"))
}
