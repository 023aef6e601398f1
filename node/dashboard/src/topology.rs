//! A picture of the cluster: the voters around their leader, the other nodes below, and the quorum.

use std::f64::consts::TAU;

use maud::{Html, html};
use muster_api::{Cluster, ClusterNode};

use crate::status::tolerance;

const CENTER: (f64, f64) = (150.0, 84.0);
const RADII: (f64, f64) = (112.0, 58.0);
/// Nodes without a vote that are drawn, those with problems first.
const OTHERS_MAX: usize = 60;

pub(crate) fn topology(cluster: &Cluster) -> Html {
    let (mut voters, mut others): (Vec<&ClusterNode>, Vec<&ClusterNode>) =
        cluster.nodes.iter().partition(|node| matches!(node.role.as_str(), "leader" | "voter"));
    let is_leader = |node: &ClusterNode| cluster.has_quorum() && cluster.leader == Some(node.id);
    voters.sort_by_key(|node| !is_leader(node));
    others.sort_by_key(|node| color(node) == "good");
    let places: Vec<(f64, f64)> = (0..voters.len()).map(|index| place(index, voters.len())).collect();
    let responding = voters.iter().filter(|node| color(node) != "bad").count();
    html! {
        figure.topology {
            svg viewBox="0 0 300 184" role="img" aria-label="The voters and their leader" {
                @if voters.first().is_some_and(|first| is_leader(first)) {
                    @for (node, to) in voters.iter().zip(&places).skip(1) {
                        line.(color(node)) x1=(places[0].0) y1=(places[0].1) x2=(to.0) y2=(to.1) {}
                    }
                }
                @for (node, (x, y)) in voters.iter().zip(&places) {
                    g.node.(color(node)).leads[is_leader(node)] transform={ "translate(" (x) " " (y) ")" } {
                        title { (description(node)) }
                        circle r="19" {}
                        text.id y="5" { (node.id) }
                        text y="34" {
                            @if is_leader(node) { "leader" } @else if color(node) == "good" { "voter" }
                            @if color(node) != "good" { " " (node.condition) }
                        }
                    }
                }
            }
            @if !others.is_empty() {
                p.tiles {
                    @for node in others.iter().take(OTHERS_MAX) { span.badge.(color(node)) title=(description(node)) { (node.id) } }
                    @if others.len() > OTHERS_MAX { "and " (others.len() - OTHERS_MAX) " more " }
                    small { "without a vote" }
                }
            }
            figcaption {
                @if cluster.has_quorum() { strong.good { "Quorum" } } @else { strong.bad { "No quorum" } }
                ": " (responding) " of " (voters.len()) " voters up, " (voters.len() / 2 + 1) " needed. "
                (tolerance(cluster))
            }
        }
    }
}

/// The first one is at the top.
fn place(index: usize, count: usize) -> (f64, f64) {
    let angle = TAU * index as f64 / count as f64;
    match count {
        1 => CENTER,
        _ => ((CENTER.0 + RADII.0 * angle.sin()).round(), (CENTER.1 - RADII.1 * angle.cos()).round()),
    }
}

fn color(node: &ClusterNode) -> &'static str {
    match node.condition.as_str() {
        _ if node.silent => "bad",
        "ready" => "good",
        "down" | "silent" => "bad",
        _ => "warn",
    }
}

fn description(node: &ClusterNode) -> String {
    format!("Node {} at {}: {}, {}", node.id, node.address, node.role, node.condition)
}
