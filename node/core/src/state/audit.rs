//! What the audit log says about each command.
//!
//! The details name what was changed, and never contain a secret: no key or hash, no value of a function's environment,
//! and no arguments of its command.

use std::fmt::{self, Write};

use super::{ClusterState, Command, CommandResult, Reply};
use crate::accounts::{self, Action, Limits};
use crate::audit::{ChainName, Change};
use crate::calls::ScheduleCommand;
use crate::functions::{self, Alias, Edit, Program, PutOutcome, Spec, SpecEdit};
use crate::ids::FunctionName;
use crate::ledger::export;
use crate::nodes::Condition;
use crate::units::Timestamp;
use crate::{calls, instances, ledger, members, nodes, packages, plans, secrets, services, version};

impl ClusterState {
    /// Executes a command and records it, if the audit log has such changes and it was accepted.
    pub(super) fn execute_recorded(&mut self, command: &Command) -> CommandResult {
        let (by, from, change) = match command {
            Command::By { caller, command, from, .. } => (Some(caller), *from, &**command),
            own => (None, None, own),
        };
        let Some(change) = self.describe(change, by.is_some()) else { return self.execute(command) };
        let is_user = by.is_some_and(|by| {
            let account = self.accounts.get(by.account.as_str());
            account.is_none_or(|account| !account.role.administers())
        });
        let chain = if is_user { ChainName::Users } else { ChainName::Administration };
        let reply = self.execute(command)?;
        if let Some(change) = complete(change, &reply) {
            self.audit.record(chain, self.clock, by, from, change);
        }
        Ok(reply)
    }

    /// What a command will change, if it is accepted. `None`: the audit log does not have such changes.
    ///
    /// There is no arm for all other commands, so that a new one is not forgotten.
    fn describe(&self, command: &Command, is_requested: bool) -> Option<Change> {
        let change = match command {
            Command::Functions(command) => return function(command),
            Command::Accounts(command) => return self.account(command),
            Command::Rotation(command) => return self.describe_rotation(command),
            Command::Members(command) => return member(command),
            Command::Instances(instances::Command::Exec(exec)) => {
                let instances::Exec { function, program, version, instance, .. } = exec;
                let details = format!("`{program}` in instance {instance} of version {version}");
                Change::new("function.exec", function, details)
            }
            Command::References(crate::references::Command::Retarget { function, target, owner }) => {
                Change::new("function.retarget", function, format_args!("`{target}` of `{owner}`"))
            }
            Command::References(crate::references::Command::Readdress { call, owner }) => {
                Change::new("invocation.readdress", call, format_args!("to `{owner}`"))
            }
            Command::Secrets(secrets::Command::Set { owner, name, .. }) => {
                Change::new("secret.set", name, format_args!("of `{owner}`"))
            }
            Command::Secrets(secrets::Command::Delete { owner, name, .. }) => {
                Change::new("secret.delete", name, format_args!("of `{owner}`"))
            }
            Command::Services(services::Command::Put { name, service }) => {
                let accounts: String = service.accounts.iter().map(|account| format!(", `{account}`")).collect();
                Change::new("service.put", name, format_args!("{} for admins{accounts}", service.address))
            }
            Command::Services(services::Command::Delete { name }) => Change::new("service.delete", name, ""),
            Command::Plans(plans::Command::Put { name, currency, prices, from }) => {
                Change::new("plan.put", name, format_args!("{prices} ({currency}){}", since(*from)))
            }
            Command::Plans(plans::Command::Move { of, from, to }) => {
                let to = to.unwrap_or(self.clock);
                Change::new("plan.move", of.name(), format_args!("{of}{}, to {to}", since(*from)))
            }
            Command::Plans(plans::Command::Cancel { of, from }) => {
                Change::new("plan.cancel", of.name(), format_args!("{of}{}", since(*from)))
            }
            Command::Plans(plans::Command::Delete { name }) => Change::new("plan.delete", name, ""),
            Command::Plans(plans::Command::Assign { account, plan, from }) => {
                Change::new("plan.assign", account, format_args!("`{plan}`{}", since(*from)))
            }
            Command::Calls(calls::Command::Schedule(ScheduleCommand::Pause { key })) => {
                Change::new("schedule.pause", &key.function, format_args!("`{}`", key.name))
            }
            Command::Calls(calls::Command::Schedule(ScheduleCommand::Resume { key, .. })) => {
                Change::new("schedule.resume", &key.function, format_args!("`{}`", key.name))
            }
            Command::Calls(calls::Command::SetWebhookSecret { account, replace: true, .. }) => {
                Change::new("account.webhook_secret", account, "")
            }
            Command::Ledger(ledger::Command::Export(export::Command::SetReceiver { receiver })) => {
                match receiver {
                    Some(receiver) => Change::new("usage.webhook", host(&receiver.url), ""),
                    None => Change::new("usage.webhook_delete", "usage", ""),
                }
            }
            Command::Ledger(ledger::Command::CorrectMonth { account, scope, month, amount, reason, .. }) => {
                let when = if *month == self.clock.month() { "" } else { " for last month" };
                let whose = match scope {
                    super::AccountScope::Deleted => " (deleted account)".to_owned(),
                    super::AccountScope::Holder(holder) => format!(" (holder {holder})"),
                    super::AccountScope::Present | super::AccountScope::All => String::new(),
                };
                Change::new("statement.correct", account, format_args!("{amount}{when}{whose}: {reason}"))
            }
            Command::Ledger(ledger::Command::Correct { account, amount, reason, .. }) => {
                Change::new("statement.correct", account, format_args!("{amount}: {reason}"))
            }
            Command::Ledger(ledger::Command::CloseMonths { open })
                if is_requested && *open > self.ledger.billable.open() =>
            {
                let last = open.0 - 1;
                Change::new("statement.close", format_args!("{}-{:02}", 1970 + last / 12, last % 12 + 1), "")
            }
            Command::Packages(packages::Command::Store { package, sizes, .. }) => {
                Change::new("package.store", package, format_args!("{} bytes", sizes.bytes))
            }
            Command::Nodes(nodes::Command::SetCondition { node, condition, .. }) if is_requested => {
                let action = match condition {
                    Condition::Ready => "node.undrain",
                    Condition::Draining | Condition::Down => "node.drain",
                };
                Change::new(action, node, "")
            }
            Command::Bootstrap { cluster, key, .. } if self.cluster.is_none() => {
                Change::new("cluster.create", cluster, format_args!("with the key {key} of `root`"))
            }
            Command::Recover { cluster, founder } => {
                Change::new("cluster.recover", cluster, format_args!("by node {founder}"))
            }
            Command::Version(version::Command::Raise { to }) => Change::new("cluster.version", to, ""),
            Command::SetAuthority { seed } if !self.knows_authority(*seed) => {
                Change::new("cluster.authority", "certificates", "")
            }
            Command::SetPaused { paused } if self.paused != *paused => {
                Change::new(if *paused { "cluster.pause" } else { "cluster.resume" }, self.cluster?, "")
            }
            // Repeated, or part of the cluster's own work.
            Command::Bootstrap { .. }
            | Command::SetAuthority { .. }
            | Command::SetPaused { .. }
            | Command::Nodes(
                nodes::Command::Register { .. }
                | nodes::Command::SetCondition { .. }
                | nodes::Command::SetImpairment { .. }
| nodes::Command::Claim { .. }
| nodes::Command::Stop { .. }
                | nodes::Command::EndPreviousRun { .. },
            )
            | Command::Packages(packages::Command::Forget { .. })
            | Command::Instances(_)
            | Command::Calls(_)
            | Command::Secrets(secrets::Command::Begin { .. })
            | Command::Ledger(_)
            | Command::IdleHistogram(_)
            | Command::Tickets(_)
            | Command::Certificates(_)
            // A request within a request is refused.
            | Command::By { .. } => return None,
        };
        Some(change)
    }

