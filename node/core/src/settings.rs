//! Settings of `node.toml` that belong to the cluster. A node whose file lacks one takes it from here (ADR 198).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::ids::NodeId;
use crate::secrets::Encrypted;

/// What the file of a node says. `None` if it is silent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    Callbacks { node: NodeId, stated: Option<Receivers> },
    Backups { node: NodeId, stated: Option<Backups> },
}

/// Where callbacks and notifications may go.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receivers {
    pub allow_private: bool,
    pub trust_proxy: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backups {
    pub dir: String,
    pub keep: u32,
    /// For a bucket, the `AWS_` variables as a JSON object.
    pub variables: Option<Encrypted>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settings {
    pub callbacks: Setting<Receivers>,
    pub backups: Setting<Backups>,
}

/// The value that was stated last. It outlasts the nodes that stated it, but not its removal from their files.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Setting<T> {
    pub value: Option<T>,
    stated_by: BTreeSet<NodeId>,
}

impl<T> Default for Setting<T> {
    fn default() -> Self {
        Setting { value: None, stated_by: BTreeSet::new() }
    }
}

impl<T: Clone> Setting<T> {
    pub fn is_stated_by(&self, node: NodeId) -> bool {
        self.stated_by.contains(&node)
    }

    fn state(&mut self, node: NodeId, stated: Option<&T>, is_member: impl Fn(NodeId) -> bool) {
        self.stated_by.retain(|known| is_member(*known));
        if let Some(value) = stated {
            self.value = Some(value.clone());
            self.stated_by.insert(node);
        } else if self.stated_by.remove(&node) && self.stated_by.is_empty() {
            self.value = None;
        }
    }
}

impl Settings {
    pub(crate) fn apply(&mut self, command: &Command, is_member: impl Fn(NodeId) -> bool) {
        match command {
            Command::Callbacks { node, stated } => self.callbacks.state(*node, stated.as_ref(), is_member),
            Command::Backups { node, stated } => self.backups.state(*node, stated.as_ref(), is_member),
        }
    }

    /// After a restore, a node may have the id of a lost one, but not its file.
    pub(crate) fn forget_nodes(&mut self) {
        self.callbacks.stated_by.clear();
        self.backups.stated_by.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_ends_when_the_last_member_that_stated_it_drops_it() {
        let mut setting = Setting::default();
        // The node, what it states, the first id that is still a member, and the cluster's value.
        for (node, stated, first_member, want) in [
            (1, Some('a'), 1, Some('a')),
            (3, None, 1, Some('a')),
            (2, Some('b'), 1, Some('b')),
            (2, None, 1, Some('b')),
            (3, None, 2, Some('b')),
            (3, Some('c'), 2, Some('c')),
            (3, None, 2, None),
        ] {
            setting.state(NodeId(node), stated.as_ref(), |id| id.0 >= first_member);
            assert_eq!(setting.value, want, "node {node} states {stated:?}");
        }
    }
}
