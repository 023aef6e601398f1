//! The facts of the commands for functions, and for their references, packages, secrets, volumes and tenants.

use std::fmt::Write;

use super::Permission::{Admins, Manages, Nobody};
use super::Subjects::{Function, Nothing, Routes};
use super::{FIRST, Facts, audited, manager, unaudited, when};
use crate::accounts::Action;
use crate::audit::Change;
use crate::functions::{self, Alias, Edit, Program, Protocol, Spec, SpecEdit, WORKERS_SINCE};
use crate::ids::{AccountName, FunctionName, VolumeId};
use crate::references::{self, REFERENCES_SINCE};
use crate::services::TCP_SINCE;
use crate::teams::TEAMS_SINCE;
use crate::tenants::{self, TENANTS_SINCE};
use crate::tickets::TICKETS_SINCE;
use crate::trash::{self, Item};
use crate::version::{SAFE_DEFAULTS_SINCE, Version};
use crate::volumes::{self, Origin, SUCCESSION_SINCE, VOLUMES_SINCE};
use crate::{packages, secrets};

pub(super) fn function(command: &functions::Command) -> Facts<'_> {
    use functions::Command as C;
    let with_spec = |since| {
        let protocols = [(Protocol::None, WORKERS_SINCE), (Protocol::Tcp, TCP_SINCE)];
        let found = protocols.into_iter().find(|(protocol, _)| command.has_protocol(*protocol));
        found.map_or(since, |(_, needed)| needed)
    };
    match command {
        C::Put { name, spec, owner, .. } => {
            let permission = when(|state, caller| caller.account == *owner && state.may_put(owner, name));
            audited(with_spec(FIRST), permission, Function(name), move |_| {
                Change::new("function.put", name, spec_text(spec))
            })
        }
        C::Delete { name, force } => {
            let permission = when(move |state, caller| {
                state.allows(&caller.account, Action::Manage, name)
                    || !state.cancellable_creators(&caller.account, name).is_empty()
            });
            audited(FIRST, permission, Function(name), move |_| {
                Change::new("function.delete", name, if *force { "with its live instances" } else { "" })
            })
        }
        C::SetOwner { name, owner } => audited(FIRST, Admins, Function(name), move |_| {
            Change::new("function.owner", name, format_args!("`{owner}`"))
        }),
        C::Transfer(functions::Transfer { name, owner, uses_existing, .. }) => {
            audited(TEAMS_SINCE, Admins, Function(name), move |_| {
                let secrets = if *uses_existing { ", with its existing secrets" } else { "" };
                Change::new("function.owner", name, format_args!("`{owner}`{secrets}"))
            })
        }
        C::Restore(restore) => {
            let functions::Restore { name, owner, origin, .. } = &**restore;
            audited(functions::RESTORES_SINCE, Admins, Function(name), move |_| {
                Change::new("function.restore", name, format_args!("for `{owner}`, from {origin}"))
            })
        }
        C::RestoreTenants(restore) => {
            let functions::RestoreTenants { name, tenants, origin, .. } = &**restore;
            audited(functions::RESTORES_SINCE, Admins, Function(name), move |_| {
                let which = match &tenants[..] {
                    [only] => format!("the tenant `{}`", only.id),
                    tenants => format!("{} tenants", tenants.len()),
                };
                Change::new("tenant.restore", name, format_args!("{which}, from {origin}"))
            })
        }
        C::Seeded(seeded) => {
            let functions::Seeded { name, spec, owner, seeds, .. } = &**seeded;
            let permission = when(move |state, caller| {
                let mut sources = seeds.iter().filter_map(|seed| state.volumes.get(seed.from));
                caller.account == *owner
                    && state.may_put(owner, name)
                    && sources.all(|source| state.may_manage_volume(owner, source))
            });
            audited(functions::SEEDS_SINCE, permission, Function(name), move |_| {
                Change::new("function.put", name, format_args!("{}, with cloned data", spec_text(spec)))
            })
        }
        C::Pin { .. } => unaudited(FIRST, Admins, Nothing),
        C::RollBack { name, to, by, .. } => audited(FIRST, manager(by, name), Function(name), move |_| {
            let to = to.map_or("the last one that worked".to_owned(), |to| format!("version {to}"));
            Change::new("function.rollback", name, format_args!("to {to}"))
        }),
        C::SetAlias { name, alias, setting } => audited(FIRST, Manages(name), Nothing, move |_| {
            Change::new("alias.put", format_args!("{name}:{alias}"), weights_text(setting))
        }),
        C::DeleteAlias { name, alias } => audited(FIRST, Manages(name), Nothing, move |_| {
            Change::new("alias.delete", format_args!("{name}:{alias}"), "")
        }),
        C::TakeBack { name, alias, calls, .. } => audited(FIRST, Admins, Nothing, move |_| {
            Change::new("alias.take_back", format!("{name}:{alias}"), format!("version {}", calls.version))
        }),
        C::Start { name } => unaudited(FIRST, Manages(name), Nothing),
        C::PassProbe { .. } => unaudited(Version(4), Admins, Nothing),
        C::RecordReuse { .. } => unaudited(Version(5), Admins, Nothing),
        C::Edit { name, edit, by, .. } => {
            audited(with_spec(Version(7)), manager(by, name), Function(name), |_| edit_change(name, edit))
        }
        C::DeleteVersion { name, version, .. } => audited(Version(7), Manages(name), Nothing, move |_| {
            Change::new("version.delete", format_args!("{name}:{version}"), "")
        }),
        C::TakeRoutes { name, routes, by } => {
            audited(TICKETS_SINCE, manager(by, name), Routes(name, routes), move |_| {
                let routes: Vec<_> = routes.iter().map(ToString::to_string).collect();
                Change::new("function.routes", name, routes.join(", "))
            })
        }
    }
}

