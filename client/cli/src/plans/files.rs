//! The requests with which `muster apply` makes the scheduled changes match a plan or account file.

use muster_client::api::{AssignedPlan, Change, Plan, PlanChange, Reschedule};
use muster_client::{Client, Error};

use super::start_millis;

/// All scheduled changes that the caller may see.
#[derive(Default)]
pub(crate) struct Scheduled(Vec<PlanChange>);

impl Scheduled {
    pub(crate) async fn read(client: &Client) -> Result<Self, Error> {
        client.plan_changes(None).await.map(Scheduled)
    }

    /// What the cluster lists as scheduled has not begun, whatever the local clock says.
    fn has_passed(&self, from: &str) -> bool {
        start_millis(from).is_some_and(|from| from <= jiff::Timestamp::now().as_millisecond())
            && !self.0.iter().any(|change| start_millis(&change.from) <= start_millis(from))
    }

    /// Afterwards, no other prices than those of the file are scheduled. Also returns a note for the user.
    pub(crate) fn put_plan(&self, name: &str, plan: &Plan) -> (Vec<Change>, Option<String>) {
        let mut plan = plan.clone();
        let passed = plan.from.take_if(|from| self.has_passed(from));
        let note = passed
            .map(|from| format!("plan `{name}`: `from` ({from}) has passed, so the prices hold from now on"));
        let mut own = self.0.iter().filter(|change| change.account.is_none() && change.plan == name);
        // Prices without `from` cancel the scheduled ones by themselves.
        let has_others = plan.from.as_ref().is_some_and(|from| own.any(|change| !begins_at(change, from)));
        let cancel = has_others.then(|| Change::CancelPlanChanges(Reschedule::of_plan(name)));
        (
            cancel
                .into_iter()
                .chain([Change::PutPlan { name: name.to_owned(), plan: Box::new(plan) }])
                .collect(),
            note,
        )
    }

    /// With `from`, no other plan stays scheduled. `present`: the plan that the account has. Also returns a note for the user.
    pub(crate) fn assign(
        &self,
        name: &str,
        plan: &str,
        from: Option<&str>,
        present: Option<&str>,
    ) -> (Vec<Change>, Option<String>) {
        let mut own = self.0.iter().filter(|change| change.account.as_deref() == Some(name));
        let account = name.to_owned();
        let has_it = present == Some(plan);
        let plan = plan.to_owned();
        let Some(from) = from else {
            let later_change = if has_it { own.next() } else { None };
            let note = later_change.map(|PlanChange { plan, from, .. }| {
                format!(
                    "warning: account `{name}` still gets the plan `{plan}` at {from}. To cancel that, add \
                     `plan_from = \"now\"` to its file"
                )
            });
            return (
                (!has_it)
                    .then_some(Change::AssignPlan { name: account, plan })
                    .into_iter()
                    .collect::<Vec<_>>(),
                note,
            );
        };
        let has_passed = self.has_passed(from);
        let note = (has_passed && !has_it).then(|| {
            format!(
                "account `{name}`: `plan_from` ({from}) has passed, so the plan `{plan}` holds from now on"
            )
        });
        let from = if has_passed { "now" } else { from };
        let has_others = own.any(|change| has_it || !begins_at(change, from));
        let cancel = has_others.then(|| Change::CancelPlanChanges(Reschedule::of_account(name)));
        let assign = (!has_it).then(|| match from {
            "now" => Change::AssignPlan { name: account, plan },
            _ => Change::SchedulePlan(AssignedPlan { account, plan, from: from.to_owned() }),
        });
        (cancel.into_iter().chain(assign).collect(), note)
    }
}

fn begins_at(change: &PlanChange, from: &str) -> bool {
    start_millis(&change.from) == start_millis(from)
}
