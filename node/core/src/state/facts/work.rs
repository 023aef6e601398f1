//! The facts of the commands for instances, async invocations and schedules.

use super::Permission::{Admins, Manages, Nobody};
use super::Subjects::Nothing;
use super::{FIRST, Facts, audited, manager, unaudited, when};
use crate::audit::Change;
use crate::calls::{self, CallKind, ScheduleCommand};
use crate::instances::{self, Exec, ONE_OFFS_SINCE, REFUSALS_SINCE};
use crate::load::SIGNALS_SINCE;
use crate::version::{SAFE_DEFAULTS_SINCE, Version};

pub(super) fn instance(command: &instances::Command, is_requested: bool) -> Facts<'_> {
    use instances::{Command as C, DecidedAction as A, DrainReason as R, Trigger as T};
    let of_nodes = |since| unaudited(since, Admins, Nothing);
    match command {
        C::Place { cause, .. } => of_nodes(match cause.trigger {
            T::Minimum | T::Queued | T::Utilization | T::Rollout | T::Prewarm | T::Deployment => FIRST,
            T::Move { .. } => SIGNALS_SINCE,
            T::Release | T::Exec => ONE_OFFS_SINCE,
        }),
        C::Drain { reason, .. } => of_nodes(match reason {
            R::LowUtilization | R::Idle | R::OldVersion | R::FunctionDeleted | R::NodeDraining => FIRST,
            R::AboveMaximum | R::NotExpected | R::Preempted | R::Overrun => FIRST,
            R::Unsupervised => Version(3),
            R::Sick | R::Spread => SIGNALS_SINCE,
            R::Volume => crate::volumes::VOLUMES_SINCE,
            R::Handover | R::Stopped | R::CancelledJob | R::Unhealthy => SAFE_DEFAULTS_SINCE,
            R::TenantDeleted | R::GaveWay => crate::tenants::TENANTS_SINCE,
        }),
        C::MarkStarting { .. } | C::MarkReady { .. } | C::MarkFailed { .. } => of_nodes(FIRST),
        C::Record { decision } => of_nodes(match decision.action {
            A::Launch { .. } | A::Drain { .. } | A::Hold | A::TakeBack | A::Sleep { .. } | A::Wake { .. } => {
                FIRST
            }
            A::Refuse { .. } => REFUSALS_SINCE,
        }),
        C::MarkStopped { .. } | C::Observe { .. } => of_nodes(FIRST),
        C::Sleep { .. } | C::Wake { .. } | C::MarkAsleep { .. } | C::MarkAwake { .. } => of_nodes(Version(6)),
        C::MarkCrashed { .. } => of_nodes(SIGNALS_SINCE),
        C::Complete { .. } => of_nodes(SAFE_DEFAULTS_SINCE),
        C::PassRelease { .. } => of_nodes(ONE_OFFS_SINCE),
        C::Return { .. } => of_nodes(crate::nodes::RETURNS_SINCE),
        C::Stop { instance } => {
            let permission = when(|state, caller| {
                state.instances.get(*instance).is_none_or(|it| state.may_stop(&caller.account, it))
            });
            audited(SAFE_DEFAULTS_SINCE, permission, Nothing, move |state| {
                let function = &state.instances.get(*instance)?.function;
                Some(Change::new("function.stop_instance", function, format_args!("instance {instance}")))
            })
        }
        // The run of a schedule. One each minute would push all other entries out of the audit log.
        C::Exec(_) if !is_requested => of_nodes(ONE_OFFS_SINCE),
        C::Exec(Exec { function, program, version, instance, by, .. }) => {
            audited(ONE_OFFS_SINCE, manager(by, function), Nothing, move |_| {
                let detail = format!("`{program}` in instance {instance} of version {version}");
                Change::new("function.exec", function, detail)
            })
        }
    }
}

pub(super) fn call(command: &calls::Command) -> Facts<'_> {
    use ScheduleCommand as S;
    use calls::Command as C;
    let of_nodes = |since| unaudited(since, Nobody, Nothing);
    match command {
        C::Accept(call) => of_nodes(kind_since(&call.kind)),
        C::AcceptAfter { call, .. } => of_nodes(kind_since(&call.kind).max(Version(7))),
        C::Assign { .. } | C::End { .. } | C::Forget | C::Send { .. } => of_nodes(FIRST),
        C::Stopped { .. } => of_nodes(Version(3)),
        C::Claim { .. } | C::Release { .. } => of_nodes(calls::CLAIMS_SINCE),
        C::Cancel { call } | C::Redrive { call } => {
            let permission = when(|state, caller| {
                state.calls.get(*call).is_none_or(|call| state.may_see_call(&caller.account, &call))
            });
            unaudited(FIRST, permission, Nothing)
        }
        C::SetWebhookSecret { account, replace, .. } => {
            let permission = when(|state, by| by.account == *account || state.accounts.is_admin(&by.account));
            audited(FIRST, permission, Nothing, move |_| {
                replace.then(|| Change::new("account.webhook_secret", account, ""))
            })
        }
        C::Schedule(S::Plan { .. } | S::Fire { .. } | S::Remove { .. }) => of_nodes(FIRST),
        C::Schedule(S::Pause { key }) => audited(FIRST, Manages(&key.function), Nothing, |_| {
            Change::new("schedule.pause", &key.function, format_args!("`{}`", key.name))
        }),
        C::Schedule(S::Resume { key }) => audited(FIRST, Manages(&key.function), Nothing, |_| {
            Change::new("schedule.resume", &key.function, format_args!("`{}`", key.name))
        }),
    }
}

fn kind_since(kind: &CallKind) -> Version {
    use CallKind as K;
    match kind {
        K::Request | K::Awaited | K::Callback | K::Destination | K::Schedule { .. } | K::Event => FIRST,
        K::Qualified(_) => Version(7),
        K::Message(_) => crate::connectors::MESSAGES_SINCE,
    }
}
