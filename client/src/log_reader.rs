//! Reads logs with filters, and continues after a broken connection so that each line arrives exactly once.

use muster_api::{LogCursor, LogId, LogLevel, LogLine};

use crate::client::given;
use crate::{Client, Error, LogQuery, Logs};

/// Selects lines in addition to a [`LogQuery`]. Messages about nodes always pass.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct LogFilter {
    /// Only lines that contain this, whatever their case and colours.
    pub search: Option<String>,
    /// Only lines of the invocation with this id.
    pub invocation: Option<String>,
    /// `stdout` or `stderr`.
    pub stream: Option<String>,
    /// Only lines before this time: RFC 3339, or a date. Not with [`LogQuery::follow`].
    pub until: Option<String>,
    /// Only lines of this level or a higher one.
    pub level: Option<LogLevel>,
    /// Only the last of the existing lines, at most [`LOG_TAIL_MAX`](muster_api::LOG_TAIL_MAX).
    pub tail: Option<usize>,
    /// Only lines of this tenant's instances.
    pub tenant: Option<String>,
}

/// The lines of a function, each of them once. Dropping it closes the connection.
#[derive(Debug)]
pub struct LogReader {
    client: Client,
    function: String,
    query: LogQuery,
    filter: LogFilter,
    logs: Logs,
    cursor: LogCursor,
}

impl Client {
    /// Like [`Client::logs`], with a filter, and with a reader that can [resume](LogReader::resume).
    pub async fn read_logs(
        &self,
        function: &str,
        query: &LogQuery,
        filter: &LogFilter,
    ) -> Result<LogReader, Error> {
        Ok(LogReader {
            logs: self.filtered_logs(function, query, filter, "").await?,
            client: self.clone(),
            function: function.to_owned(),
            query: query.clone(),
            filter: filter.clone(),
            cursor: LogCursor::default(),
        })
    }

    async fn filtered_logs(
        &self,
        function: &str,
        query: &LogQuery,
        filter: &LogFilter,
        after: &str,
    ) -> Result<Logs, Error> {
        let tail = filter.tail.map(|tail| tail.to_string());
        let parameters = given([
            ("search", filter.search.as_deref()),
            ("invocation", filter.invocation.as_deref()),
            ("tenant", filter.tenant.as_deref()),
            ("stream", filter.stream.as_deref()),
            ("until", filter.until.as_deref()),
            ("level", filter.level.map(LogLevel::as_str)),
            ("tail", tail.as_deref()),
            ("skipped", filter.tail.and(Some("true"))),
            ("after", Some(after).filter(|after| !after.is_empty())),
        ]);
        let logs = self.open_logs(function, query, &parameters).await?;
        Ok(if query.follow { logs.impatient() } else { logs })
    }
}

impl LogReader {
    /// The next line, or `None` at the end.
    ///
    /// # Errors
    /// Those of [`Logs::next`].
    pub async fn next(&mut self) -> Result<Option<LogLine>, Error> {
        while let Some(line) = self.logs.next().await? {
            if self.is_wanted(&line) {
                return Ok(Some(line));
            }
        }
        // Whatever follows is new, even if there was no line.
        self.filter.tail = None;
        Ok(None)
    }

    /// Asks any node for the lines that [`next`](Self::next) has not returned yet, and with `follow` for new ones.
    pub async fn resume(&mut self, follow: bool) -> Result<(), Error> {
        let query = LogQuery { follow, ..self.query.clone() };
        self.logs =
            self.client.filtered_logs(&self.function, &query, &self.filter, &self.cursor.after()).await?;
        Ok(())
    }

    /// Whether followed lines should be resumed even after a regular end, because the node may only have stopped or lost
    /// its quorum. If the function or the permission is gone, [`resume`](Self::resume) then fails with 401, 403 or 404.
    pub fn may_continue(&self) -> bool {
        self.logs.is_relayed() || self.logs.is_resumable
    }

    fn is_wanted(&mut self, line: &LogLine) -> bool {
        let Some(id) = line.id.as_deref().and_then(|id| id.parse::<LogId>().ok()) else { return true };
        // From here on, the cursor knows where the tail began.
        self.filter.tail = None;
        self.cursor.admit(id) && !line.skipped
    }
}
