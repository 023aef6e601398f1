//! Puts a read into the audit log before its data or secret leaves the node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use muster_core::Command;
use muster_core::audit::Disclosure;
use muster_core::calls::Call;
use muster_problem::ApiError;
use tokio::time::timeout;

use super::app::App;
use super::extract::{Caller, Consistency};

/// How long a read with `consistency=local` waits for its record. It must work without a quorum, and clients give up after 10 s.
const LOCAL_WAIT: Duration = Duration::from_secs(2);

impl Caller {
    /// Returns once the record is committed, or with [`Consistency::Local`] once that has failed. Call it after all checks of the
    /// caller's rights.
    pub(crate) async fn disclose(
        &self,
        app: &App,
        disclosure: Disclosure,
        consistency: Consistency,
    ) -> Result<(), ApiError> {
        let command = Command::Disclose(disclosure.clone()).by_actor(&self.actor(), self.address);
        let proposal = app.consensus.propose(command);
        let result = match consistency {
            Consistency::Linearizable => Some(proposal.await?),
            Consistency::Local => timeout(LOCAL_WAIT, proposal).await.ok().and_then(Result::ok),
        };
        if let Some(result) = result {
            result?;
            return Ok(());
        }
        let by = self.actor().caller();
        tracing::info!(
            account = %by.account,
            key = %by.key,
            address = ?self.address,
            ?disclosure,
            "a read may be missing in the audit log, because the cluster cannot commit"
        );
        Ok(())
    }

    /// For the bodies of async invocations. An account that fetches those of its own leaves no record, as for any other response.
    /// A client may fetch thousands, so one record stands for those of a function within some minutes.
    pub(crate) async fn disclose_bodies(
        &self,
        app: &App,
        calls: &[Arc<Call>],
        consistency: Consistency,
    ) -> Result<(), ApiError> {
        let mut disclosures = BTreeSet::new();
        for call in calls {
            let sender = (call.account == self.account).then(|| self.account.clone());
            if sender.is_none() || self.person.is_some() {
                disclosures.insert(Disclosure::Invocations { function: call.function.clone(), sender });
            }
        }
        for disclosure in disclosures {
            let now = app.consensus.now();
            if !app.consensus.with_state(|state| state.was_disclosed_lately(&self.actor(), &disclosure, now))
            {
                self.disclose(app, disclosure, consistency).await?;
            }
        }
        Ok(())
    }
}
