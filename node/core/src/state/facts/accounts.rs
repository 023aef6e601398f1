//! The facts of the commands for accounts, their keys, grants, members and notifications.

use std::fmt;

use super::Subjects::{Account, Nothing};
use super::{FIRST, Facts, Permission, audited, unaudited, when};
use crate::accounts::{Action, Command as C, LINKS_SINCE, Limits, NO_KEY, Right, Role, RoleSource};
use crate::audit::Change;
use crate::notifications;
use crate::state::audit::by_provider;
use crate::teams::{self, TEAMS_SINCE};
use crate::units::Millis;
use crate::version::SAFE_DEFAULTS_SINCE;

const MANAGERS: Permission<'_> = Permission::Has(Right::ManageAccounts);
/// The longest lifetime of a key that an account gets by signing in. The clock of the issuing node may differ.
const SIGNED_IN_MAX: Millis = Millis::from_secs(24 * 3600);

pub(super) fn account(command: &C) -> Facts<'_> {
    match command {
        C::Create { name, role } => {
            audited(FIRST, MANAGERS, Account(name), move |_| Change::new("account.create", name, role))
        }
        C::Delete { name } => {
            audited(FIRST, MANAGERS, Account(name), move |_| Change::new("account.delete", name, ""))
        }
        C::CreateKey { account, id, expires_at, name, hash: _, encrypted, person, scope } => {
            // A person who has signed in through an identity provider gets a key for some hours.
            let permission = when(|state, caller| {
                let signs_in = caller.account == *account && caller.key == NO_KEY && caller.person.is_none();
                signs_in && expires_at.is_some_and(|end| end <= state.clock + SIGNED_IN_MAX)
                    || state.accounts.has(&caller.account, Right::ManageAccounts)
            });
            audited(FIRST, permission, Nothing, move |_| {
                let signs = if encrypted.is_some() { ", for signatures" } else { "" };
                let lasts = if expires_at.is_some() { "expires" } else { "does not expire" };
                let name = name.as_ref().map(|name| format!(", named `{name}`")).unwrap_or_default();
                let person = person.as_ref().map(|person| format!(", for {person}")).unwrap_or_default();
                let scope = scope.as_ref().map(|scope| format!(", only for {scope}")).unwrap_or_default();
                Change::new(
                    "key.create",
                    account,
                    format_args!("key {id}, {lasts}{name}{signs}{person}{scope}"),
                )
            })
        }
        C::RevokeKey { account, id } => {
            let permission = when(|state, caller| {
                caller.account == *account || state.accounts.has(&caller.account, Right::ManageAccounts)
            });
            audited(FIRST, permission, Nothing, move |_| {
                Change::new("key.revoke", account, format_args!("key {id}"))
            })
        }
        C::Grant { account, pattern, actions } => audited(FIRST, MANAGERS, Account(account), move |_| {
            let actions: Vec<&str> = actions.iter().map(|action| action_name(*action)).collect();
            Change::new("grant.put", account, format_args!("{} on `{pattern}`", actions.join(" and ")))
        }),
        C::Revoke { account, pattern } => audited(FIRST, MANAGERS, Account(account), move |_| {
            Change::new("grant.delete", account, format_args!("on `{pattern}`"))
        }),
        C::SetRole { name, role } => audited(FIRST, MANAGERS, Account(name), move |state| {
            let account = state.accounts.get(name.as_str())?;
            let old = account.role;
            let pins = state.version >= SAFE_DEFAULTS_SINCE
                && account.subject.is_some()
                && account.standing.role_source != RoleSource::Admin;
            (old != *role || pins)
                .then(|| Change::new("account.role", name, format_args!("{role}, before: {old}")))
        }),
        C::SetLimits { name, limits } => {
            let permission = when(|state, caller| state.may_set_limits(&caller.account, name, limits));
            audited(FIRST, permission, Account(name), move |_| {
                Change::new("account.limits", name, limits_text(limits))
            })
        }
        C::RotateKey { account, old, id, .. } => audited(FIRST, MANAGERS, Nothing, move |_| {
            Change::new("key.rotate", account, format_args!("key {old} by key {id}"))
        }),
        C::SignIn { name, role, subject } => audited(FIRST, MANAGERS, Nothing, move |state| {
            (!state.accounts.is_signed_in(name, subject.as_deref())).then(|| {
                let role = role.map(|role| format!("as {role} ")).unwrap_or_default();
                let subject = subject.as_deref().unwrap_or("a rule for services");
                Change::new("account.sign_in", name, format_args!("{role}by {subject}"))
            })
        }),
        C::MarkKeysUsed { .. } => unaudited(FIRST, MANAGERS, Nothing),
        C::Link { name, link } => audited(LINKS_SINCE, MANAGERS, Nothing, move |state| {
            let before = state.accounts.get(name.as_str()).and_then(|account| account.link());
            let before = before.map(|before| format!(", before: {before}")).unwrap_or_default();
            Change::new("account.link", name, format_args!("to {link}{before}"))
        }),
        C::Unlink { name } => audited(LINKS_SINCE, MANAGERS, Nothing, move |state| {
            let before = state.accounts.get(name.as_str())?.link()?;
            Some(Change::new("account.unlink", name, format_args!("from {before}")))
        }),
        C::ClaimLink { name, email, subject } => {
            audited(LINKS_SINCE, Permission::Nobody, Nothing, move |_| {
                Change::new("account.claim", name, format_args!("by the subject `{subject}`, with {email}"))
            })
        }
        C::Judge { name, verdict } => {
            audited(SAFE_DEFAULTS_SINCE, Permission::Nobody, Nothing, move |state| {
                let before = state.accounts.get(name.as_str())?;
                let (_, standing) = state.accounts.after(name, *verdict)?;
                let role = state.role_changed_by(name, *verdict);
                let role = role.map(|role| format!("{role} by a sign-in, before: {}", before.role));
                Some(match (before.standing.is_suspended, standing.is_suspended) {
                    (false, true) => Change::new("account.suspend", name, "a sign-in was refused"),
                    (true, false) => Change::new("account.resume", name, role.unwrap_or_default()),
                    _ => Change::new("account.role", name, role?),
                })
            })
        }
        C::UnpinRole { name } => audited(SAFE_DEFAULTS_SINCE, MANAGERS, Account(name), move |_| {
            Change::new("account.unpin", name, "")
        }),
    }
}

