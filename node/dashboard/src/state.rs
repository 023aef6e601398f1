//! What every handler can use.

use std::sync::Arc;

use http::{Extensions, HeaderMap};
use muster_in_process::{Api, Client};

use crate::host::Settings;
use crate::sign_in::LocalSessions;

#[derive(Clone)]
pub(crate) struct Dashboard {
    pub(crate) api: Arc<dyn Api>,
    pub(crate) settings: Settings,
    pub(crate) local_sessions: LocalSessions,
}

impl Dashboard {
    /// A client without a key.
    pub(crate) fn client(&self, extensions: Extensions) -> Client {
        Client { backend: Arc::clone(&self.api), credentials: HeaderMap::new(), extensions }
    }
}
