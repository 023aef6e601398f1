//! Tells a caller which limit it has reached.

use muster_api::ErrorCode;
use muster_consensus::Consensus;
use muster_core::plans::Decimal;
use muster_core::quota::{Limit, Refusal, Subject};
use muster_gateway::CallLimitError;
use muster_util::time::time;

pub(super) fn reached(consensus: &Consensus, subject: &Subject, refusal: Refusal) -> CallLimitError {
    let whose = match subject {
        Subject::Caller(account) => format!("the account `{account}`"),
        Subject::Function(function) => format!("the function `{function}`"),
        Subject::Owner(_) => "the function's owner".to_owned(),
    };
    let now = consensus.now();
    let used_up = |amount: Decimal| match subject {
        Subject::Caller(account) => {
            let currency =
                consensus.with_state(|state| state.plans.of(account, now.max(state.clock)).1.currency);
            format!(
                "{whose} has used up its budget of {amount} {currency} for this month (`budget`). An admin can raise it: \
                 `muster limit {account} --budget AMOUNT`"
            )
        }
        // The caller must not see the amount of another account's budget.
        Subject::Function(_) | Subject::Owner(_) => {
            format!("{whose} has used up the budget for this month from which its instances are paid")
        }
    };
    let detail = match refusal.limit {
        Limit::PerSecond(max) => {
            format!("{whose} may have {max} requests per second (`requests_per_second`)")
        }
        Limit::InFlight(max) => format!("{whose} may have {max} requests in flight (`in_flight`)"),
        Limit::Budget(amount) => {
            let next = time(now.month().next().start());
            let next = next.split('T').next().unwrap_or_default();
            format!("{}. It begins again on {next} (UTC)", used_up(amount))
        }
        Limit::Throttled(amount) => {
            format!("{}. Until then, one request per second is served", used_up(amount))
        }
        Limit::Credit => {
            format!("{whose} has used up its prepaid credit. Requests are served again after a top-up")
        }
        Limit::Reserved | Limit::FirstCalls(_) => format!(
            "the running requests of {whose} may cost all that is left of its budget or credit. Retry when one has ended"
        ),
    };
    let code = match (refusal.limit, subject) {
        (Limit::PerSecond(_), _) => ErrorCode::RateLimited,
        (Limit::InFlight(_), Subject::Function(_)) => ErrorCode::FunctionConcurrencyLimited,
        (Limit::InFlight(_) | Limit::Reserved | Limit::FirstCalls(_), _) => ErrorCode::ConcurrencyLimited,
        (Limit::Budget(_) | Limit::Credit, _) => ErrorCode::BudgetExhausted,
        (Limit::Throttled(_), _) => ErrorCode::BudgetThrottled,
    };
    CallLimitError::LimitReached { code, detail, retry_after: refusal.retry_after.to_duration() }
}
