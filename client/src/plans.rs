//! Plans, statements and the margin.

use http::Method;
use muster_api::{
    AccountDetails, AssignPlan, AssignedPlan, Correction, FullNamedPlan, FullPlan, Margin, NamedPlan,
    NewCorrection, Plan, PlanChange, Reschedule, Statement, view,
};
use serde_json::Value;

use crate::client::{json, route};
use crate::transport::RetryRule;
use crate::{Client, Error, List};

const DELETED: (&str, &str) = ("deleted", "true");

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

    /// Like [`plans`](Self::plans), with the prices of single functions.
    pub async fn full_plans(&self) -> Result<Vec<FullNamedPlan>, Error> {
        self.whole(List::full_plans()).await
    }

    /// Like [`plan`](Self::plan), with the prices of single functions.
    pub async fn full_plan(&self, name: &str) -> Result<FullNamedPlan, Error> {
        self.get_response(&["v1", "plans", name], &[]).await?.json_with(read_full_plan)
    }

    /// Like [`put_plan`](Self::put_plan), with the prices of single functions.
    pub async fn put_full_plan(&self, name: &str, plan: &FullPlan) -> Result<FullNamedPlan, Error> {
        self.put_response(&["v1", "plans", name], &[], plan).await?.json_with(read_full_plan)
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
        let body = AssignPlan { plan: plan.to_owned(), from };
        let (_, assigned) = self.put(&["v1", "accounts", account, "plan"], &[], &body).await?;
        Ok(assigned)
    }

    /// An account with the plans that it gets later.
    pub async fn account_details(&self, name: &str) -> Result<AccountDetails, Error> {
        self.get_response(&["v1", "accounts", name], &[]).await?.json_with(|json: &Value| {
            let mut details = AccountDetails::from(view::read::<muster_api::Account>(json)?);
            details.scheduled_plans = view::read::<Option<_>>(&json["scheduled_plans"])?.unwrap_or_default();
            details.link = view::read(&json["link"])?;
            Ok(details)
        })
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

    /// What an account pays for a month, such as `2026-11`; `None` for the current one. With `plan`, what it would pay
    /// with that plan.
    pub async fn statement(
        &self,
        account: &str,
        period: Option<&str>,
        plan: Option<&str>,
    ) -> Result<Statement, Error> {
        let given = [("period", period), ("plan", plan)];
        let given: Vec<_> = given.into_iter().filter_map(|(name, value)| Some((name, value?))).collect();
        self.get(&["v1", "statements", account], &given).await
    }

    /// What the deleted accounts with this name owe for a month.
    pub async fn deleted_statement(&self, account: &str, period: Option<&str>) -> Result<Statement, Error> {
        self.get(&["v1", "statements", account], &with_period(&[DELETED], period)).await
    }

    /// The same as CSV. `format`: `csv` or `focus`.
    pub async fn deleted_statement_csv(
        &self,
        account: &str,
        period: Option<&str>,
        format: &str,
    ) -> Result<String, Error> {
        self.get_text(&["v1", "statements", account], &with_period(&[DELETED, ("format", format)], period))
            .await
    }

    /// Adds an amount to an account's statement of the current month. Returns the statement.
    pub async fn correct(&self, account: &str, correction: &Correction) -> Result<Statement, Error> {
        self.post(&["v1", "statements", account, "corrections"], correction).await
    }

    /// The same for any month that is open, and for deleted accounts too.
    pub async fn add_correction(
        &self,
        account: &str,
        correction: &NewCorrection,
    ) -> Result<Statement, Error> {
        self.post(&["v1", "statements", account, "corrections"], correction).await
    }

    /// A statement as CSV. `format`: `csv` or `focus`.
    pub async fn statement_csv(
        &self,
        account: &str,
        period: Option<&str>,
        format: &str,
    ) -> Result<String, Error> {
        self.get_text(&["v1", "statements", account], &with_period(&[("format", format)], period)).await
    }

    /// What accounts are charged for a month, and what the hosts cost. `None`: the current month.
    pub async fn margin(&self, period: Option<&str>) -> Result<Margin, Error> {
        self.get(&["v1", "margin"], &with_period(&[], period)).await
    }
}

fn with_period<'a>(query: &[(&'a str, &'a str)], period: Option<&'a str>) -> Vec<(&'a str, &'a str)> {
    query.iter().copied().chain(period.map(|period| ("period", period))).collect()
}

pub(crate) fn read_plan(json: &Value) -> serde_json::Result<NamedPlan> {
    let FullNamedPlan { name, plan, others, .. } = read_full_plan(json)?;
    Ok(NamedPlan {
        name,
        plan: plan.into_base(),
        others: others.into_iter().map(FullPlan::into_base).collect(),
    })
}

pub(crate) fn read_full_plan(json: &Value) -> serde_json::Result<FullNamedPlan> {
    let others: Option<Vec<FullPlan>> = view::read(&json["others"])?;
    Ok(FullNamedPlan::new(
        view::read::<String>(&json["name"])?,
        view::read(json)?,
        others.unwrap_or_default(),
    ))
}
