//! Clients of a cluster, and the keys they have.

use std::time::Duration;

use anyhow::{Result, ensure};
use muster_api::CreateKey;
use muster_client::{Client, Key, Options};
use muster_testing::wait::{DEADLINE, until};

use super::Access;

impl Access {
    /// A client of all nodes with the root key.
    ///
    /// # Panics
    /// Never: the addresses are the harness's own.
    pub fn client(&self) -> Client {
        self.client_of(&self.numbers(), &self.root_key)
    }

    /// A client of one node alone with the root key.
    pub fn client_at(&self, n: u64) -> Client {
        self.client_of(&[n], &self.root_key)
    }

    /// A client of the given nodes with the given key. It waits for a quorum.
    ///
    /// # Panics
    /// If `key` is not a valid key.
    pub fn client_of(&self, nodes: &[u64], key: &str) -> Client {
        let key = Key::new(key).expect("a key is printable");
        // Short if there is another node to try.
        let attempt_timeout = Duration::from_secs(if nodes.len() > 1 { 5 } else { 15 });
        let options = if self.is_patient {
            Options {
                connect_timeout: DEADLINE,
                attempt_timeout: DEADLINE,
                deadline: DEADLINE,
                ..Options::default()
            }
        } else {
            Options { attempt_timeout, ..Options::default() }
        };
        let urls: Vec<String> = nodes.iter().map(|n| self.url(*n)).collect();
        Client::with_options(urls, Some(key), options).expect("the harness's own addresses are valid")
    }

    /// Makes an account with a key, and a client of all nodes with that key.
    ///
    /// # Errors
    /// If the account cannot be made; it may exist already.
    pub async fn client_for(&self, account: &str) -> Result<Client> {
        Ok(self.client_of(&self.numbers(), &self.key_for(account).await?))
    }

    /// A new key for an account, which is created if necessary. Every running node knows the key when
    /// this returns.
    ///
    /// # Errors
    /// If the cluster refuses.
    pub async fn key_for(&self, account: &str) -> Result<String> {
        let client = self.client();
        // On a busy machine a request may have to be repeated. An additional key does no harm.
        let made = || async {
            match client.create_account(account, muster_api::Role::User).await {
                Err(error) if error.status() != Some(409) => return Err(error.into()),
                Ok(_) | Err(_) => {}
            }
            Ok(client.create_key(account, &CreateKey::default()).await?.key)
        };
        let key = until(&format!("{account} has a key"), made).await?;
        self.await_applied().await?;
        Ok(key)
    }

    /// Waits until every running node has applied what has been committed by now, so that each of
    /// them acts on it.
    ///
    /// # Errors
    /// If a node does not catch up.
    pub async fn await_applied(&self) -> Result<()> {
        let running = self.running();
        let mut newest = 0;
        for n in &running {
            // A read at any node, settled by a quorum, shows what was committed before.
            newest = newest.max(self.applied(*n).await?);
        }
        for n in running {
            let look = || async {
                let applied = self.applied(n).await?;
                ensure!(applied >= newest, "it has applied {applied} of {newest}");
                Ok(())
            };
            until(&format!("node {n} catches up"), look).await?;
        }
        Ok(())
    }
}
