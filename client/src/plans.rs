//! Plans, statements and the margin.

use muster_api::{AssignPlan, AssignedPlan, Correction, Margin, NamedPlan, Plan, Statement};
use serde_json::Value;

use crate::{Client, Error, lenient};

impl Client {
    pub async fn plans(&self) -> Result<Vec<NamedPlan>, Error> {
        let read = |json: &Value| -> serde_json::Result<Vec<NamedPlan>> {
            lenient::read::<Vec<Value>>(json)?.iter().map(read_plan).collect()
        };
        self.get_response(&["v1", "plans"], &[]).await?.json_with(read)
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
        let body = AssignPlan { plan: plan.to_owned(), from };
        let (_, assigned) = self.put(&["v1", "accounts", account, "plan"], &[], &body).await?;
        Ok(assigned)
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

    /// Adds an amount to an account's statement of the current month. Returns the statement.
    pub async fn correct(&self, account: &str, correction: &Correction) -> Result<Statement, Error> {
        self.post(&["v1", "statements", account, "corrections"], correction).await
    }

    /// A statement as CSV. `format`: `csv` or `focus`.
    pub async fn statement_csv(
        &self,
        account: &str,
        period: Option<&str>,
        format: &str,
    ) -> Result<String, Error> {
        let mut query = vec![("format", format)];
        query.extend(period.map(|period| ("period", period)));
        let text = self.get_text(&["v1", "statements", account], &query).await?;
        Ok(text)
    }

    /// What accounts are charged for a month, and what the hosts cost. `None`: the current month.
    pub async fn margin(&self, period: Option<&str>) -> Result<Margin, Error> {
        let query: Vec<_> = period.map(|period| ("period", period)).into_iter().collect();
        self.get(&["v1", "margin"], &query).await
    }
}

fn read_plan(json: &Value) -> serde_json::Result<NamedPlan> {
    let others: Option<Vec<Plan>> = lenient::read(&json["others"])?;
    Ok(NamedPlan {
        name: lenient::read(&json["name"])?,
        plan: lenient::read(json)?,
        others: others.unwrap_or_default(),
    })
}
