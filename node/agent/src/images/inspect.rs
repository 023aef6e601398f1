//! Tells a deployer what an image declares, before a function has it.

use std::time::Duration;

use muster_core::functions::{Program, Source};
use muster_core::ids::{AccountName, FunctionName};
use muster_engine::images::Declared;
use muster_engine::{Engine, EngineError, WantedImage};
use tokio::time::timeout;

use super::{Images, PULLS_MAX, ProvisionError, wanted};

/// Less than the time for which clients wait for a response. The pull continues afterwards.
const WAIT_LIMIT: Duration = Duration::from_secs(5);

/// Why an image cannot be inspected. The text is shown to the deployer.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct NotInspected(String);

impl Images {
    /// Pulls the image with the rights that its deployment as `name` would have. `None` while that is still going on.
    pub async fn inspect(
        &self,
        name: &FunctionName,
        image: &str,
        caller: &AccountName,
    ) -> Result<Option<Declared>, NotInspected> {
        let source: Source = Program::Image(image.to_owned()).into();
        let found = self.consensus.with_state(|state| {
            let function = state.functions.get(name.as_str());
            let current = function.map(|function| function.current());
            let is_admin = state.accounts.is_admin(caller);
            let same = current.filter(|current| current.spec.source == source && !is_admin);
            let account = same.map_or(caller, |current| &current.source_by);
            wanted(state, function.map(|function| &function.owner), &source, account, None)
        });
        let found = found.ok_or_else(|| NotInspected("this is not the name of an image".to_owned()))?;
        let Some((engine, _)) = self.engine.get() else {
            return Err(NotInspected("this node has no engine for images".to_owned()));
        };
        timeout(WAIT_LIMIT, self.read(engine.as_ref(), &found)).await.unwrap_or(Ok(None))
    }

    async fn read(
        &self,
        engine: &dyn Engine,
        wanted: &WantedImage,
    ) -> Result<Option<Declared>, NotInspected> {
        let image = match engine.find_image(wanted).await {
            Ok(Some(image)) => image,
            Ok(None) => return Ok(Some(Declared::default())),
            Err(EngineError::NoSuchImage { .. }) if self.has_other_pulls(wanted) => return Ok(None),
            Err(EngineError::NoSuchImage { .. }) => {
                let pulled = self.obtain(wanted, None).await;
                pulled.map_err(|missing| NotInspected(ProvisionError::from(missing).why))?
            }
            Err(error) => return Err(NotInspected(error.reason())),
        };
        engine.declared(image.id).await.map(Some).map_err(|error| NotInspected(error.reason()))
    }

    /// An inspection uses up none of an account's changes, so this is what limits the pulls that it can start.
    fn has_other_pulls(&self, wanted: &WantedImage) -> bool {
        let pulls = self.pulls.lock();
        pulls.keys().filter(|other| other.account == wanted.account && *other != wanted).count() >= PULLS_MAX
    }
}
