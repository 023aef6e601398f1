//! What each account still has to be told at its notification URL (ADR 161).
//!
//! Events and problems are counted by *topic*. The first event of a topic is sent at once, and its repetitions together after
//! [`FOLD`]. So the state does not grow with the number of failures, and a new leader neither loses nor repeats a message that
//! was confirmed. A problem has one topic for its beginning and one for its end.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::ids::{AccountName, FunctionName};
use crate::maps::Map;
use crate::units::{Millis, Timestamp};
use crate::version::Version;

/// The cluster version that allows [`Kind::Problem`] and [`Kind::Resolved`].
pub const PROBLEMS_SINCE: Version = Version(19);
/// The least time between two messages about one kind of event.
pub const FOLD: Millis = Millis::from_secs(600);
/// Topics of one account that wait, or that last. Further ones are counted by their kind alone.
pub const TOPICS_MAX: usize = 50;
/// Chat services truncate long messages.
const TOPICS_PER_MESSAGE_MAX: usize = 20;
const PROBLEM_CHARS_MAX: usize = 500;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Without a URL, drops what is not sent yet.
    SetUrl {
        account: AccountName,
        url: Option<String>,
    },
    /// Asks for a message now, even if a failed one waits for its retry.
    Test {
        account: AccountName,
    },
    /// The problems that have lasted, and those that have just ended, each with its text. What is new in it is sent.
    Observe {
        account: AccountName,
        present: BTreeMap<Topic, String>,
    },
    /// The receiver has accepted [`Message::number`] with these counts.
    Confirm {
        account: AccountName,
        number: u64,
        counts: BTreeMap<Topic, u64>,
    },
    Fail {
        account: AccountName,
        number: u64,
        problem: String,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Kind {
    Test,
    DeadLetter,
    ScheduleFailed,
    CallbackFailed,
    DeploymentFailed,
    CrashLoop,
    Volume,
    Budget,
    /// A problem that has no kind of its own.
    Problem,
    /// The end of a problem.
    Resolved,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Topic {
    pub kind: Kind,
    pub function: Option<FunctionName>,
    /// Tells topics of one kind and function apart, such as two schedules. For a problem, it is `!CODE NODE DETAIL`.
    pub about: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    pub count: u64,
    /// Of the latest. It never quotes the output of a function.
    pub text: String,
    pub at: Timestamp,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    pub problem: String,
    pub at: Timestamp,
    pub in_a_row: u32,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Channel {
    pub url: String,
    pub delivered_at: Option<Timestamp>,
    /// Of the last attempt.
    pub failure: Option<Failure>,
    pub unsent: BTreeMap<Topic, Tally>,
    /// As the leader has last observed it.
    pub present: BTreeSet<Topic>,
    /// The topics that were delivered within [`FOLD`].
    told_at: BTreeMap<Topic, Timestamp>,
    /// Rises with each outcome and each URL, so that a late or repeated outcome is ignored.
    number: u64,
}

/// What is to be sent now.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    pub number: u64,
    pub topics: BTreeMap<Topic, Tally>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notifications(Map<AccountName, Arc<Channel>>);

impl Command {
    pub fn account(&self) -> &AccountName {
        let (Command::SetUrl { account, .. }
        | Command::Test { account }
        | Command::Observe { account, .. }
        | Command::Confirm { account, .. }
        | Command::Fail { account, .. }) = self;
        account
    }
}

impl Kind {
    /// As receivers get it.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Test => "test",
            Kind::DeadLetter => "dead_letter",
            Kind::ScheduleFailed => "schedule_failed",
            Kind::CallbackFailed => "callback_failed",
            Kind::DeploymentFailed => "deployment_failed",
            Kind::CrashLoop => "crash_loop",
            Kind::Volume => "volume",
            Kind::Budget => "budget",
            Kind::Problem => "problem",
            Kind::Resolved => "resolved",
        }
    }

    /// Whether replicas of earlier releases cannot read it.
    pub fn needs_problems(self) -> bool {
        matches!(self, Kind::Problem | Kind::Resolved)
    }

    pub(crate) fn of(self, function: &FunctionName, about: impl ToString) -> Topic {
        Topic { kind: self, function: Some(function.clone()), about: about.to_string() }
    }

    pub(crate) fn alone(self) -> Topic {
        Topic { kind: self, function: None, about: String::new() }
    }
}

impl Topic {
    /// The beginning of a problem. `detail` tells it from others with the same code, node and function.
    pub fn of_problem(code: &str, node: Option<u64>, function: Option<FunctionName>, detail: &str) -> Topic {
        let kind = match code {
            "deployment_failed" => Kind::DeploymentFailed,
            "crash_loop" => Kind::CrashLoop,
            _ if code.starts_with("volume_") && function.is_some() => Kind::Volume,
            _ if code.starts_with("budget_") || code.starts_with("credit_") => Kind::Budget,
            _ => Kind::Problem,
        };
        let node = node.map(|id| id.to_string()).unwrap_or_default();
        Topic { kind, function, about: format!("!{code} {node} {detail}") }
    }

    /// The code of the problem. An event has none.
    pub fn code(&self) -> Option<&str> {
        self.part_of_problem(0)
    }

    pub fn node(&self) -> Option<u64> {
        self.part_of_problem(1)?.parse().ok()
    }

    pub fn detail(&self) -> Option<&str> {
        self.part_of_problem(2).filter(|detail| !detail.is_empty())
    }

    fn part_of_problem(&self, index: usize) -> Option<&str> {
        self.about.strip_prefix('!')?.splitn(3, ' ').nth(index)
    }
}

impl Failure {
    /// The delay doubles from a second up to [`FOLD`]. Attempts never end.
    pub fn retry_at(&self) -> Timestamp {
        self.at + Millis(500 << self.in_a_row.min(16)).min(FOLD)
    }
}

impl Channel {
    pub fn due(&self, now: Timestamp) -> Option<Message> {
        if self.failure.as_ref().is_some_and(|failure| now < failure.retry_at()) {
            return None;
        }
        // A problem that returns is sent at once, because the receiver was told that it had ended.
        let is_folded = |topic: &Topic| {
            let is_event = topic.kind != Kind::Test && topic.code().is_none();
            is_event && self.told_at.get(topic).is_some_and(|at| now < *at + FOLD)
        };
        let mut due: Vec<_> = self.unsent.iter().filter(|(topic, _)| !is_folded(topic)).collect();
        // The oldest first, so that the end of a problem never overtakes its beginning.
        due.sort_by_key(|(_, tally)| tally.at);
        due.truncate(TOPICS_PER_MESSAGE_MAX);
        let topics: BTreeMap<_, _> =
            due.into_iter().map(|(topic, tally)| (topic.clone(), tally.clone())).collect();
        (!topics.is_empty()).then_some(Message { number: self.number, topics })
    }

    fn count(&mut self, topic: Topic, text: String, at: Timestamp) {
        let topic = if self.unsent.len() < TOPICS_MAX || self.unsent.contains_key(&topic) {
            topic
        } else {
            topic.kind.alone()
        };
        let count = self.unsent.get(&topic).map_or(0, |tally| tally.count) + 1;
        self.unsent.insert(topic, Tally { count, text, at });
    }

    fn confirm(&mut self, counts: &BTreeMap<Topic, u64>, now: Timestamp) {
        self.told_at.retain(|_, at| now < *at + FOLD);
        for (topic, told) in counts {
            self.told_at.insert(topic.clone(), now);
            if let Some(tally) = self.unsent.remove(topic).filter(|tally| tally.count > *told) {
                self.unsent.insert(topic.clone(), Tally { count: tally.count - told, ..tally });
            }
        }
        self.delivered_at = Some(now);
        self.failure = None;
    }
}

impl Notifications {
    pub fn get(&self, account: &AccountName) -> Option<&Channel> {
        self.0.get(account).map(|channel| &**channel)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&AccountName, &Channel)> {
        self.0.iter().map(|(account, channel)| (account, &**channel))
    }

    /// Does nothing for an account without a URL.
    pub(crate) fn tell(&mut self, account: &AccountName, topic: Topic, text: String, now: Timestamp) {
        if let Some(channel) = self.0.get_mut(account) {
            Arc::make_mut(channel).count(topic, text, now);
        }
    }

    pub(crate) fn forget(&mut self, account: &AccountName) {
        self.0.remove(account);
    }

    pub(crate) fn apply(&mut self, command: &Command, now: Timestamp) {
        let account = command.account();
        if matches!(command, Command::SetUrl { url: Some(_), .. }) {
            self.0.entry(account.clone()).or_default();
        }
        let Some(channel) = self.0.get_mut(account).map(Arc::make_mut) else { return };
        match command {
            Command::SetUrl { url: None, .. } => self.forget(account),
            // Another receiver has heard of nothing yet.
            Command::SetUrl { url: Some(url), .. } if *url != channel.url => {
                let unsent = std::mem::take(&mut channel.unsent);
                let number = channel.number + 1;
                let present: BTreeSet<_> =
                    channel.present.iter().filter(|topic| unsent.contains_key(*topic)).cloned().collect();
                *channel = Channel { url: url.clone(), unsent, present, number, ..Channel::default() };
            }
            Command::Test { .. } => {
                channel.failure = None;
                channel.unsent.remove(&Kind::Test.alone());
                channel.count(
                    Kind::Test.alone(),
                    format!("This is a test of the notifications of `{account}`."),
                    now,
                );
            }
            Command::Observe { present, .. } => {
                let before = std::mem::replace(&mut channel.present, present.keys().cloned().collect());
                for (topic, text) in present.iter().filter(|(topic, _)| !before.contains(*topic)) {
                    channel.count(topic.clone(), text.clone(), now);
                }
            }
            Command::Confirm { number, counts, .. } if *number == channel.number => {
                channel.number += 1;
                channel.confirm(counts, now);
            }
            Command::Fail { number, problem, .. } if *number == channel.number => {
                channel.number += 1;
                let in_a_row =
                    channel.failure.as_ref().map_or(0, |failure| failure.in_a_row).saturating_add(1);
                channel.failure = Some(Failure {
                    problem: problem.chars().take(PROBLEM_CHARS_MAX).collect(),
                    at: now,
                    in_a_row,
                });
            }
            Command::SetUrl { .. } | Command::Confirm { .. } | Command::Fail { .. } => {}
        }
    }
}
