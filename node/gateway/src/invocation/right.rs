//! The [`Right`] that a client must keep while its streams and connections are open.

use super::{Invocation, Origin};
use crate::admission::admit::PermissionCheck;
use crate::admission::credential::Credential;
use crate::proxy::right::Right;

impl Invocation<'_> {
    pub(super) fn right(&self) -> Right {
        self.right_with(self.caller.credential().cloned())
    }

    /// Also ends when the caller's funds are used up.
    pub(super) fn paid_right(&self) -> Right {
        Right {
            payer: Some(self.caller.account.clone()),
            checked: PermissionCheck::default(),
            ..self.right()
        }
    }

    /// Allocates nothing, because every response gets one.
    pub(super) fn into_right(mut self) -> Right {
        let credential = match &mut self.caller.origin {
            Origin::Client { credential, .. } => credential.take(),
            Origin::Background { .. } => None,
        };
        self.right_with(credential)
    }

    fn right_with(&self, credential: Option<Credential<'static>>) -> Right {
        let (is_signed, checked) = match &self.caller.origin {
            Origin::Client { is_signed, checked, .. } => (*is_signed, checked.clone()),
            Origin::Background { .. } => (false, PermissionCheck::default()),
        };
        Right {
            control: self.gateway.local_control.local().clone(),
            credential,
            is_signed,
            callee: self.callee.clone(),
            alias: self.alias.clone(),
            target: self.request.target.clone(),
            owner: self.caller.recipient.clone(),
            payer: None,
            checked,
        }
    }
}
