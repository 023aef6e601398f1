//! What accounts other than admins may do with accounts, keys and grants, and how the results stay tied to them.

use super::{Actor, ClusterState};
use crate::accounts::Command;
use crate::ids::KeyId;
use crate::teams::TEAMS_SINCE;

impl ClusterState {
    /// Whether an actor may make a change that otherwise needs an admin.
    pub(super) fn is_delegated(&self, actor: &Actor, command: &Command) -> bool {
        self.version >= TEAMS_SINCE
            && match command {
                // A key cannot make another one, because that would outlast its own revocation.
                Command::CreateKey { account, .. } | Command::RotateKey { account, .. } => {
                    actor.acting() == Some(account) && !command.creates_session()
                }
                _ => false,
            }
    }

    /// After an account that is not an admin has made a change.
    pub(super) fn tie_to_actor(&mut self, actor: &Actor, command: &Command) {
        match command {
            Command::CreateKey { id, .. } if !command.creates_session() => self.note_maker(actor, *id),
            Command::RotateKey { id, .. } => self.note_maker(actor, *id),
            _ => {}
        }
    }

    fn note_maker(&mut self, actor: &Actor, id: KeyId) {
        let maker = actor.person.clone();
        self.accounts.update_key(id, |key| key.maker = maker);
    }
}
