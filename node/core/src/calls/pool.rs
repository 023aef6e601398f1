//! From cluster version 3 on, the ended calls of all accounts share one timeline and its blocks. Before that, each account
//! has blocks of its own, which an account with few calls never fills.

use super::blocks::{BLOCK_LENGTH, BlockMove};
use super::{BYTES_PER_ACCOUNT_MAX, Calls, ENDED_PER_ACCOUNT_MAX};
use crate::ids::AccountName;

/// New blocks for one change of a call. An upgraded cluster so packs its calls bit by bit.
const PACKS_MAX: usize = 2;

impl Calls {
    pub(crate) fn pool_ended(&mut self) {
        self.is_pooled = true;
        let accounts: Vec<AccountName> = self.shares.keys().cloned().collect();
        for account in accounts {
            let ended = std::mem::take(&mut self.shares[&account].ended);
            for (_, block) in ended.blocks() {
                self.all.name_accounts(block, [&account]);
            }
        }
    }

    /// Moves ended calls into blocks, and those that are removed next out of them.
    pub(super) fn tidy_pool(&mut self) {
        let mut packs = 0;
        while self.is_pooled
            && let Some(next) = self.ended.next_pooled_move()
        {
            packs += usize::from(matches!(next, BlockMove::Pack(_)));
            if packs > PACKS_MAX || !self.shift(next) {
                return;
            }
        }
    }

    /// Removes the account's oldest ended calls until it has room for another one of `bytes`. Finding them takes long, so an
    /// account with too many loses a block's worth at once.
    pub(super) fn evict_pooled(&mut self, account: &AccountName, bytes: u64) {
        const BATCH: u32 = 256;
        const { assert!(BATCH as usize == BLOCK_LENGTH) };
        let Some(share) = self.shares.get(account) else { return };
        let kept_max = ENDED_PER_ACCOUNT_MAX - if share.kept < ENDED_PER_ACCOUNT_MAX { 0 } else { BATCH };
        let is_full = |calls: &Self| {
            let share = &calls.shares[account];
            share.kept >= kept_max || share.bytes + bytes > BYTES_PER_ACCOUNT_MAX
        };
        while is_full(self) {
            let block = self.ended.blocks().find(|(_, block)| self.all.may_have_account(*block, account));
            let earlier =
                self.ended.next_calls().take_while(|(time, _)| block.is_none_or(|(first, _)| *time <= first));
            let is_own = |id: &_| self.all.plain(*id).is_some_and(|call| call.account == *account);
            let own: Vec<_> = earlier.map(|(_, id)| id).filter(is_own).collect();
            for id in own {
                if is_full(self) {
                    self.remove_plain(id);
                }
            }
            if !block.is_some_and(|(_, block)| is_full(self) && self.unpack(block)) {
                break;
            }
        }
        self.tidy_pool();
    }
}
