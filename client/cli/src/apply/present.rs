//! What the cluster has, as far as the caller may see it.

use muster_client::api::{Account, Function, NamedPlan};
use serde_json::{Value, json};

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
        let lists =
            tokio::try_join!(client.functions(), client.plans(), client.accounts(), Scheduled::read(&client));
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

    /// For clusters without tickets: fails if someone has changed what the steps are about since `earlier`.
    pub(super) fn must_be_as(&self, earlier: &Present, steps: &[Step]) -> Result<(), Failure> {
        let changed = steps.iter().find(|step| step.kept.is_none() && self.view(step) != earlier.view(step));
        match changed {
            Some(step) if steps.iter().any(Step::has_effect) => Err(Failure::failed(format!(
                "nothing was changed: this deployment was overtaken: {step} was changed after it began"
            ))),
            _ => Ok(()),
        }
    }

    /// What a file decides of a step's resource. `None` if that does not exist.
    pub(super) fn view(&self, step: &Step) -> Option<Value> {
        match step.kind {
            Kind::Plan => self.plans.iter().find(|plan| plan.name == step.name).map(|plan| json!(plan)),
            Kind::Account => {
                let account = self.accounts.iter().find(|account| account.name == step.name)?;
                Some(json!([account.role, account.plan, account.grants]))
            }
            Kind::Function | Kind::Connector => {
                self.function(step).map(|found| json!([found.owner, found.spec]))
            }
        }
    }
}
