//! What an identity provider last said of an account: the role of the rule that matched, or that none did.

use serde::{Deserialize, Serialize};

use super::{Account, Accounts, Action, ROOT, Right, Role};
use crate::ids::AccountName;
use crate::rejection::{Rejection, ResourceKind};
use crate::units::Timestamp;

/// The [`Standing::as_of`] of a sign-in with a browser. Only that reads all of a person's claims, so no token overrides it.
pub const IN_PERSON: Timestamp = Timestamp(u64::MAX);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standing {
    pub role_source: RoleSource,
    /// Whether its person's last sign-in was refused. No key of the account works then.
    pub is_suspended: bool,
    /// When the provider issued the token that last changed this, so that an older one cannot undo that.
    pub as_of: Timestamp,
}

/// Who has chosen an account's role.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RoleSource {
    /// It was chosen before cluster version 20, perhaps by an admin who demoted the account. So a rule can only lower it.
    #[default]
    Unknown,
    /// Nobody, or the provider's rules.
    Rules,
    /// An admin has pinned it.
    Admin,
}

/// The result of a sign-in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Verdict {
    /// That of the matching rule. `None` if no rule matches.
    pub role: Option<Role>,
    pub as_of: Timestamp,
}

impl Account {
    /// Its role and standing after a sign-in. `None` if they stay as they are.
    pub(crate) fn after(&self, verdict: Verdict) -> Option<(Role, Standing)> {
        let Standing { role_source, as_of, .. } = self.standing;
        let followed = verdict.role.filter(|role| match role_source {
            RoleSource::Unknown => !role.is_promotion_from(self.role),
            RoleSource::Rules => true,
            RoleSource::Admin => false,
        });
        let role = followed.unwrap_or(self.role);
        let standing = Standing {
            role_source: if followed.is_some() { RoleSource::Rules } else { role_source },
            is_suspended: verdict.role.is_none(),
            // A service has a new token every few minutes, and each would cost a write.
            as_of: if role != self.role || verdict.as_of == IN_PERSON { verdict.as_of } else { as_of },
        };
        let is_change = role != self.role || standing != self.standing;
        (verdict.as_of >= as_of && is_change).then_some((role, standing))
    }
}

impl Role {
    /// Between two roles of which neither includes the other, only a step away from administering is no promotion.
    fn is_promotion_from(self, before: Role) -> bool {
        let gains_right = Right::ALL.into_iter().any(|right| self.has(right) && !before.has(right));
        let gains_action = [Action::Invoke, Action::Manage]
            .into_iter()
            .any(|action| self.may_be_granted(action) && !before.may_be_granted(action));
        let stops_administering = before.administers() && !self.administers();
        (gains_right || gains_action) && !stops_administering
    }
}

impl Accounts {
    pub fn is_suspended(&self, name: &AccountName) -> bool {
        self.by_name.get(name).is_some_and(|account| account.standing.is_suspended)
    }

    /// `root` stays an admin and keeps its keys, so that a mistake in the rules cannot lock everyone out.
    pub(crate) fn after(&self, name: &AccountName, verdict: Verdict) -> Option<(Role, Standing)> {
        if name.as_str() == ROOT { None } else { self.by_name.get(name)?.after(verdict) }
    }

    pub(crate) fn judge(&mut self, name: &AccountName, verdict: Verdict) -> Result<(), Rejection> {
        let account =
            self.get(name.as_str()).ok_or_else(|| Rejection::missing(ResourceKind::Account, name))?;
        if verdict.role.is_none() {
            self.remove_keys(name, &account.signed_in_keys())?;
        }
        let Some((role, standing)) = self.after(name, verdict) else { return Ok(()) };
        self.update(name, |account| {
            account.role = role;
            account.standing = standing;
            Ok(())
        })
    }

    pub(crate) fn resume_without_keys(&mut self, name: &AccountName) -> Result<(), Rejection> {
        let keys: Vec<_> = self.get(name.as_str()).iter().flat_map(|it| it.keys.keys()).copied().collect();
        self.remove_keys(name, &keys)?;
        for id in keys {
            self.remember_revoked(name, id)?;
        }
        self.update(name, |account| {
            account.standing.is_suspended = false;
            Ok(())
        })
    }

    pub(crate) fn set_role_source(
        &mut self,
        name: &AccountName,
        source: RoleSource,
    ) -> Result<(), Rejection> {
        self.update(name, |account| {
            account.standing.role_source = source;
            Ok(())
        })
    }
}
