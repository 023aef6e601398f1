//! Limits the concurrent requests of one kind, such as uploads, on this node: in total and per account.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_core::ids::AccountName;
use parking_lot::Mutex;

/// A clone is a handle to the same limit.
#[derive(Clone, Debug)]
pub struct Shares {
    all_max: usize,
    account_max: usize,
    taken: Arc<Mutex<BTreeMap<AccountName, usize>>>,
}

/// Which limit is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShareLimit {
    /// The limit of one account.
    Account { max: usize },
    /// The limit of the node.
    Node,
}

impl Shares {
    pub fn new(all_max: usize, account_max: usize) -> Self {
        Shares { all_max, account_max, taken: Arc::default() }
    }

    /// Counts a request of the account until the returned value is dropped.
    pub fn take(&self, account: &AccountName) -> Result<Share, ShareLimit> {
        let mut taken = self.taken.lock();
        if taken.get(account).is_some_and(|count| *count >= self.account_max) {
            return Err(ShareLimit::Account { max: self.account_max });
        }
        if taken.values().sum::<usize>() >= self.all_max {
            return Err(ShareLimit::Node);
        }
        *taken.entry(account.clone()).or_default() += 1;
        Ok(Share { shares: self.clone(), account: account.clone() })
    }

    /// The number of present requests.
    pub fn taken(&self) -> usize {
        self.taken.lock().values().sum()
    }
}

#[derive(Debug)]
pub struct Share {
    shares: Shares,
    account: AccountName,
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut taken = self.shares.taken.lock();
        if let Some(count) = taken.get_mut(&self.account) {
            *count -= 1;
            if *count == 0 {
                taken.remove(&self.account);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_account_cannot_use_the_whole_limit() {
        let account = |name: &str| AccountName::new(name).unwrap();
        let shares = Shares::new(3, 2);
        let first = shares.take(&account("a")).unwrap();
        let _second = shares.take(&account("a")).unwrap();
        assert_eq!(shares.take(&account("a")).unwrap_err(), ShareLimit::Account { max: 2 });
        let _third = shares.take(&account("b")).unwrap();
        assert_eq!(shares.take(&account("c")).unwrap_err(), ShareLimit::Node);
        drop(first);
        assert_eq!(shares.taken(), 2);
        shares.take(&account("c")).unwrap();
    }
}
