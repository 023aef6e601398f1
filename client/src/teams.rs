//! The members of accounts.

use muster_api::{Caller, Member, MemberRole, PutMember};

use crate::{Client, Error};

impl Client {
    /// The account that this client acts as, and the teams of its key's account.
    pub async fn caller(&self) -> Result<Caller, Error> {
        self.get(&["v1", "caller"], &[]).await
    }

    pub async fn members(&self, team: &str) -> Result<Vec<Member>, Error> {
        self.get(&["v1", "accounts", team, "members"], &[]).await
    }

    /// Adds a member, or changes its role.
    pub async fn put_member(&self, team: &str, account: &str, role: MemberRole) -> Result<Member, Error> {
        let mut body = PutMember::default();
        body.role = role;
        Ok(self.put(&["v1", "accounts", team, "members", account], &[], &body).await?.1)
    }

    /// When this returns, every node refuses the member, and the keys that it has made for the team.
    pub async fn remove_member(&self, team: &str, account: &str) -> Result<(), Error> {
        self.delete(&["v1", "accounts", team, "members", account], &[]).await
    }
}
