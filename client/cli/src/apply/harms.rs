//! Refuses a run before its first change, if a later one has a consequence that is not allowed.

use std::collections::BTreeSet;

use muster_client::api::Consequence;

use super::steps::Step;
use super::{Arguments, Present};
use crate::failure::Failure;

/// `allowed` gains what the person at a terminal agrees to.
pub(super) fn check(
    arguments: &Arguments,
    present: &Present,
    steps: &[Step],
    allowed: &mut BTreeSet<Consequence>,
) -> Result<(), Failure> {
    // This is how to list all that could be deleted.
    let only_lists = arguments.dry_run && arguments.force;
    let mut harms = Vec::new();
    for step in steps.iter().filter(|step| step.has_effect() && !(only_lists && step.deletes())) {
        let of_owner = arguments.owners.allowed(present.function(step));
        harms.extend(step.harms.iter().filter(|harm| Some(harm.consequence) != of_owner));
    }
    arguments.consent.require(&harms, allowed)
}
