//! What the cluster has, as far as the caller may see it.

use muster_client::Error;
use muster_client::api::{Account, Function, NamedPlan};

use super::steps::{Kind, Step};
use crate::context::Context;
use crate::failure::{ErrorContext, Failure};
use crate::plans::files::Scheduled;

pub(super) struct Present {
    pub(super) caller: String,
    /// Sorted by name.
    pub(super) functions: Vec<Function>,
    pub(super) plans: Vec<NamedPlan>,
    pub(super) accounts: Vec<Account>,
    pub(super) scheduled: Scheduled,
}

impl Present {
    pub(super) async fn read(context: &Context, caller: String) -> Result<Present, Failure> {
        // A stale list could prune what was just created.
        let client = context.client.clone().with_consistency(muster_client::Consistency::Linearizable);
        let lists = tokio::try_join!(
            client.functions(),
            if_permitted(client.plans()),
            if_permitted(client.accounts()),
            if_permitted(Scheduled::read(&client))
        );
        let (mut functions, plans, accounts, scheduled) =
            lists.doing("list the functions, plans and accounts")?;
        functions.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(Present { caller, functions, plans, accounts, scheduled })
    }

    /// The function that a step changes or deletes.
    pub(super) fn function(&self, step: &Step) -> Option<&Function> {
        let at = self.functions.binary_search_by(|function| function.name.cmp(&step.name)).ok()?;
        (step.kind.namespace() == Kind::Function).then(|| &self.functions[at])
    }

    /// Whether a step's resource exists.
    pub(super) fn has(&self, step: &Step) -> bool {
        match step.kind {
            Kind::Plan => self.plans.iter().any(|plan| plan.name == step.name),
            Kind::Account => self.accounts.iter().any(|account| account.name == step.name),
            Kind::Function | Kind::Connector => self.function(step).is_some(),
        }
    }
}

/// A limited key sees no plans and accounts. If the directory has some, the node refuses their changes.
async fn if_permitted<T: Default>(list: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    match list.await {
        Err(error) if error.status() == Some(403) => Ok(T::default()),
        listed => listed,
    }
}
