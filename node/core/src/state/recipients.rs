//! Whom an async invocation is for, and who may see it, now that the names in it may belong to others.

use super::ClusterState;
use crate::accounts::Action;
use crate::calls::{Call, NextStep};
use crate::functions::Destination;
use crate::ids::AccountName;
use crate::instance_key::CallingInstance;
use crate::references::{Owner, REFERENCES_SINCE};
use crate::tenants::TenantSource;

/// Where the outcome of an async invocation goes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Delivery {
    pub to: Destination,
    /// The account that sends it.
    pub account: AccountName,
    /// For [`NewCall::recipient`](crate::calls::NewCall::recipient).
    pub recipient: Option<Owner>,
}

impl ClusterState {
    /// The owner whose function may get the request.
    pub fn recipient_of(&self, call: &Call) -> Owner {
        let present = if self.is_for_other_owner(call) { None } else { self.owner_of(&call.function) };
        present.or_else(|| call.recipient.as_deref().cloned()).unwrap_or_else(|| self.as_owner(&call.account))
    }

    /// Why a call must not be attempted: one of its names means someone else now, or its tenant is gone.
    pub fn misdirected(&self, call: &Call) -> Option<String> {
        let Call { account, function, .. } = call;
        if self.is_of_former_account(call) {
            return Some(format!(
                "its account `{account}` was deleted, and the name belongs to another one now"
            ));
        }
        if !call.is_callback() && self.is_for_other_owner(call) {
            return Some(format!(
                "its function `{function}` was deleted or transferred, and the sender has not chosen the present \
                 owner: to do so, run `muster redrive {function} --owner ACCOUNT`"
            ));
        }
        self.tenant_problem(call)
    }

    /// Why a call could not succeed if it were redriven.
    pub fn never_runs(&self, call: &Call) -> Option<String> {
        if self.accounts.get(call.account.as_str()).is_none() {
            Some(format!("its account `{}` was deleted", call.account))
        } else if self.functions.get(call.function.as_str()).is_none() && !call.is_callback() {
            Some(format!("its function `{}` was deleted", call.function))
        } else {
            let lost = || (call.request.bytes() == 0).then(|| "its request was lost in a restore".to_owned());
            self.misdirected(call).or_else(lost)
        }
    }

    /// The delivery to the URL that the sender has named, unless the sender was deleted.
    pub fn callback_of(&self, call: &Call, url: String) -> Option<Delivery> {
        self.is_sender(&call.account, call).then(|| Delivery {
            to: Destination::Url(url),
            account: call.account.clone(),
            recipient: (self.version >= REFERENCES_SINCE).then(|| self.recipient_of(call)),
        })
    }

    /// The delivery to `on_success` or `on_failure`. Another owner's function has no say: it would get the request that way.
    pub fn destination_of(&self, call: &Call, end: NextStep) -> Option<Delivery> {
        let function = self.functions.get(call.function.as_str())?;
        if self.is_for_other_owner(call) {
            return None;
        }
        let background = function.background_for(&call.kind);
        let to = if end == NextStep::Succeeded { &background.on_success } else { &background.on_failure };
        let to = to.clone()?;
        let target = match &to {
            Destination::Function(target) => target,
            Destination::Url(_) => &call.function,
        };
        let recipient = self.chosen_owner(&call.function, target);
        Some(Delivery { to, account: function.owner.clone(), recipient })
    }

    /// Whether an account may read, cancel and repeat a call: its own calls, and those for functions that it manages.
    pub fn may_see_call(&self, account: &AccountName, call: &Call) -> bool {
        // A grant on a free name may be meant for its next owner.
        let is_left_by_other = || {
            self.functions.get(call.function.as_str()).is_none()
                && self.version >= REFERENCES_SINCE
                && call.recipient.as_deref() != Some(&self.as_owner(account))
        };
        // A former manager may have sent jobs to the tenants of others.
        let is_for_other_account = call.tenant().is_some_and(|tenant| {
            let source = self.tenancy(&call.function).map(|tenancy| tenancy.from);
            source == Some(TenantSource::Account) && tenant.as_str() != account.as_str()
        });
        let has_sent_it = self.is_sender(account, call) && !is_for_other_account;
        let is_foreign =
            || self.is_of_former_account(call) || self.is_for_other_owner(call) || is_left_by_other();
        let manages_its_function = || self.allows(account, Action::Manage, &call.function) && !is_foreign();
        has_sent_it || self.accounts.is_admin(account) || manages_its_function()
    }

    /// Whether a call is from an instance's own function, and not from an earlier one with its name or its owner.
    pub fn has_started(&self, instance: CallingInstance<'_>, call: &Call) -> bool {
        let function = self.functions.get(instance.function.as_str());
        call.started_by.as_ref() == Some(instance.function)
            && self.is_sender(instance.owner, call)
            && function.is_some_and(|function| function.created_at <= call.accepted_at)
    }

    pub(super) fn is_sender(&self, account: &AccountName, call: &Call) -> bool {
        call.account == *account
            && self.accounts.get(account.as_str()).is_some_and(|known| known.created_at <= call.accepted_at)
    }

    fn is_of_former_account(&self, call: &Call) -> bool {
        self.accounts.get(call.account.as_str()).is_some_and(|known| known.created_at > call.accepted_at)
    }

    pub(super) fn is_for_other_owner(&self, call: &Call) -> bool {
        let Some(function) = self.functions.get(call.function.as_str()) else { return false };
        if self.version >= REFERENCES_SINCE && self.is_sender(&function.owner, call) {
            return false;
        }
        match &call.recipient {
            Some(chosen) => **chosen != self.as_owner(&function.owner),
            None => {
                let owned_since = self.references.transferred_at.get(&call.function);
                *owned_since.unwrap_or(&function.created_at) > call.accepted_at
            }
        }
    }
}