/// Only the sender and admins choose. An account that manages the sender's function cannot add a target either.
pub(super) fn reference(command: &references::Command) -> Facts<'_> {
    match command {
        references::Command::Retarget { function, target, owner } => {
            let sender = when(|state, caller| {
                let owns = state.owner_of(function).is_none_or(|owner| owner.account == caller.account);
                state.accounts.is_admin(&caller.account) || owns && state.may_put(&caller.account, function)
            });
            audited(REFERENCES_SINCE, sender, Nothing, move |_| {
                Change::new("function.retarget", function, format_args!("`{target}` of `{owner}`"))
            })
        }
        references::Command::Readdress { call, owner } => {
            let sender = when(|state, caller| {
                state.accounts.is_admin(&caller.account)
                    || state.calls.get(*call).is_none_or(|call| state.is_sender(&caller.account, &call))
            });
            audited(REFERENCES_SINCE, sender, Nothing, move |_| {
                Change::new("invocation.readdress", call, format_args!("to `{owner}`"))
            })
        }
    }
}

pub(super) fn package(command: &packages::Command) -> Facts<'_> {
    match command {
        packages::Command::Store { package, sizes, owner, share, .. } => {
            let permission = when(|state, caller| caller.account == *owner && state.may_deploy(owner));
            audited(FIRST, permission, Nothing, move |_| {
                Change::new("package.store", package, format_args!("{} bytes", share.unwrap_or(*sizes).bytes))
            })
        }
        packages::Command::Forget { .. } => unaudited(FIRST, Admins, Nothing),
        packages::Command::Recount { .. } => unaudited(packages::PIECES_SINCE, Admins, Nothing),
        packages::Command::SetLinkage { .. } => {
            unaudited(crate::interpreters::INTERPRETERS_SINCE, Admins, Nothing)
        }
    }
}

pub(super) fn secret(command: &secrets::Command) -> Facts<'_> {
    let owner = command.owner();
    // Only functions use secrets.
    let permission = when(|state, caller| caller.account == *owner && state.may_manage_any(owner));
    match command {
        secrets::Command::Begin { .. } => unaudited(FIRST, permission, Nothing),
        secrets::Command::Set { name, .. } => audited(FIRST, permission, Nothing, move |_| {
            Change::new("secret.set", name, format_args!("of `{owner}`"))
        }),
        secrets::Command::Append { .. } => unaudited(secrets::IMPORTS_SINCE, permission, Nothing),
        secrets::Command::Import { lengths, .. } => {
            audited(secrets::IMPORTS_SINCE, permission, Nothing, move |_| {
                let names: Vec<_> = lengths.iter().map(|(name, _)| name.as_str()).collect();
                Change::new(
                    "secret.import",
                    owner,
                    format_args!("{} secrets: {}", names.len(), names.join(", ")),
                )
            })
        }
        secrets::Command::Delete { name, .. } => audited(FIRST, permission, Nothing, move |_| {
            Change::new("secret.delete", name, format_args!("of `{owner}`"))
        }),
    }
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
    } else if !spec.traffic.public_paths.is_empty() {
        text.push_str(", with public paths");
    }
    if spec.serve_without_quorum {
        text.push_str(", serves without a quorum");
    }
    text
}

