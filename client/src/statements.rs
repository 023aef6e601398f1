//! Statements, their corrections, the closing of months, and the margin.

use muster_api::{Correction, Margin, MonthSummary, Statement};

use crate::client::given;
use crate::{Client, Error, List};

/// Which statement of an account to read. The default is that of the current month.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StatementQuery {
    /// A month such as `2026-11`.
    pub period: Option<String>,
    /// What the account would pay with this plan.
    pub plan: Option<String>,
    /// What the deleted accounts with this name owe.
    pub deleted: bool,
}

impl StatementQuery {
    fn with_format<'a>(&'a self, format: Option<&'a str>) -> Vec<(&'a str, &'a str)> {
        given([
            ("period", self.period.as_deref()),
            ("plan", self.plan.as_deref()),
            ("deleted", self.deleted.then_some("true")),
            ("format", format),
        ])
    }
}

impl Client {
    /// What an account pays for a month.
    pub async fn statement(&self, account: &str, query: &StatementQuery) -> Result<Statement, Error> {
        self.get(&["v1", "statements", account], &query.with_format(None)).await
    }

    /// The same as CSV. `format`: `csv` or `focus`.
    pub async fn statement_csv(
        &self,
        account: &str,
        query: &StatementQuery,
        format: &str,
    ) -> Result<String, Error> {
        self.get_text(&["v1", "statements", account], &query.with_format(Some(format))).await
    }

    /// Adds an amount to an account's statement of a month that is open. Returns the statement.
    pub async fn correct(&self, account: &str, correction: &Correction) -> Result<Statement, Error> {
        self.post(&["v1", "statements", account, "corrections"], correction).await
    }

    /// What accounts are charged for a month, and what the hosts cost. `None`: the current month.
    pub async fn margin(&self, period: Option<&str>) -> Result<Margin, Error> {
        self.get(&["v1", "margin"], &given([("period", period)])).await
    }

    /// The statements with lines that the caller may read, including those of deleted accounts. `period`: a month such as
    /// `2026-11`, or `None` for the current one. [`List::statements`] has filters and pages.
    pub async fn statements(&self, period: Option<&str>) -> Result<Vec<Statement>, Error> {
        self.whole(List::statements(period, None, false)).await
    }

    /// The same as one file, optionally for one name. `format`: `csv`, `focus`, `focus-1.2` or `focus-preview`.
    pub async fn statements_csv(
        &self,
        period: Option<&str>,
        account: Option<&str>,
        format: &str,
    ) -> Result<String, Error> {
        let query = given([("period", period), ("account", account), ("format", Some(format))]);
        self.get_text(&["v1", "statements"], &query).await
    }

    /// Whether a month is closed, and its totals by currency. `None`: the current month.
    pub async fn month(&self, period: Option<&str>) -> Result<MonthSummary, Error> {
        self.get(&["v1", "months", period.unwrap_or("current")], &[]).await
    }

    /// Makes the statements of a month that has ended final. This cannot be undone, and is safe to repeat.
    pub async fn close_month(&self, period: &str) -> Result<MonthSummary, Error> {
        self.post(&["v1", "months", period, "close"], &serde_json::json!({})).await
    }
}
