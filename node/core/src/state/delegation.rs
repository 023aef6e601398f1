//! What accounts other than admins may do with accounts, keys and grants, and how the results stay tied to them.
//!
//! * A team's manager makes its keys.
//! * An account rotates its own keys.
//! * An owner lets others invoke its functions, and they can decline that.
//! * The role `billing` creates *customers*, and manages their keys and limits. It passes on the functions that it may invoke.

use super::{Actor, ClusterState};
use crate::accounts::{Action, Command, NO_KEY, Pattern, Right, Role};
use crate::ids::{AccountName, FunctionName, KeyId};
use crate::references::GrantMark;
use crate::teams::TEAMS_SINCE;
use crate::units::Timestamp;
use crate::version::Version;

/// From this cluster version on, the developers of a team may share its functions.
const DEVELOPERS_SHARE_SINCE: Version = Version(19);

impl ClusterState {
    /// Whether an actor may make a change that otherwise needs an admin.
    pub(super) fn is_delegated(&self, actor: &Actor, command: &Command) -> bool {
        let serves = |account| self.serves_customer(&actor.account, account);
        self.version >= TEAMS_SINCE
            && match command {
                Command::Create { role, .. } => {
                    *role == Role::Invoker && self.accounts.has(&actor.account, Right::ManageBilling)
                }
                // A key cannot make a further one, which would outlast its revocation.
                Command::CreateKey { account, .. } => {
                    (actor.acting() == Some(account) || serves(account)) && !command.creates_session()
                }
                Command::RotateKey { account, old, id, .. } => {
                    actor.acting() == Some(account)
                        || serves(account)
                        || self.may_rotate_own(actor, account, *old, *id)
                }
                Command::RevokeKey { account, .. } | Command::SetLimits { name: account, .. } => {
                    serves(account)
                }
                Command::Grant { account, pattern, actions } => {
                    let may_pass_on = |function| {
                        self.functions.get(pattern.as_str()).is_some()
                            && self.allows(&actor.account, Action::Invoke, &function)
                    };
                    // The holder of a grant to manage would deploy its code to the function without being asked.
                    let held =
                        self.accounts.get(account.as_str()).and_then(|known| known.grants.get(pattern));
                    let manages = held.is_some_and(|held| held.contains(Action::Manage))
                        && exact(pattern).is_some_and(|function| self.is_chosen_by_admin(account, &function));
                    let wants_to_manage = actions.contains(&Action::Manage);
                    let shares_what_it_owns =
                        self.may_share(&actor.account, pattern) && (manages || !wants_to_manage);
                    let onboards_a_customer =
                        serves(account) && !wants_to_manage && exact(pattern).is_some_and(may_pass_on);
                    shares_what_it_owns || onboards_a_customer
                }
                Command::Revoke { account, pattern } => {
                    let declines =
                        |function| actor.account == *account && self.is_grant_shared(account, &function);
                    self.may_share(&actor.account, pattern)
                        || serves(account)
                        || exact(pattern).is_some_and(declines)
                }
                Command::Delete { .. }
                | Command::SetRole { .. }
                | Command::SignIn { .. }
                | Command::Link { .. }
                | Command::Unlink { .. }
                | Command::ClaimLink { .. }
                | Command::Judge { .. }
                | Command::UnpinRole { .. }
                | Command::MarkKeysUsed { .. } => false,
            }
    }

    /// Whether an owner gives or revokes a grant that no admin has given. That needs no manager, because a developer could also
    /// make the function public.
    pub(super) fn is_share(&self, actor: &Actor, command: &Command) -> bool {
        let (Command::Grant { account, pattern, .. } | Command::Revoke { account, pattern }) = command else {
            return false;
        };
        let is_held = self.accounts.get(account.as_str()).is_some_and(|it| it.grants.contains_key(pattern));
        self.version >= DEVELOPERS_SHARE_SINCE
            && self.may_share(&actor.account, pattern)
            && (!is_held || exact(pattern).is_some_and(|function| self.is_grant_shared(account, &function)))
    }

    /// After an account that is not an admin has made a change. `before` is the state before it.
    pub(super) fn tie_to_actor(&mut self, actor: &Actor, command: &Command, before: &ClusterState) {
        let own = before.accounts.key(before.key_behind(actor.key));
        let maker = actor.person.clone().or_else(|| own?.maker.clone());
        match command {
            Command::Create { name, .. } => self.accounts.mark_customer(name),
            Command::CreateKey { id, .. } if !command.creates_session() => {
                self.accounts.update_key(*id, |key| key.maker = maker);
            }
            Command::RotateKey { account, old, id, .. } if before.accounts.key(*id).is_none() => {
                let is_own = actor.caller().account == *account;
                let Some(old) = before.accounts.key(*old) else { return };
                self.accounts.update_key(*id, |key| {
                    key.maker = maker.or_else(|| old.maker.clone());
                    // Otherwise the holder of a key could extend it for ever.
                    if is_own {
                        key.expires_at = old.expires_at;
                    }
                });
            }
            Command::Grant { account, pattern, .. } => {
                if let Some(function) =
                    exact(pattern).filter(|function| !before.is_chosen_by_admin(account, function))
                {
                    self.references.marks.insert((account.clone(), function), GrantMark::Shared);
                }
            }
            _ => {}
        }
    }

    pub(super) fn serves_customer(&self, by: &AccountName, account: &AccountName) -> bool {
        self.accounts.has(by, Right::ManageBilling)
            && self
                .accounts
                .get(account.as_str())
                .is_some_and(|known| known.is_customer && known.role == Role::Invoker)
    }

    fn may_share(&self, account: &AccountName, pattern: &Pattern) -> bool {
        self.functions.get(pattern.as_str()).is_some_and(|function| function.owner == *account)
            && self.may_manage_any(account)
    }

    /// A key must not get one that outlasts it, such as its own successor. A person who has signed in to an account of their own
    /// can do so again at any time. A second successor would end with the overlap.
    fn may_rotate_own(&self, actor: &Actor, account: &AccountName, old: KeyId, new: KeyId) -> bool {
        let Some(known) = self.accounts.get(account.as_str()) else {
            return false;
        };
        if actor.account != *account {
            return false;
        }
        if known.keys.get(&old).is_some_and(|key| key.successor.is_some_and(|known| known != new)) {
            return false;
        }
        let end = |id| known.keys.get(&id).map(|key| key.expires_at.unwrap_or(Timestamp(u64::MAX)));
        match self.key_behind(actor.key) {
            NO_KEY => known.subject.is_some(),
            own => end(own) >= end(old),
        }
    }

    /// The key that a session stands for, or else the key itself.
    pub(super) fn key_behind(&self, id: KeyId) -> KeyId {
        self.accounts.key(id).and_then(|key| key.parent()).unwrap_or(id)
    }
}

fn exact(pattern: &Pattern) -> Option<FunctionName> {
    FunctionName::new(pattern.as_str()).ok()
}
