//! Budgets and credit that run out, and notifications that do not arrive.

use muster_api::ClusterProblem;
use muster_core::ClusterState;
use muster_core::accounts::Role;
use muster_core::ids::AccountName;
use muster_core::notifications::Channel;
use muster_core::state::{BUDGET_WARNING_PERCENT, LowBudget};
use muster_core::units::Timestamp;

use crate::app::App;

pub(super) const NOTIFICATIONS_FAILING: &str = "notifications_failing";
/// Warnings about credit in the list of the role `billing`.
const CUSTOMERS_MAX: usize = 100;

pub(super) fn problems(app: &App) -> Vec<ClusterProblem> {
    let state = app.consensus.cluster_state();
    let of_staff = state.notifications.iter().filter(|(account, _)| !is_customer(&state, account));
    of_staff.filter_map(|(account, channel)| undelivered(account, channel)).collect()
}

/// The problems that only this account sees, which for the role `billing` include low credit of others. The cluster works
/// as intended if a customer runs out of money.
pub(super) fn private(state: &ClusterState, account: &AccountName, now: Timestamp) -> Vec<ClusterProblem> {
    let mut problems = Vec::new();
    problems.extend(state.low_budget(account, now).map(|low| budget(account, low)));
    if state.accounts.get(account.as_str()).is_some_and(|known| known.role == Role::Billing) {
        problems.extend(
            state.accounts.iter().filter_map(|(name, _)| credit(state, name, now)).take(CUSTOMERS_MAX),
        );
    } else {
        problems.extend(credit(state, account, now));
    }
    if is_customer(state, account) {
        problems.extend(state.notifications.get(account).and_then(|channel| undelivered(account, channel)));
    }
    problems
}

fn is_customer(state: &ClusterState, account: &AccountName) -> bool {
    state.accounts.get(account.as_str()).is_some_and(|account| account.role == Role::Invoker)
}

fn undelivered(account: &AccountName, channel: &Channel) -> Option<ClusterProblem> {
    channel.failure.as_ref()?;
    let message = format!(
        "the notifications of `{account}` do not reach their URL: `muster notify --as {account}` says why"
    );
    Some(ClusterProblem::warning(NOTIFICATIONS_FAILING, None, message).of_account(account))
}

fn credit(state: &ClusterState, account: &AccountName, now: Timestamp) -> Option<ClusterProblem> {
    let balance = state.credit_balance(account, now).filter(|balance| balance.is_low)?;
    let (code, what) = if balance.is_used_up {
        ("credit_used_up", "used up its credit")
    } else {
        ("credit_low", "less than a fifth of its credit left")
    };
    let message = format!("`{account}` has {what}. See `muster credit {account}`");
    Some(ClusterProblem::warning(code, None, message).of_account(account))
}

fn budget(account: &AccountName, LowBudget { amount, is_used_up }: LowBudget) -> ClusterProblem {
    let (code, what) = if is_used_up {
        ("budget_used_up", "used up".to_owned())
    } else {
        ("budget_low", format!("used {BUDGET_WARNING_PERCENT}% of"))
    };
    let message =
        format!("`{account}` has {what} its monthly budget of {amount}. See `muster statement {account}`");
    ClusterProblem::warning(code, None, message).of_account(account).about(amount)
}
