//! Plans, and their scheduled changes.

use http::Method;
use muster_api::{AssignedPlan, NamedPlan, Plan, PlanChange, Reschedule, view};
use serde_json::{Value, json};

use crate::client::{json, route};
use crate::transport::RetryRule;
use crate::{Client, Error, List};

impl Client {
    pub async fn plans(&self) -> Result<Vec<NamedPlan>, Error> {
        self.whole(List::plans()).await
    }

    pub async fn plan(&self, name: &str) -> Result<NamedPlan, Error> {
        self.get_response(&["v1", "plans", name], &[]).await?.json_with(read_plan)
    }

    /// Creates a plan or changes its prices, which never changes the past.
    pub async fn put_plan(&self, name: &str, plan: &Plan) -> Result<NamedPlan, Error> {
        self.put_response(&["v1", "plans", name], &[], plan).await?.json_with(read_plan)
    }

    pub async fn delete_plan(&self, name: &str) -> Result<(), Error> {
        self.delete(&["v1", "plans", name], &[]).await
    }

    /// `from`: RFC 3339; `None` for now.
    pub async fn assign_plan(
        &self,
        account: &str,
        plan: &str,
        from: Option<String>,
    ) -> Result<AssignedPlan, Error> {
        let body = json!({ "plan": plan, "from": from });
        let (_, assigned) = self.put(&["v1", "accounts", account, "plan"], &[], &body).await?;
        Ok(assigned)
    }

    /// The scheduled changes of prices and of accounts' plans. With `account`, only those that concern it.
    pub async fn plan_changes(&self, account: Option<&str>) -> Result<Vec<PlanChange>, Error> {
        let list = List::plan_changes(account);
        let mut all = self.page(&list, None, None).await?;
        while let Some(after) = all.next {
            let page = self.page(&list, None, Some(&after)).await?;
            all.items.extend(page.items);
            all.next = page.next;
        }
        Ok(all.items)
    }

    /// Moves a scheduled change to the time in `chosen.to`.
    pub async fn move_plan_change(&self, chosen: &Reschedule) -> Result<(), Error> {
        self.reschedule("move", chosen).await
    }

    pub async fn cancel_plan_changes(&self, chosen: &Reschedule) -> Result<(), Error> {
        self.reschedule("cancel", chosen).await
    }

    async fn reschedule(&self, verb: &str, chosen: &Reschedule) -> Result<(), Error> {
        let path = route(&["v1", "plan-changes", verb], &[])?;
        self.call(Method::POST, path, json(chosen)?, RetryRule::IfNotStarted).await.map(drop)
    }
}

pub(crate) fn read_plan(json: &Value) -> serde_json::Result<NamedPlan> {
    let plan: Plan = view::read(json)?;
    let others: Option<Vec<Plan>> = view::read(&json["others"])?;
    let mut known = json!(plan);
    known["name"] = json["name"].clone();
    known["others"] = json!(others.unwrap_or_default());
    serde_json::from_value(known)
}
