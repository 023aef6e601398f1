//! `muster plans scheduled`, `move` and `cancel`.

use muster_client::api::{NamedPlan, Plan, PlanChange, Reschedule};

use crate::context::Context;
use crate::failure::{ErrorContext, Failure};
use crate::human::parse_time;
use crate::output::{Table, note};

#[derive(clap::Args)]
pub(super) struct Choice {
    /// The plan whose prices change
    #[arg(required_unless_present = "account", conflicts_with = "account")]
    plan: Option<String>,
    /// The account whose plan changes
    #[arg(long, value_name = "NAME")]
    account: Option<String>,
    /// Only the change that is scheduled for this time
    #[arg(long, value_parser = parse_time, value_name = "TIME")]
    from: Option<String>,
}

impl Choice {
    pub(super) async fn move_to(self, context: &Context, to: String) -> Result<(), Failure> {
        let (mut chosen, what) = self.into_request();
        chosen.to = Some(to.clone());
        context.client.move_plan_change(&chosen).await.changing(format_args!("move the change of {what}"))?;
        note(&format!("the change of {what} is moved to {to}"));
        Ok(())
    }

    pub(super) async fn cancel(self, context: &Context) -> Result<(), Failure> {
        let (chosen, what) = self.into_request();
        context
            .client
            .cancel_plan_changes(&chosen)
            .await
            .changing(format_args!("cancel a change of {what}"))?;
        note(&match chosen.from {
            Some(from) => format!("the change of {what} at {from} is cancelled"),
            None => format!("all scheduled changes of {what} are cancelled"),
        });
        Ok(())
    }

    /// Also returns the words for its subject.
    fn into_request(self) -> (Reschedule, String) {
        let (mut chosen, what) = match (self.account, self.plan.unwrap_or_default()) {
            (Some(name), _) => (Reschedule::of_account(&name), format!("account `{name}`")),
            (None, name) => (Reschedule::of_plan(&name), format!("plan `{name}`")),
        };
        chosen.from = self.from;
        (chosen, what)
    }
}

pub(super) fn parse_time_or_now(text: &str) -> Result<String, String> {
    if text == "now" { Ok(text.to_owned()) } else { parse_time(text) }
}

/// The plan as it will be. `None` for a change of an account's plan.
pub(super) fn new_prices(change: PlanChange) -> Option<NamedPlan> {
    let plan = Plan { functions: change.functions, ..change.terms? };
    Some(NamedPlan { name: change.plan, plan, others: Vec::new() })
}

/// The times are exact, because they choose a change.
pub(super) fn table(changes: &[PlanChange]) -> Table {
    let mut table = Table::new(&["FROM", "PLAN", "CHANGE"]);
    for PlanChange { from, plan, account, .. } in changes {
        let change =
            account.as_ref().map_or("new prices".to_owned(), |account| format!("assigned to {account}"));
        table.row([from.clone(), plan.clone(), change]);
    }
    table
}
