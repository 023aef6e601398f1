//! Names are shared by all accounts, so a file may name a stranger's function by accident, which the cluster refuses.

use muster_client::Client;
use muster_client::api::{Change, Consequence, DryRun, Function};

use super::completion;
use super::consent::Consent;
use super::failure::Failure;

/// The `--owner` option of commands that deploy.
#[derive(clap::Args)]
pub(super) struct Owners {
    /// Replace a function even if it belongs to this account, which stays its owner. Can be repeated
    #[arg(long = "owner", value_name = "ACCOUNT", add = completion::accounts())]
    accepted: Vec<String>,
}

impl Owners {
    /// What the option allows for the function that is deployed now.
    pub(super) fn allowed(&self, function: Option<&Function>) -> Option<Consequence> {
        self.accepted.contains(&function?.owner).then_some(Consequence::Replace)
    }

    /// Lets the cluster refuse before anything is built or stored. Returns what the deployment may then allow.
    pub(super) async fn check(
        &self,
        client: &Client,
        consent: &Consent,
        function: Option<&Function>,
    ) -> Result<Option<Consequence>, Failure> {
        let Some(Function { name, spec, .. }) = function else { return Ok(None) };
        if self.allowed(function).is_some() || consent.allowed().contains(&Consequence::Replace) {
            return Ok(Some(Consequence::Replace));
        }
        // The new spec is not known yet, and any other one gets the same verdict.
        let mut spec = Box::new(spec.clone());
        spec.idempotent = !spec.idempotent;
        let run = DryRun { changes: vec![Change::PutFunction { name: name.clone(), spec }] };
        // If the caller may not deploy, the deployment itself says why.
        let effects = client.dry_run(&run).await.map(|result| result.effects).unwrap_or_default();
        let mut harms = effects.iter().flat_map(|effect| &effect.harms);
        let Some(harm) = harms.find(|harm| harm.consequence == Consequence::Replace) else { return Ok(None) };
        consent.require(&[harm]).map(|()| Some(Consequence::Replace))
    }
}