    fn account(&self, command: &accounts::Command) -> Option<Change> {
        use accounts::Command as C;
        Some(match command {
            C::Create { name, role } => Change::new("account.create", name, role),
            C::Delete { name } => Change::new("account.delete", name, ""),
            C::SetRole { name, role } => {
                let before = self.accounts.get(name.as_str())?.role;
                if before == *role {
                    return None;
                }
                Change::new("account.role", name, format_args!("{role}, before: {before}"))
            }
            C::SetLimits { name, limits } => Change::new("account.limits", name, limits_text(limits)),
            C::CreateKey { account, id, expires_at, name, hash: _, encrypted } => {
                let signs = if encrypted.is_some() { ", for signatures" } else { "" };
                let lasts = if expires_at.is_some() { "expires" } else { "does not expire" };
                let name = name.as_ref().map(|name| format!(", named `{name}`")).unwrap_or_default();
                Change::new("key.create", account, format_args!("key {id}, {lasts}{name}{signs}"))
            }
            C::RotateKey { account, old, id, .. } => {
                Change::new("key.rotate", account, format_args!("key {old} by key {id}"))
            }
            C::SignIn { name, role, subject } => {
                if self.accounts.is_signed_in(name, subject.as_deref()) {
                    return None;
                }
                let role = role.map(|role| format!("as {role} ")).unwrap_or_default();
                let subject = subject.as_deref().unwrap_or("a rule for services");
                Change::new("account.sign_in", name, format_args!("{role}by {subject}"))
            }
            C::MarkKeysUsed { .. } => return None,
            C::RevokeKey { account, id } => Change::new("key.revoke", account, format_args!("key {id}")),
            C::Grant { account, pattern, actions } => {
                let actions: Vec<&str> = actions.iter().map(|action| action_name(*action)).collect();
                Change::new("grant.put", account, format_args!("{} on `{pattern}`", actions.join(" and ")))
            }
            C::Revoke { account, pattern } => {
                Change::new("grant.delete", account, format_args!("on `{pattern}`"))
            }
        })
    }
}

