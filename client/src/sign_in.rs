//! Signing in through the cluster's identity provider. Only the requests about links need a key.

use http::Method;
use muster_api::{AccountLink, LinkAccount, SignIn, SignInProvider, SignedIn};

use crate::client::{json, route};
use crate::transport::RetryRule;
use crate::{Client, Error};

impl Client {
    /// Where people sign in with a browser.
    pub async fn sign_in_provider(&self) -> Result<SignInProvider, Error> {
        self.get(&["v1", "sign-in"], &[]).await
    }

    /// Exchanges the code that the browser brought back for an API key.
    pub async fn sign_in(&self, sign_in: &SignIn) -> Result<SignedIn, Error> {
        self.post(&["v1", "sign-in"], sign_in).await
    }

    /// Like [`sign_in`](Self::sign_in), but returns a session token in place of an API key.
    pub async fn sign_in_session(&self, sign_in: &SignIn) -> Result<SignedIn, Error> {
        let path = route(&["v1", "sign-in"], &[("session", "true")])?;
        self.call(Method::POST, path, json(sign_in)?, RetryRule::IfNotStarted).await?.json()
    }

    /// Who signs in to the accounts that the caller may read.
    pub async fn links(&self) -> Result<Vec<AccountLink>, Error> {
        self.get(&["v1", "links"], &[]).await
    }

    /// Lets a person sign in to an account, in place of any other.
    pub async fn link_account(&self, account: &str, person: &LinkAccount) -> Result<AccountLink, Error> {
        Ok(self.put(&["v1", "accounts", account, "link"], &[], person).await?.1)
    }

    /// When this returns, the account's person is signed out on every node.
    pub async fn unlink_account(&self, account: &str) -> Result<(), Error> {
        self.delete(&["v1", "accounts", account, "link"], &[]).await
    }

    /// Lets sign-ins choose the account's role again, which [`set_role`](Self::set_role) has pinned.
    pub async fn unpin_role(&self, account: &str) -> Result<(), Error> {
        self.delete(&["v1", "accounts", account, "pinned-role"], &[]).await
    }
}
