//! Records accepted commands in the audit log. Their [facts](super::facts) have the entries.

use std::collections::BTreeMap;

use super::concerns::Topic;
use super::{Actor, ClusterState, Command, CommandResult, Reply};
use crate::accounts::Caller;
use crate::audit::{CONCERNS_SINCE, ChainName, Change, Concern, Disclosure, Hash, Record};
use crate::functions::PutOutcome;
use crate::ids::AccountName;
use crate::teams::MemberRole;
use crate::units::{Millis, Timestamp};
use crate::version::{self, ONE_RECORD_SINCE, Version};
use crate::{accounts, calls, teams};

/// How long the record of a frequent read also stands for its repetitions.
const LATELY: Millis = Millis::from_secs(300);

/// What is known of a record before its command is executed.
struct Draft {
    change: Change,
    topics: Vec<Topic>,
    concerns: Vec<Concern>,
}

impl ClusterState {
    /// Whether the log has a recent record of the same read, with the same key.
    pub fn was_disclosed_lately(&self, actor: &Actor, disclosure: &Disclosure, now: Timestamp) -> bool {
        let by = actor.caller();
        let change = with_remark(disclosure.describe(self), self.remark(&by, actor.acting()).as_deref());
        let concerns = self.concerns(&self.topics(&Command::Disclose(disclosure.clone())));
        let mut recent = self.audit.latest(self.chain_of(&by)).take_while(|record| now < record.at + LATELY);
        recent.any(|record| {
            record.by.as_ref() == Some(&by) && record.change == change && record.concerns == concerns
        })
    }

    /// Executes and records the commands of one entry.
    pub(super) fn execute_all(&mut self, commands: &[Command]) -> Vec<CommandResult> {
        let target = commands.iter().filter_map(raised_version).max();
        let execute = |command| match (raised_version(command), target) {
            // Only the last version of an upgrade is recorded, and the version at which a cluster begins is no upgrade.
            (Some(to), Some(target))
                if target >= ONE_RECORD_SINCE && (to < target || self.cluster.is_none()) =>
            {
                self.execute(command)
            }
            _ => self.execute_recorded(command),
        };
        commands.iter().map(execute).collect()
    }

    /// Executes a command and records it, if the audit log has such changes and it was accepted.
    fn execute_recorded(&mut self, command: &Command) -> CommandResult {
        let (by, acting, from, change) = match command {
            Command::By { caller, command, from, acting, .. } => {
                (Some(caller), acting.as_ref(), *from, &**command)
            }
            Command::Teams(teams::Command::NoteActing { by, .. }) => (Some(by), None, None, command),
            own => (None, None, None, own),
        };
        let drafts = self.drafts(change, by.is_some());
        if drafts.is_empty() {
            return self.execute(command);
        }
        let remark = by.and_then(|by| self.remark(by, acting));
        let chain = by.map_or(ChainName::Administration, |by| self.chain_of(by));
        // Each of these hands out something, so none is a mere retry.
        let is_disclosure = self.version >= CONCERNS_SINCE
            && matches!(
                change,
                Command::Disclose(_) | Command::Calls(calls::Command::SetWebhookSecret { .. })
            );
        let reply = self.execute(command)?;
        for Draft { change, topics, mut concerns } in drafts {
            let Some(change) = complete(change, &reply) else { continue };
            // The command may have created the object, or given it to another account.
            for concern in self.concerns(&topics) {
                if !concerns.contains(&concern) {
                    concerns.push(concern);
                }
            }
            concerns.shrink_to_fit();
            let event = self.event_of(&change, &concerns, by, &reply);
            let change = with_remark(change, remark.as_deref());
            let record =
                Record { at: self.clock, by: by.cloned(), from, change, hash: Hash::default(), concerns };
            if is_disclosure {
                self.audit.append(chain, record);
            } else if self.audit.append_once(chain, record)
                && let Some(event) = event
            {
                self.note(event);
            }
        }
        Ok(reply)
    }

    fn drafts(&self, command: &Command, is_requested: bool) -> Vec<Draft> {
        let Some(change) = command.facts(is_requested).audit.and_then(|describe| describe(self)) else {
            return Vec::new();
        };
        let draft =
            |change: Change, topics: Vec<Topic>| Draft { change, concerns: self.concerns(&topics), topics };
        match command {
            _ if self.version < CONCERNS_SINCE => vec![draft(change, Vec::new())],
            // One record for each team, which must not learn of the others.
            Command::Teams(teams::Command::Follow { member, teams }) => {
                let changes = self.changes_by_provider(member, teams).into_iter();
                let drafts = changes.map(|(team, role)| {
                    let topics = vec![Topic::Account(team.clone()), Topic::Account(member.clone())];
                    draft(by_provider(member, &[(team, role)]), topics)
                });
                drafts.collect()
            }
            // A team learns that the member is gone, but not who the person was.
            Command::Accounts(accounts::Command::Unlink { name }) => {
                let mut drafts = vec![draft(change, self.topics(command))];
                for (team, _) in self.changes_by_provider(name, &BTreeMap::new()) {
                    let left = Change::new("member.unlink", name, format_args!("leaves `{team}`"));
                    drafts.push(draft(left, vec![Topic::Account(team)]));
                }
                drafts
            }
            _ => vec![draft(change, self.topics(command))],
        }
    }

    /// The person behind a shared account, and the account that the caller acts as.
    fn remark(&self, by: &Caller, acting: Option<&AccountName>) -> Option<String> {
        let person = self.accounts.person_of(by.key).map(|person| format!("by {person}"));
        let parts = person.into_iter().chain(acting.map(|account| format!("as `{account}`")));
        parts.reduce(|person, account| format!("{person} {account}"))
    }

    fn chain_of(&self, by: &Caller) -> ChainName {
        match self.accounts.get(by.account.as_str()) {
            Some(account) if account.role.administers() => ChainName::Administration,
            _ => ChainName::Users,
        }
    }
}

/// The memberships that a sign-in has changed, each with its new role.
pub(super) fn by_provider(member: &AccountName, changes: &[(AccountName, Option<MemberRole>)]) -> Change {
    let texts = changes.iter().map(|(team, role)| match role {
        Some(role) => format!("{role} of `{team}`"),
        None => format!("leaves `{team}`"),
    });
    Change::new("member.sign_in", member, texts.collect::<Vec<_>>().join(", "))
}

fn raised_version(command: &Command) -> Option<Version> {
    match command {
        Command::Version(version::Command::Raise { to }) => Some(*to),
        _ => None,
    }
}

/// Puts the remark first, because a long detail is truncated. The released record has no field for it.
fn with_remark(change: Change, remark: Option<&str>) -> Change {
    let Some(remark) = remark else { return change };
    let separator = if change.detail.is_empty() { "" } else { ": " };
    Change::new(&change.action, &change.object, format_args!("{remark}{separator}{}", change.detail))
}

/// Adds what is known only after the command was executed. `None`: the command changed nothing.
fn complete(change: Change, reply: &Reply) -> Option<Change> {
    let Change { action, object, detail } = &change;
    match reply {
        Reply::Put { outcome: PutOutcome::Unchanged, .. } | Reply::Unchanged => None,
        Reply::Put { version, .. } => {
            Some(Change::new(action, object, format_args!("version {version}, {detail}")))
        }
        Reply::Reserved { node, .. } => Some(Change::new(action, object, format_args!("for node {node}"))),
        Reply::Enrolled { node } => Some(Change::new(action, object, format_args!("node {node}, {detail}"))),
        _ => Some(change),
    }
}
