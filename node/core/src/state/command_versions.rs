//! The cluster version that each command needs. Add new commands here, with the version that their release
//! introduces. A command is written to the log only when the cluster has that version, because then all members can
//! read it.

use super::Command;
use crate::instances::{DrainReason, LaunchCause, Trigger};
use crate::version::{self, Version};
use crate::{
    accounts, calls, certificates, functions, idle_histogram, instances, layout, ledger, members, nodes,
    packages, plans, rotation, secrets, services,
};

impl Command {
    /// The oldest cluster version whose log may contain this command: that of its variant, and of each field that it sets.
    pub fn required_version(&self) -> Version {
        self.variant_version().max(layout::needed_for(self))
    }

    fn variant_version(&self) -> Version {
        match self {
            Command::Bootstrap { .. } | Command::SetAuthority { .. } | Command::Recover { .. } => Version(1),
            Command::Calls(calls::Command::Accept(calls::NewCall {
                kind: calls::CallKind::Qualified(_),
                ..
            })) => Version(7),
            Command::Calls(calls::Command::Accept(call) | calls::Command::AcceptAfter { call, .. })
                if matches!(call.kind, calls::CallKind::Message(_)) =>
            {
                crate::connectors::MESSAGES_SINCE
            }
            Command::Functions(command) if command.has_worker() => functions::WORKERS_SINCE,
            Command::Functions(
                functions::Command::Put { .. }
                | functions::Command::Delete { .. }
                | functions::Command::SetOwner { .. }
                | functions::Command::Pin { .. }
                | functions::Command::RollBack { .. }
                | functions::Command::SetAlias { .. }
                | functions::Command::DeleteAlias { .. }
                | functions::Command::TakeBack { .. }
                | functions::Command::Start { .. },
            ) => Version(1),
            Command::Accounts(
                accounts::Command::Create { .. }
                | accounts::Command::Delete { .. }
                | accounts::Command::CreateKey { .. }
                | accounts::Command::RevokeKey { .. }
                | accounts::Command::Grant { .. }
                | accounts::Command::Revoke { .. }
                | accounts::Command::SetRole { .. }
                | accounts::Command::SetLimits { .. }
                | accounts::Command::RotateKey { .. }
                | accounts::Command::SignIn { .. }
                | accounts::Command::MarkKeysUsed { .. },
            ) => Version(1),
            Command::Nodes(
                nodes::Command::Register { .. }
                | nodes::Command::SetCondition { .. }
                | nodes::Command::Claim { .. }
                | nodes::Command::EndPreviousRun { .. },
            ) => Version(1),
            Command::Instances(
                instances::Command::Exec(_)
                | instances::Command::PassRelease { .. }
                | instances::Command::Place {
                    cause: LaunchCause { trigger: Trigger::Release | Trigger::Exec, .. },
                    ..
                },
            ) => instances::ONE_OFFS_SINCE,
            Command::Instances(instances::Command::MarkCrashed { .. }) => crate::load::SIGNALS_SINCE,
            Command::Nodes(nodes::Command::Stop { .. }) => crate::handover::HANDOVER_SINCE,
            Command::Instances(instances::Command::Drain {
                reason: DrainReason::Sick | DrainReason::Spread,
                ..
            }) => crate::load::SIGNALS_SINCE,
            Command::Instances(instances::Command::Place {
                cause: LaunchCause { trigger: Trigger::Move { .. }, .. },
                ..
            }) => crate::load::SIGNALS_SINCE,
            Command::Instances(instances::Command::Drain { reason: DrainReason::Unsupervised, .. }) => {
                Version(3)
            }
            Command::Instances(
                instances::Command::Place { .. }
                | instances::Command::MarkStarting { .. }
                | instances::Command::MarkReady { .. }
                | instances::Command::Drain { .. }
                | instances::Command::MarkStopped { .. }
                | instances::Command::Observe { .. }
                | instances::Command::MarkFailed { .. }
                | instances::Command::Record { .. },
            ) => Version(1),
            Command::Ledger(
                ledger::Command::RecordUsage { .. }
                | ledger::Command::SetRetention { .. }
                | ledger::Command::RollUp { .. }
                | ledger::Command::ChargeInstances { .. }
                | ledger::Command::CloseMonths { .. }
                | ledger::Command::Export(_)
                | ledger::Command::Correct { .. },
            ) => Version(1),
            Command::Members(
                members::Command::CreateToken { .. }
                | members::Command::Enroll { .. }
                | members::Command::Remove { .. }
                | members::Command::Leave { .. }
                | members::Command::Expel { .. },
            ) => Version(1),
            Command::IdleHistogram(idle_histogram::Command::Observe { .. }) => Version(1),
            Command::Packages(packages::Command::Store { .. } | packages::Command::Forget { .. }) => {
                Version(1)
            }
            Command::Secrets(
                secrets::Command::Begin { .. }
                | secrets::Command::Set { .. }
                | secrets::Command::Delete { .. },
            ) => Version(1),
            Command::Calls(
                calls::Command::Accept(_)
                | calls::Command::Assign { .. }
                | calls::Command::End { .. }
                | calls::Command::Cancel { .. }
                | calls::Command::Redrive { .. }
                | calls::Command::Forget
                | calls::Command::SetWebhookSecret { .. }
                | calls::Command::Schedule(_)
                | calls::Command::Send { .. },
            ) => Version(1),
            Command::Plans(
                plans::Command::Put { .. } | plans::Command::Delete { .. } | plans::Command::Assign { .. },
            ) => Version(1),
            Command::Certificates(
                certificates::Command::SetAccount { .. }
                | certificates::Command::SetChallenge { .. }
                | certificates::Command::Store { .. }
                | certificates::Command::Fail { .. }
                | certificates::Command::Forget { .. },
            ) => Version(1),
            Command::Certificates(certificates::Command::SetRenewal { .. }) => Version(7),
            Command::Functions(
                functions::Command::Edit { .. } | functions::Command::DeleteVersion { .. },
            ) => Version(7),
            Command::SetPaused { .. } => Version(2),
            Command::Calls(calls::Command::Stopped { .. }) => Version(3),
            Command::Services(services::Command::Put { .. } | services::Command::Delete { .. })
            | Command::Functions(functions::Command::PassProbe { .. }) => Version(4),
            Command::Functions(functions::Command::RecordReuse { .. }) => Version(5),
            Command::Instances(
                instances::Command::Sleep { .. }
                | instances::Command::Wake { .. }
                | instances::Command::MarkAsleep { .. }
                | instances::Command::MarkAwake { .. },
            ) => Version(6),
            Command::Calls(calls::Command::AcceptAfter { .. }) => Version(7),
            Command::Calls(calls::Command::Claim { .. } | calls::Command::Release { .. }) => {
                calls::CLAIMS_SINCE
            }
            Command::Members(members::Command::Rebuild { .. }) => crate::rebuild::REBUILDS_SINCE,
            Command::Rotation(
                rotation::Command::RotatePeerSecret { .. }
                | rotation::Command::RotateSecretsKey
                | rotation::Command::ReplacePeerSecret { .. }
                | rotation::Command::OfferKey { .. }
                | rotation::Command::Confirm { .. }
                | rotation::Command::Advance { .. }
                | rotation::Command::BeginValue { .. }
                | rotation::Command::Reencrypt { .. },
            ) => rotation::ROTATION_SINCE,
            Command::Nodes(nodes::Command::SetImpairment { .. }) => crate::health::IMPAIRMENTS_SINCE,
            Command::References(
                crate::references::Command::Retarget { .. } | crate::references::Command::Readdress { .. },
            ) => crate::references::REFERENCES_SINCE,
            Command::Plans(plans::Command::Move { .. } | plans::Command::Cancel { .. })
            | Command::Ledger(ledger::Command::CorrectMonth { .. }) => plans::RESCHEDULING_SINCE,
            Command::Tickets(_) | Command::Functions(functions::Command::TakeRoutes { .. }) => {
                crate::tickets::TICKETS_SINCE
            }
            Command::By { command, .. } => match **command {
                Command::Ledger(ledger::Command::CloseMonths { .. }) => ledger::CLOSING_ON_REQUEST_SINCE,
                _ => command.variant_version(),
            },
            // Members that support version `to` may still run the previous one when this command is written.
            Command::Version(version::Command::Raise { to }) => to.previous(),
        }
    }
}
