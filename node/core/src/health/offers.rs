//! What a node offers to instances, and the label with which it says that some of that fails.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::functions::Spec;
use crate::nodes::{LABELS_MAX, Profile};

/// Has the [codes](Offer::code) of the failing offers, separated by spaces. Leaders of earlier releases ignore it.
const FAILING_LABEL: &str = "muster.failing";
/// Says why the node has left out an engine that could not isolate its instances.
const REFUSAL_LABEL: &str = "muster.refusal";

/// Something that a node proves by a trial.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Offer {
    Engine,
    Volumes,
    SharedVolumes,
    SleepStorage,
}

impl Offer {
    pub const ALL: [Offer; 4] = [Offer::Engine, Offer::Volumes, Offer::SharedVolumes, Offer::SleepStorage];

    /// The code of the problem while it fails.
    pub fn code(self) -> &'static str {
        match self {
            Offer::Engine => "engine_down",
            Offer::Volumes => "volumes_failing",
            Offer::SharedVolumes => "shared_volumes_failing",
            Offer::SleepStorage => "sleep_storage_failing",
        }
    }

    fn is_needed_by(self, spec: &Spec) -> bool {
        match self {
            Offer::Engine => true,
            Offer::Volumes => spec.has_local_volumes(),
            Offer::SharedVolumes => spec.hosting.volumes.iter().any(|volume| volume.shared),
            // Without it, a sleeper is only frozen.
            Offer::SleepStorage => false,
        }
    }
}

impl Profile {
    /// Replaces the offers that the node reports as failing, if it has room for the label.
    pub fn set_failing(&mut self, offers: &BTreeSet<Offer>) {
        self.labels.remove(FAILING_LABEL);
        if !offers.is_empty() && self.labels.len() < LABELS_MAX {
            let codes: Vec<&str> = offers.iter().map(|offer| offer.code()).collect();
            self.labels.insert(FAILING_LABEL.to_owned(), codes.join(" "));
        }
    }

    /// Records why the node has left out an engine, if it has room for the label.
    pub fn set_refusal(&mut self, why: String) {
        if self.labels.len() < LABELS_MAX {
            self.labels.insert(REFUSAL_LABEL.to_owned(), why);
        }
    }

    pub fn refusal(&self) -> Option<&str> {
        self.labels.get(REFUSAL_LABEL).map(String::as_str)
    }

    /// Whether an instance would probably not start on the node. Such a node is the last resort.
    pub fn would_fail(&self, spec: &Spec) -> bool {
        let Some(codes) = self.labels.get(FAILING_LABEL) else { return false };
        let fails = |offer: Offer| codes.split(' ').any(|code| code == offer.code());
        Offer::ALL.into_iter().any(|offer| fails(offer) && offer.is_needed_by(spec))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::functions::Program;
    use crate::nodes::Resources;
    use crate::volumes::{Failover, VolumeSpec};

    #[test]
    fn a_failing_offer_concerns_only_the_instances_that_need_it() {
        let spec = |shared: Option<bool>| {
            let mut spec = Spec::new(Program::Image("a".into()).into());
            spec.hosting.volumes.extend(shared.map(|shared| VolumeSpec {
                durability: crate::volumes::Durability::Unstated,
                name: "data".parse().unwrap(),
                path: "data".into(),
                size_mb: None,
                failover: Failover::Wait,
                shared,
            }));
            spec
        };
        let mut profile = Profile {
            http: String::new(),
            peer: String::new(),
            capacity: Resources::default(),
            cpu_overcommit: 1,
            engines: BTreeSet::new(),
            labels: Default::default(),
            version: String::new(),
        };
        // The instances have no volume, a local one and a shared one.
        for (failing, want) in [
            (&[Offer::Engine][..], [true, true, true]),
            (&[Offer::Volumes, Offer::SleepStorage], [false, true, false]),
            (&[Offer::SharedVolumes], [false, false, true]),
            (&[], [false, false, false]),
        ] {
            profile.set_failing(&failing.iter().copied().collect());
            assert_eq!(
                [None, Some(false), Some(true)].map(|it| profile.would_fail(&spec(it))),
                want,
                "{failing:?}"
            );
        }
        assert!(profile.labels.is_empty());
    }
}
