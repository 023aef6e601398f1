//! A function's instances, why they were started, and what they make callers wait for.

use maud::{Html, html};
use muster_api::{Decision, Function, Instance, Usage};

use super::{log, tenants};
use crate::format::{duration, percent};
use crate::layout::{badge, table, time};
use crate::usage::UsageTotals;

const DECISIONS_SHOWN: usize = 8;
/// Of those, to sleep or to wake. They are so frequent that they would hide why instances were launched or held back.
const SLEEP_DECISIONS_SHOWN: usize = 2;

/// What the time of a call consists of, and what could be changed.
pub(super) fn speed(function: &Function, usage: &[Usage], instances: &[Instance]) -> Html {
    let mut sum = UsageTotals::default();
    usage.iter().for_each(|row| sum.add(row));
    let spec = &function.spec;
    let in_flight: u32 = instances.iter().filter_map(|instance| instance.in_flight).sum();
    let slots = function.instances.ready * spec.concurrency;
    let start = sum.startup_ms.checked_div(sum.cold_starts);
    html! {
        h2 { "Why is it slow?" }
        ul.panel {
            li {
                "The function itself needed " strong { (sum.busy_ms.checked_div(sum.calls).map_or_else(|| "–".to_owned(), duration)) }
                " per invocation, on average over 24 hours. It times out after "
                (duration(spec.timeout_ms)) "."
            }
            li {
                strong { (percent(sum.cold_starts, sum.calls)) } " of the invocations waited for a cold start"
                @if let Some(start) = start { ", which takes " strong { (duration(start)) } }
                ". "
                @if sum.cold_starts * 20 > sum.calls && spec.tenants.is_none() { code { "scaling.min = 1" } " keeps one ready." }
            }
            li {
                (in_flight) " of " (slots) " slots are in use. "
                @if function.instances.ready >= spec.scaling.max && in_flight >= slots && slots > 0 {
                    strong { "All are in use and no more instances are allowed, so requests are queued. " }
                    "Raise " code { "scaling.max" } " (" (spec.scaling.max) ") or " code { "concurrency" } " (" (spec.concurrency) ")"
                    " in the settings."
                }
            }
        }
    }
}

pub(super) fn instances_table(function: &Function, instances: &[&Instance]) -> Html {
    let has_tenants = instances.iter().any(|instance| instance.tenant.is_some());
    let row = |instance: &Instance| {
        let tenant = &instance.tenant;
        html! {
            th scope="row" {
                @if log::may_read(function) {
                    a href={ "/ui/functions/" (instance.function) "/logs?instance=" (instance.id) } { code { (instance.id) } }
                } @else {
                    code { (instance.id) }
                }
            }
            @if has_tenants {
                td { @if let Some(tenant) = tenant { (tenants::link(&function.name, tenant)) } @else { "–" } }
            }
            td { (badge(if instance.sleeping { "sleeping" } else { &instance.phase })) }
            td.number { (instance.node) }
            td.number { (instance.version) }
            td.number { (instance.in_flight.map_or_else(|| "–".to_owned(), |count| count.to_string())) }
            td.number { (instance.utilization.map_or_else(|| "–".to_owned(), |part| format!("{:.0} %", part * 100.0))) }
            td { (time(&instance.launched_at)) }
            td { (instance.reason.as_deref().unwrap_or(&instance.cause)) }
        }
    };
    let mut columns = vec!["Instance"];
    columns.extend(has_tenants.then_some("Tenant"));
    columns.extend(["State", "Node", "Version", "Requests", "Utilization", "Started", "Why"]);
    table(
        "Instances",
        &columns,
        instances.iter().copied().map(row).collect(),
        "None is running. The next invocation starts one.",
    )
}

pub(super) fn decisions_table(decisions: &[Decision]) -> Html {
    let row = |decision: &Decision| {
        html! {
            td { (time(&decision.at)) }
            td { (decision.action) }
            td { (decision.reason) }
            td.number { (decision.inputs.waiting) }
            td.number { @if decision.action != "refuse" { (format!("{:.0} %", decision.inputs.utilization * 100.0)) } }
        }
    };
    let rows = shown(decisions, |decision| &decision.action).map(row).collect();
    table(
        "Scaling decisions",
        &["When", "What", "Why", "Waiting", "Utilization"],
        rows,
        "No recent decisions.",
    )
}

fn shown<T>(decisions: &[T], action: impl Fn(&T) -> &str) -> impl Iterator<Item = &T> {
    let mut about_sleep = 0;
    let kept = decisions.iter().filter(move |&decision| {
        let is_about_sleep = matches!(action(decision), "sleep" | "wake");
        about_sleep += usize::from(is_about_sleep);
        !is_about_sleep || about_sleep <= SLEEP_DECISIONS_SHOWN
    });
    kept.take(DECISIONS_SHOWN)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sleep_does_not_hide_other_decisions() {
        let actions = [["sleep", "wake"].repeat(10), vec!["hold", "sleep", "launch"]].concat();
        let kept: Vec<&str> = shown(&actions, |&action| action).copied().collect();
        assert_eq!(kept, ["sleep", "wake", "hold", "launch"]);
    }
}
