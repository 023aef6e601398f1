//! An app and its accessories as equals, like the services of a Compose file: they reach each other at every port, start in a stated
//! order, and may share volumes.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{InvalidSpec, Spec, check};
use crate::ids::FunctionName;

/// Stands for the app where the key of an accessory is expected.
pub const THE_APP: &str = ".";
/// In place of a program, it selects the adapter's forwarder, whose argument is `HOST:PORT`.
pub const FORWARDER: &str = "muster_forward";

/// The place of an app or an accessory among the others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stack {
    /// The host names of the app. An accessory has its own.
    pub aliases: Vec<String>,
    /// A new version starts once each of these has been ready, or has completed.
    pub after: BTreeSet<String>,
    /// It cannot reach these.
    pub apart_from: BTreeSet<String>,
    /// The one to which its volumes belong. All that name the same one run on one host.
    pub volumes_of: Option<String>,
    pub restart: Restart,
}

/// Whether an instance that has exited is replaced before the next deployment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Restart {
    #[default]
    Always,
    OnFailure,
    /// Others wait until it has completed.
    No,
}

/// Whether an accessory is an HTTP server with a host name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Publish {
    #[default]
    No,
    Private,
    /// It is public if its app is.
    AsApp,
}

impl Stack {
    pub(super) fn texts(&self) -> impl Iterator<Item = &String> {
        self.aliases.iter().chain(self.keys())
    }

    fn keys(&self) -> impl Iterator<Item = &String> {
        self.after.iter().chain(&self.apart_from).chain(&self.volumes_of)
    }
}

/// The function of a key of `app`.
pub(crate) fn member(app: &FunctionName, key: &str) -> Option<FunctionName> {
    if key == THE_APP { Some(app.clone()) } else { FunctionName::new(&format!("{app}-{key}")).ok() }
}

impl Spec {
    pub fn restart(&self) -> Restart {
        self.app.stack.as_ref().map_or(Restart::Always, |stack| stack.restart)
    }

    /// Whether it need not listen at any port.
    pub fn is_portless(&self) -> bool {
        self.port == 0
    }

    /// The function to which its volumes belong, if it shares them within a stack.
    pub(crate) fn volume_group(&self, own: &FunctionName) -> Option<FunctionName> {
        member(self.followed_app().as_ref().unwrap_or(own), self.app.stack.as_ref()?.volumes_of.as_ref()?)
    }

    pub(super) fn validate_stack(&self) -> Result<(), InvalidSpec> {
        if self.followed_app().is_some() {
            return Ok(());
        }
        check(self.restart() == Restart::Always, "stack.restart", "is only for an accessory")?;
        for key in self.app.accessories.keys().map(String::as_str).chain([THE_APP]) {
            let Some(stack) = self.stack_of(key) else { continue };
            let field = if key == THE_APP { "stack".to_owned() } else { format!("accessories.{key}.stack") };
            for other in stack.keys() {
                let is_known = other == THE_APP || self.app.accessories.contains_key(other);
                check(is_known, &field, &format!("there is no accessory `{other:.100}`"))?;
            }
            check(
                key == THE_APP || stack.aliases.is_empty(),
                &field,
                "an accessory has `aliases` of its own",
            )?;
            check(!self.waits_for_itself(key), &format!("{field}.after"), "forms a cycle")?;
            if let Some(owner) = &stack.volumes_of {
                let is_owner = self.stack_of(owner).is_some_and(|it| it.volumes_of.as_ref() == Some(owner));
                check(
                    is_owner,
                    &format!("{field}.volumes_of"),
                    &format!("`{owner}` must name itself there"),
                )?;
                check(
                    self.app.tenants.is_none(),
                    &format!("{field}.volumes_of"),
                    "is not for an app with tenants",
                )?;
            }
        }
        Ok(())
    }

    fn stack_of(&self, key: &str) -> Option<&Stack> {
        if key == THE_APP { self.app.stack.as_ref() } else { self.app.accessories.get(key)?.stack.as_ref() }
    }

    /// The keys for which a new version waits. An app without a stack waits for all of its accessories.
    pub(crate) fn awaited_keys(&self) -> Vec<&String> {
        match &self.app.stack {
            Some(stack) => stack.after.iter().collect(),
            None => self.app.accessories.keys().collect(),
        }
    }

    fn waits_for_itself(&self, key: &str) -> bool {
        let mut reached = BTreeSet::new();
        let mut next = vec![key];
        while let Some(waiting) = next.pop() {
            let awaited = if waiting == THE_APP {
                self.awaited_keys()
            } else {
                self.stack_of(waiting).into_iter().flat_map(|stack| &stack.after).collect()
            };
            next.extend(awaited.into_iter().map(String::as_str).filter(|other| reached.insert(*other)));
        }
        reached.contains(key)
    }
}
