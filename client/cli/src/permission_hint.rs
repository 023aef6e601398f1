//! How a refused caller can get the permission. Following a hint takes nothing from anyone.

use muster_client::Client;
use muster_client::api::{Caller, ErrorCode, Member, Problem, ProblemSubject, Role};

/// Teams that a hint names.
const TEAMS_MAX: usize = 3;

pub(super) async fn of(client: &Client, problem: &Problem) -> Option<String> {
    if problem.status != 403 {
        return None;
    }
    let caller = client.caller().await.ok();
    let hints =
        [caller.as_ref().and_then(|caller| acting_as(problem, caller)), by_admin(problem, caller.as_ref())];
    hints.into_iter().flatten().reduce(|first, next| format!("{first}\n  or {next}"))
}

/// The options with which a member acts as one of these teams.
pub(super) fn options<'a>(teams: impl Iterator<Item = &'a str>) -> String {
    teams.take(TEAMS_MAX).map(|team| format!("`--as {team}`")).collect::<Vec<_>>().join(" or ")
}

fn acting_as(problem: &Problem, caller: &Caller) -> Option<String> {
    if caller.person.is_some() {
        let lacks_role = problem.detail.contains(&format!("of `{}`, and this needs a", caller.account));
        return lacks_role.then(|| format!("a manager of `{}` can change your role", caller.account));
    }
    let team_could =
        problem.code == ErrorCode::NoGrant || problem.subject.role.as_deref() == Some("developer");
    let teams = caller.teams.iter().map(|Member { team, .. }| team.as_str());
    (team_could && !caller.teams.is_empty()).then(|| format!("to act as your team, add {}", options(teams)))
}

fn by_admin(problem: &Problem, caller: Option<&Caller>) -> Option<String> {
    let ProblemSubject { account: Some(account), function, action, role, .. } = &problem.subject else {
        return None;
    };
    let function = function.as_deref().unwrap_or("NAME");
    let present = caller.filter(|caller| caller.account == *account).map(|caller| caller.role);
    let command = match (problem.code, action.as_deref(), role.as_deref()) {
        (ErrorCode::NoGrant, Some("invoke"), _) => format!("grant {account} {function}"),
        (ErrorCode::NoGrant, Some(action), _) => format!("grant {account} {function} --action {action}"),
        (ErrorCode::RoleRequired, ..) if present == Some(Role::Auditor) => {
            return Some("an auditor cannot be allowed this: use the key of another account".to_owned());
        }
        // A role replaces the present one. Only invokers and users lose nothing by it.
        (ErrorCode::RoleRequired, _, Some(role @ ("user" | "developer" | "operator")))
            if matches!(present, Some(Role::Invoker | Role::User))
                || problem.detail.contains("has the role `user`") =>
        {
            format!("accounts role {account} {role}")
        }
        // The refusal itself says who may do it.
        (ErrorCode::RoleRequired, ..) if problem.detail.starts_with("only admins") => return None,
        (ErrorCode::RoleRequired, _, Some(role)) if role != "admin" => {
            return Some(format!("use the key of an account with the role `{role}`"));
        }
        _ => return None,
    };
    Some(format!("an administrator can allow it with `muster {command}`"))
}
