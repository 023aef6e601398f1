//! New versions without a new spec.

use super::{Function, Functions, ReuseEvidence, Version};
use crate::accounts::Limits;
use crate::ids::{ChangeId, FunctionName};
use crate::units::Timestamp;

impl Functions {
    /// Repeats the current version of a function as a new one, so that its instances are replaced. `limits`: those of
    /// the function's owner.
    ///
    /// # Panics
    /// If there is no such function.
    pub(crate) fn renew(&mut self, name: &FunctionName, change: ChangeId, limits: &Limits, now: Timestamp) {
        let mut function =
            Function::clone(self.by_name.get(name).expect("the caller has found the function"));
        let current = function.current().clone();
        let number = function.next_number();
        function.add_version(Version {
            number,
            change,
            created_at: now,
            has_worked: false,
            passed_probe: false,
            reuse: ReuseEvidence::default(),
            ..current
        });
        self.fit_and_replace(name, function, limits).expect("the spec has not grown");
    }
}
