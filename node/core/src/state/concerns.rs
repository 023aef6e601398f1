//! Whose things a command is about. That decides which accounts read its audit record, besides admins and auditors.
//!
//! A record must not name what belongs to an account that it does not concern, apart from the one who acted. So records about
//! billing, services and nodes concern nobody.

use super::facts::{Permission, Subjects};
use super::{ClusterState, Command};
use crate::audit::{Concern, Disclosure};
use crate::ids::{AccountName, FunctionName, VolumeId};
use crate::{accounts, calls, functions, instances, packages, references, teams, trash, volumes};

pub(super) enum Topic {
    /// The account itself, with its keys, members, secrets and packages.
    Account(AccountName),
    /// The function that has this name, whoever owns it.
    Function(FunctionName),
    /// A volume, an invocation or a protection. It keeps its owner when the name of its function passes to another account.
    Part { owner: AccountName, function: FunctionName },
}

impl ClusterState {
    /// The topics of a command that has not been executed yet.
    pub(super) fn topics(&self, command: &Command) -> Vec<Topic> {
        use accounts::Command as A;
        use teams::Command as T;
        use volumes::Command as V;
        let account = |name: &AccountName| vec![Topic::Account(name.clone())];
        let function = |name: &FunctionName| vec![Topic::Function(name.clone())];
        match command {
            Command::Functions(functions::Command::TakeBack { name, .. })
            | Command::Tenants(crate::tenants::Command::Expire { function: name, .. })
            | Command::References(references::Command::Retarget { function: name, .. })
            | Command::Instances(instances::Command::Exec(instances::Exec { function: name, .. })) => {
                function(name)
            }
            Command::Accounts(
                A::CreateKey { account: name, .. }
                | A::RotateKey { account: name, .. }
                | A::RevokeKey { account: name, .. }
                | A::SignIn { name, .. }
                | A::Link { name, .. }
                | A::Unlink { name }
                | A::Judge { name, .. }
                | A::ClaimLink { name, .. },
            )
            | Command::Teams(
                T::Put { team: name, .. }
                | T::Remove { team: name, .. }
                | T::NoteActing { account: name, .. },
            )
            | Command::Packages(packages::Command::Store { owner: name, .. })
            | Command::Calls(calls::Command::SetWebhookSecret { account: name, .. }) => account(name),
            Command::Secrets(command) => account(command.owner()),
            Command::Notifications(command) => account(command.account()),
            Command::Accounts(A::Delete { name }) => {
                self.teams.of(name).map(|(team, _)| Topic::Account(team.clone())).collect()
            }
            Command::Accounts(
                A::Grant { account: holder, pattern, .. } | A::Revoke { account: holder, pattern },
            ) => match FunctionName::new(pattern.as_str()) {
                Ok(name) if self.owner_of(&name).is_some() => function(&name),
                _ => account(holder),
            },
            Command::References(references::Command::Readdress { call, .. }) => match self.calls.get(*call) {
                Some(call) if self.is_sender(&call.account, &call) => account(&call.account),
                _ => Vec::new(),
            },
            Command::Volumes(
                V::SetAside { volume, .. }
                | V::FailOver { volume, .. }
                | V::Restore { volume, .. }
                | V::Delete { volume },
            ) => self.volume_topics(*volume),
            Command::Trash(trash::Command::PurgeVolume { volume }) => self.volume_topics(*volume),
            Command::Protect { owner, name, .. }
            | Command::Trash(
                trash::Command::PurgeApp { owner, name, .. }
                | trash::Command::PurgeTenant { owner, function: name, .. },
            ) => {
                vec![Topic::Part { owner: owner.clone(), function: name.clone() }]
            }
            Command::Disclose(disclosure) => self.disclosure_topics(disclosure),
            other => {
                let facts = other.facts(true);
                match (facts.subjects, &facts.permission) {
                    (Subjects::Function(name) | Subjects::Routes(name, _), _) => function(name),
                    (_, Permission::Manages(name)) => function(name),
                    (Subjects::Account(name), _) if matches!(other, Command::Accounts(_)) => account(name),
                    _ => Vec::new(),
                }
            }
        }
    }

    /// The present owners of the topics that exist.
    pub(super) fn concerns(&self, topics: &[Topic]) -> Vec<Concern> {
        let concern = |topic: &Topic| match topic {
            Topic::Account(name) => {
                self.accounts.get(name.as_str())?;
                Some(Concern { owner: self.as_owner(name), function: None })
            }
            Topic::Function(name) => {
                Some(Concern { owner: self.owner_of(name)?, function: Some(name.clone()) })
            }
            Topic::Part { owner, function } => {
                Some(Concern { owner: self.as_owner(owner), function: Some(function.clone()) })
            }
        };
        topics.iter().filter_map(concern).collect()
    }

    fn disclosure_topics(&self, disclosure: &Disclosure) -> Vec<Topic> {
        match disclosure {
            Disclosure::Backup | Disclosure::UsageWebhook => Vec::new(),
            Disclosure::WebhookSecret { account } => vec![Topic::Account(account.clone())],
            Disclosure::Snapshot { volume, .. } => self.volume_topics(*volume),
            Disclosure::Package { functions, uploaders, .. } => {
                let uploaders = uploaders.iter().cloned().map(Topic::Account);
                functions.iter().cloned().map(Topic::Function).chain(uploaders).collect()
            }
            Disclosure::Invocations { function, sender: Some(sender) } => {
                vec![Topic::Part { owner: sender.clone(), function: function.clone() }]
            }
            Disclosure::Invocations { function, sender: None } => vec![Topic::Function(function.clone())],
        }
    }

    fn volume_topics(&self, id: VolumeId) -> Vec<Topic> {
        let Some(volume) = self.volumes.get(id) else { return Vec::new() };
        vec![Topic::Part { owner: volume.owner.clone(), function: volume.app.clone() }]
    }
}