pub(super) fn team(command: &teams::Command) -> Facts<'_> {
    use teams::Command as T;
    match command {
        T::Put { team, member, role } => {
            let permission = when(|state, caller| state.may_put_member(caller, team, member));
            audited(TEAMS_SINCE, permission, Nothing, move |_| {
                Change::new("member.put", team, format_args!("`{member}`, {role}"))
            })
        }
        T::Remove { team, member } => {
            let permission = when(move |state, caller| {
                [team, member].contains(&&caller.account) || state.accounts.is_admin(&caller.account)
            });
            audited(TEAMS_SINCE, permission, Nothing, move |_| {
                Change::new("member.remove", team, format_args!("`{member}`"))
            })
        }
        T::Follow { member, teams } => audited(TEAMS_SINCE, Permission::Nobody, Nothing, move |state| {
            let changes = state.changes_by_provider(member, teams);
            (!changes.is_empty()).then(|| by_provider(member, &changes))
        }),
        T::NoteActing { account, .. } => audited(TEAMS_SINCE, Permission::Nobody, Nothing, move |state| {
            // With the time, because the log drops a record that equals the one before it.
            Change::new("account.act_as", account, format_args!("reads or invokes, at {}", state.clock))
        }),
    }
}

pub(super) fn notification(command: &notifications::Command) -> Facts<'_> {
    use notifications::Command as N;
    let own = when(|state, caller| {
        let is_auditor =
            state.accounts.get(caller.account.as_str()).is_some_and(|it| it.role == Role::Auditor);
        caller.account == *command.account() && !is_auditor
    });
    match command {
        // The rest of the URL is its credential.
        N::SetUrl { account, url: Some(url) } => audited(TEAMS_SINCE, own, Nothing, move |_| {
            let authority = url.split(['/', '?', '#']).nth(2).unwrap_or_default();
            Change::new("notifications.set", account, authority.rsplit('@').next().unwrap_or_default())
        }),
        N::SetUrl { account, url: None } => {
            audited(TEAMS_SINCE, own, Nothing, move |_| Change::new("notifications.delete", account, ""))
        }
        N::Test { .. } => unaudited(TEAMS_SINCE, own, Nothing),
        N::Observe { present, .. } if present.keys().any(|topic| topic.kind.needs_problems()) => {
            unaudited(notifications::PROBLEMS_SINCE, Permission::Nobody, Nothing)
        }
        N::Confirm { counts, .. } if counts.keys().any(|topic| topic.kind.needs_problems()) => {
            unaudited(notifications::PROBLEMS_SINCE, Permission::Nobody, Nothing)
        }
        N::Observe { .. } | N::Confirm { .. } | N::Fail { .. } => {
            unaudited(TEAMS_SINCE, Permission::Nobody, Nothing)
        }
    }
}

fn action_name(action: Action) -> &'static str {
    match action {
        Action::Invoke => "invoke",
        Action::Manage => "manage",
    }
}

/// The limits that are set, such as `functions 3, instances 10`.
fn limits_text(limits: &Limits) -> impl fmt::Display {
    let Limits {
        functions,
        spec_bytes,
        instances,
        memory_mb,
        cpu_millis,
        package_bytes,
        changes_per_minute,
        requests_per_second,
        in_flight,
        budget,
        secrets,
    } = limits;
    let all = [
        ("functions", functions),
        ("spec_bytes", spec_bytes),
        ("instances", instances),
        ("memory_mb", memory_mb),
        ("cpu_millis", cpu_millis),
        ("package_bytes", package_bytes),
        ("changes_per_minute", changes_per_minute),
        ("requests_per_second", requests_per_second),
        ("in_flight", in_flight),
        ("secrets", secrets),
    ];
    fmt::from_fn(move |f| {
        let mut separator = "";
        for (name, limit) in all {
            if let Some(limit) = limit {
                write!(f, "{separator}{name} {limit}")?;
                separator = ", ";
            }
        }
        match budget {
            Some(budget) => write!(f, "{separator}budget {}", budget.amount),
            None if separator.is_empty() => f.write_str("defaults"),
            None => Ok(()),
        }
    })
}
