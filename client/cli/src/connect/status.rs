//! The state of connectors. Each reports its own in the response to `GET /`.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use muster_client::api::Function;
use muster_client::{Error, Request};
use muster_core::functions::Purpose;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::project::is_connector;
use crate::context::Context;
use crate::failure::{ErrorContext, Failure};
use crate::output::{Table, note};

/// How long a connector may take to report.
const REPORT_LIMIT: Duration = Duration::from_secs(5);
/// Connectors that are asked at the same time.
const ASKED_MAX: usize = 16;

#[derive(Serialize)]
pub(super) struct Status {
    name: String,
    from: String,
    to: String,
    #[serde(flatten)]
    report: Report,
}

/// What status.py sends. The counters begin with the instance.
#[derive(Default, Serialize, Deserialize)]
struct Report {
    state: String,
    problem: Option<String>,
    lag: Option<u64>,
    sent: Option<u64>,
    set_aside: Option<u64>,
    reconnects: Option<u64>,
}

pub(super) async fn list(context: &Context) -> Result<(), Failure> {
    let functions = context.client.functions().await.doing("list the connectors")?;
    let connectors = functions.into_iter().filter(|function| is_connector(&function.spec));
    let asked = stream::iter(connectors).map(|function| ask(context, function)).buffered(ASKED_MAX);
    let statuses: Vec<Status> = asked.collect().await;
    context.output.list(&statuses, "connectors", || {
        let mut table = Table::new(&["NAME", "FROM", "TO", "STATE", ">LAG", "?>SENT", "PROBLEM"]);
        for Status { name, from, to, report } in &statuses {
            let texts = [name, from, to, &report.state].map(String::clone);
            let problem = report.problem.clone().unwrap_or_default();
            table.row(texts.into_iter().chain([count(report.lag), count(report.sent), problem]));
        }
        table.omit_if_empty("PROBLEM");
        table
    })
}

pub(super) async fn ask(context: &Context, function: Function) -> Status {
    let without = |state: &str, problem| Report { state: state.to_owned(), problem, ..Report::default() };
    let Function { name, spec, instances, last_failure, blocked, .. } = function;
    let fetch = async |name: &str| {
        let body = context.client.invoke(name, Request::get()).await?.body.bytes().await?;
        Ok::<_, Error>(serde_json::from_slice(&body))
    };
    let report = match instances.ready {
        0 if last_failure.is_some() => without("failing", last_failure),
        0 => without("starting", blocked),
        _ => match timeout(REPORT_LIMIT, fetch(&name)).await {
            Ok(Ok(Ok(report))) => report,
            Ok(Err(error)) => without("unknown", Some(error.to_string())),
            Ok(Ok(Err(_))) | Err(_) => without("unknown", Some("it does not report its state".to_owned())),
        },
    };
    let (from, alias) = match crate::purpose::of(&spec) {
        Some(Purpose::Connector { from, alias }) => (from, alias),
        _ => (String::new(), None),
    };
    let to: Vec<String> = spec.sends_events_to.into_iter().chain(alias).collect();
    Status { name: name.clone(), from, to: to.join(":"), report }
}

impl Status {
    pub(super) fn show(&self, context: &Context) -> Result<(), Failure> {
        let Status { name, from, to, report } = self;
        context.output.show(self, || {
            Table::of_fields(&[
                ("Name", name.clone()),
                ("From", from.clone()),
                ("To", to.clone()),
                ("State", report.state.clone()),
                ("Problem", report.problem.clone().unwrap_or_default()),
                ("Lag", count(report.lag)),
                ("Sent", count(report.sent)),
                ("Set aside", count(report.set_aside)),
                ("Reconnects", count(report.reconnects)),
            ])
        })
    }

    pub(super) fn is_starting(&self) -> bool {
        self.report.state == "starting"
    }

    /// A broker that is down does not fail a deployment, because the connector retries.
    pub(super) fn check(&self) -> Result<(), Failure> {
        let name = &self.name;
        let problem = self.report.problem.as_deref().unwrap_or_default();
        match self.report.state.as_str() {
            "connected" => {}
            "unsupported" => {
                return Err(Failure::failed(format!(
                    "`{name}` reads nothing: {problem}. Change it, or run `muster connect delete {name}`"
                )));
            }
            "blocked" => note(&format!("the messages wait in the broker: see `muster connect show {name}`")),
            _ => note(&format!(
                "warning: `{name}` is not connected yet, and keeps trying: see `muster connect show {name}`"
            )),
        }
        Ok(())
    }
}

fn count(number: Option<u64>) -> String {
    number.map(|number| number.to_string()).unwrap_or_default()
}
