//! The cluster refuses a change that does harm by omission. The user allows that with `--allow`, or on a terminal when asked.

use std::collections::BTreeSet;

use muster_client::api::{Consequence, ErrorCode, Harm};
use muster_client::{Client, Error};

use super::confirm::Confirmation;
use super::failure::Failure;
use super::output::note;

/// The options of the commands that can be refused so.
#[derive(clap::Args, Clone, Default)]
pub(super) struct Consent {
    /// Let the change have these consequences, separated by commas. --yes allows none
    #[arg(long, value_name = "CONSEQUENCE", value_delimiter = ',')]
    allow: Vec<Name>,
    #[command(flatten)]
    pub(super) confirmation: Confirmation,
}

#[derive(Clone, Copy, clap::ValueEnum)]
enum Name {
    /// A restriction is dropped
    Open,
    /// Data is dropped or left behind
    Erase,
    /// It is another owner's
    Replace,
    /// A price, budget or balance is lost
    Money,
}

impl Consent {
    pub(super) fn allowed(&self) -> BTreeSet<Consequence> {
        let consequence = |name: &Name| match name {
            Name::Open => Consequence::Open,
            Name::Erase => Consequence::Erase,
            Name::Replace => Consequence::Replace,
            Name::Money => Consequence::Money,
        };
        self.allow.iter().map(consequence).collect()
    }

    /// Sends a request with what is allowed. If it needs more, and the user agrees to that, it is sent again.
    pub(super) async fn send<T>(
        &self,
        client: &Client,
        request: impl AsyncFn(&Client) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let client = client.clone().allowing(self.allowed());
        match request(&client).await {
            Err(Error::Problem { problem, .. })
                if problem.code == ErrorCode::ConsequenceNotAllowed
                    && self
                        .asks(&problem.detail, &problem.subject.consequences)
                        .is_ok_and(|agrees| agrees) =>
            {
                request(&client.allowing(problem.subject.consequences)).await
            }
            result => result,
        }
    }

    /// Fails unless what a plan has found is `allowed`, or the person at a terminal agrees to it. `allowed` then gains that.
    pub(super) fn require(
        &self,
        harms: &[&Harm],
        allowed: &mut BTreeSet<Consequence>,
    ) -> Result<(), Failure> {
        let needed: BTreeSet<_> = harms.iter().map(|harm| harm.consequence).collect();
        let refusal = refusal_of(harms);
        if !needed.is_subset(allowed) && !self.asks(&refusal, &needed)? {
            return Err(Failure::failed(refusal));
        }
        allowed.extend(needed);
        Ok(())
    }

    /// Whether a person at a terminal agrees to what the `refusal` describes.
    fn asks<'a>(
        &self,
        refusal: &str,
        needed: impl IntoIterator<Item = &'a Consequence>,
    ) -> Result<bool, Failure> {
        if !self.confirmation.can_ask() {
            return Ok(false);
        }
        note(refusal);
        super::confirm::agrees(&format!("allow `{}`", Consequence::list(needed)))
    }
}

pub(super) fn refusal_of(harms: &[&Harm]) -> String {
    let needed: BTreeSet<_> = harms.iter().map(|harm| harm.consequence).collect();
    let mut lines = vec!["nothing was changed, because:".to_owned()];
    lines.extend(harms.iter().map(|harm| format!("- {}", harm.detail)));
    lines.push(format!("if you want that, add `--allow {}`", Consequence::list(&needed)));
    lines.join("\n  ")
}