fn function(command: &functions::Command) -> Option<Change> {
    use functions::Command as C;
    Some(match command {
        C::Put { name, spec, .. } => Change::new("function.put", name, spec_text(spec)),
        C::Delete { name, force } => {
            Change::new("function.delete", name, if *force { "with its live instances" } else { "" })
        }
        C::SetOwner { name, owner } => Change::new("function.owner", name, format_args!("`{owner}`")),
        C::RollBack { name, to, .. } => {
            let to = to.map_or("the last one that worked".to_owned(), |to| format!("version {to}"));
            Change::new("function.rollback", name, format_args!("to {to}"))
        }
        C::SetAlias { name, alias, setting } => {
            Change::new("alias.put", format_args!("{name}:{alias}"), weights_text(setting))
        }
        C::DeleteAlias { name, alias } => Change::new("alias.delete", format_args!("{name}:{alias}"), ""),
        C::TakeBack { name, alias, calls, .. } => Change::new(
            "alias.take_back",
            format_args!("{name}:{alias}"),
            format_args!("version {}", calls.version),
        ),
        C::TakeRoutes { name, routes, .. } => Change::new(
            "function.routes",
            name,
            Vec::from_iter(routes.iter().map(ToString::to_string)).join(", "),
        ),
        C::Edit { name, edit, .. } => edit_change(name, edit),
        C::DeleteVersion { name, version, .. } => {
            Change::new("version.delete", format_args!("{name}:{version}"), "")
        }
        C::Pin { .. } | C::PassProbe { .. } | C::RecordReuse { .. } | C::Start { .. } => return None,
    })
}

/// An edit that deploys, or that sets one alias, has the action of the command that does only that.
fn edit_change(name: &FunctionName, edit: &Edit) -> Change {
    let spec =
        edit.spec.iter().map(|(SpecEdit::Deploy { spec, .. } | SpecEdit::Amend { spec })| spec_text(spec));
    let settings = edit.settings.iter().map(|(of, settings)| {
        format!("settings of `{of}`{}", if settings.public == Some(true) { ", public" } else { "" })
    });
    let detail = |first: Vec<String>| first.into_iter().chain(settings).collect::<Vec<_>>().join("; ");
    match (&edit.spec, edit.aliases.first_key_value()) {
        (None, Some((alias, setting))) if edit.aliases.len() == 1 => {
            Change::new("alias.put", format_args!("{name}:{alias}"), detail(vec![weights_text(setting)]))
        }
        (changed, _) => {
            let deploys = matches!(changed, Some(SpecEdit::Deploy { .. }));
            let aliases =
                edit.aliases.iter().map(|(alias, setting)| format!("`{alias}` {}", weights_text(setting)));
            let action = if deploys { "function.put" } else { "function.edit" };
            Change::new(action, name, detail(spec.chain(aliases).collect()))
        }
    }
}

fn weights_text(alias: &Alias) -> String {
    let weights = alias.weights.iter().map(|(version, weight)| format!("{version}={weight}"));
    weights.collect::<Vec<_>>().join(" ")
}

fn member(command: &members::Command) -> Option<Change> {
    use members::Command as C;
    Some(match command {
        C::CreateToken { token, .. } => Change::new("node.token", token, ""),
        C::Enroll { token, addresses, .. } => {
            Change::new("node.join", &addresses.peer, format_args!("with the token {token}"))
        }
        C::Remove { node, force } => {
            Change::new("node.remove", node, if *force { "without draining it" } else { "" })
        }
        C::Rebuild { old, addresses, .. } => {
            Change::new("node.rebuild", old, format_args!("at {}", addresses.peer))
        }
        C::Expel { node } => Change::new("node.removed", node, ""),
        C::Leave { .. } => return None,
    })
}

/// Adds what is known only after the command was executed. `None`: the command changed nothing.
fn complete(change: Change, reply: &Reply) -> Option<Change> {
    let Change { action, object, detail } = &change;
    match reply {
        Reply::Put { outcome: PutOutcome::Unchanged, .. } => None,
        Reply::Put { version, .. } => {
            Some(Change::new(action, object, format_args!("version {version}, {detail}")))
        }
        Reply::Reserved { node, .. } => Some(Change::new(action, object, format_args!("for node {node}"))),
        Reply::Enrolled { node } => Some(Change::new(action, object, format_args!("node {node}, {detail}"))),
        _ => Some(change),
    }
}

/// What a function runs, and whether anyone may call it. The environment and the arguments may contain secrets.
fn spec_text(spec: &Spec) -> String {
    let mut text = match &spec.source.program {
        Program::Image(image) => format!("image {image}"),
        Program::Command(command) => format!("command {}", command.first().map_or("", String::as_str)),
    };
    if let Some(package) = spec.source.package {
        write!(text, ", package {package}").expect("writing to a String cannot fail");
    }
    if spec.public {
        text.push_str(", public");
    }
    if spec.serve_without_quorum {
        text.push_str(", serves without a quorum");
    }
    text
}

/// The host of a URL. The rest may contain a password or a token.
fn host(url: &str) -> &str {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    authority.rsplit('@').next().unwrap_or_default()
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

/// From when on a change holds, if not from now on.
fn since(from: Option<Timestamp>) -> String {
    from.map(|from| format!(", from {from}")).unwrap_or_default()
}