pub(super) fn volume(command: &volumes::Command) -> Facts<'_> {
    use volumes::Command as C;
    let managers = |id: VolumeId| {
        when(move |state, caller| {
            state.volumes.get(id).is_none_or(|volume| state.may_manage_volume(&caller.account, volume))
        })
    };
    let audited = |permission, action: &'static str, id: VolumeId, detail: String| {
        audited(VOLUMES_SINCE, permission, Nothing, move |state| {
            let volume = state.volumes.get(id)?;
            Some(Change::new(action, id, format_args!("`{}` of `{}`{detail}", volume.name, volume.app)))
        })
    };
    match *command {
        C::Seed { .. } | C::Open { .. } | C::Save { .. } | C::Report { .. } => {
            unaudited(VOLUMES_SINCE, Nobody, Nothing)
        }
        C::SetAside { volume, .. } => audited(Nobody, "volume.set_aside", volume, String::new()),
        C::FailOver { volume, .. } => audited(Nobody, "volume.failover", volume, String::new()),
        C::Request { volume, .. } => unaudited(VOLUMES_SINCE, managers(volume), Nothing),
        C::Restore { volume, from, accepts_loss, .. } => {
            let from = match from {
                Origin::Latest => "its latest snapshot".to_owned(),
                Origin::Snapshot(number) => format!("snapshot {number}"),
                Origin::Import(_) => "an archive".to_owned(),
            };
            let loss = if accepts_loss { ", accepting a loss" } else { "" };
            audited(managers(volume), "volume.restore", volume, format!(", from {from}{loss}"))
        }
        C::Delete { volume } => audited(managers(volume), "volume.delete", volume, String::new()),
        C::Outside { .. } | C::RestoreOutside { .. } | C::OpenLog { .. } | C::Log { .. } => {
            unaudited(SAFE_DEFAULTS_SINCE, Nobody, Nothing)
        }
        C::Vacate { .. } | C::Replicate { .. } => unaudited(TENANTS_SINCE, Nobody, Nothing),
        C::Advance { .. } | C::NoCopy { .. } | C::Return { .. } | C::Pace { .. } => {
            unaudited(SUCCESSION_SINCE, Nobody, Nothing)
        }
    }
}

/// Those who read the audit log may not manage the function, but a deletion must be traceable, so entries name the tenant.
pub(super) fn tenant(command: &tenants::Command) -> Facts<'_> {
    use tenants::Command as C;
    let (permission, action, function, tenant) = match command {
        C::Create { function, tenant } => (Manages(function), "tenant.create", function, tenant),
        C::Delete { function, tenant } => (Manages(function), "tenant.delete", function, tenant),
        C::Expire { function, tenant } => (Nobody, "tenant.expire", function, tenant),
        C::NoteUse { .. } | C::BeginExpiry { .. } => return unaudited(TENANTS_SINCE, Nobody, Nothing),
    };
    let is_creation = matches!(command, C::Create { .. });
    audited(TENANTS_SINCE, permission, Nothing, move |state| {
        let is_repeated = is_creation && state.tenants.get(function, tenant).is_some();
        (!is_repeated).then(|| Change::new(action, function, format_args!("`{tenant}`")))
    })
}

pub(super) fn trash(command: &trash::Command) -> Facts<'_> {
    use trash::Command as C;
    fn managers(owner: &AccountName) -> super::Permission<'_> {
        when(|state, caller| state.is_trusted_by(caller, owner))
    }
    match command {
        C::Undelete { app, entry } => {
            let permission =
                when(|state, caller| state.trash.get(*entry).is_none_or(|it| state.may_undelete(caller, it)));
            audited(SAFE_DEFAULTS_SINCE, permission, Function(app), move |state| {
                Some(match &state.trash.get(*entry)?.item {
                    Item::App(_) => Change::new("function.undelete", app, ""),
                    Item::Tenant(tenant) => {
                        Change::new("tenant.undelete", app, format_args!("`{}`", tenant.id))
                    }
                    Item::Volume { id, .. } => Change::new("volume.undelete", id, format_args!("of `{app}`")),
                })
            })
        }
        C::PurgeApp { owner, name, .. } => {
            audited(SAFE_DEFAULTS_SINCE, managers(owner), Function(name), move |_| {
                Change::new("function.purge", name, format_args!("of `{owner}`, with its volumes"))
            })
        }
        C::PurgeTenant { owner, function, tenant } => {
            audited(SAFE_DEFAULTS_SINCE, managers(owner), Nothing, move |_| {
                Change::new("tenant.purge", function, format_args!("`{tenant}`"))
            })
        }
        C::PurgeVolume { volume } => {
            let permission = when(|state, caller| {
                state.volumes.get(*volume).is_none_or(|it| state.is_trusted_by(caller, &it.owner))
            });
            audited(SAFE_DEFAULTS_SINCE, permission, Nothing, move |state| {
                let known = state.volumes.get(*volume)?;
                Some(Change::new("volume.purge", volume, format_args!("`{}` of `{}`", known.name, known.app)))
            })
        }
        C::Expire => unaudited(SAFE_DEFAULTS_SINCE, Nobody, Nothing),
    }
}
