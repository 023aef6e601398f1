//! Where an account is told of trouble.

use serde::{Deserialize, Serialize};

/// `PUT /v1/notifications`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct SetNotifications {
    /// It gets JSON with a `text`, such as an incoming webhook of Slack or Mattermost accepts.
    pub url: String,
}

/// `GET /v1/notifications`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct Notifications {
    pub account: String,
    /// Without its password, path and query, which allow anyone to post there.
    pub url: String,
    /// When the receiver last accepted a message.
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub delivered_at: Option<String>,
    /// Why the last attempt failed. Absent if it succeeded.
    pub problem: Option<String>,
    #[cfg_attr(feature = "openapi", schema(format = DateTime))]
    pub retry_at: Option<String>,
    /// What is not delivered yet, because of `problem` or because it repeats a recent message.
    pub unsent: Vec<UnsentNotification>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(not(feature = "internal"), non_exhaustive)]
pub struct UnsentNotification {
    /// `test`, `dead_letter`, `schedule_failed`, `callback_failed`, `deployment_failed`, `crash_loop`, `volume` or `budget`.
    pub kind: String,
    pub count: u64,
    /// Of the latest.
    pub text: String,
}
