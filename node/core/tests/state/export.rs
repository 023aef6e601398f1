//! Usage that is exported adds up to the ledger, whatever else happens.

use std::collections::BTreeMap;

use muster_core::calls::WebhookSecret;
use muster_core::ids::{Incarnation, NodeId};
use muster_core::ledger::export::{Command as Export, Receiver};
use muster_core::ledger::{Command as Ledger, Sums};
use muster_core::units::{Millis, Timestamp};
use muster_core::{ClusterState, Command, Entry, ProposalId};
use proptest::prelude::*;

use super::generator::{self, Step, drafts};

fn apply(state: &mut ClusterState, sequence: u64, later: u64, command: Export) {
    let proposal = ProposalId { node: NodeId(1), incarnation: Incarnation(1), sequence };
    let at = Timestamp(state.clock.0 + later);
    state.apply(&Entry { at, proposal, commands: [Command::Ledger(Ledger::Export(command))].into() });
}

fn recorded(state: &ClusterState) -> Sums {
    let mut all = Sums::default();
    state.ledger.usage().values().for_each(|usage| all.usage.add(usage));
    state.ledger.instance_time().values().for_each(|time| all.time.add(time));
    let rollups = state.ledger.rollups();
    rollups.days().values().chain(rollups.months().values()).for_each(|sums| all.add(sums));
    all
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(50))]

    #[test]
    fn events_add_up_to_the_ledger(drafts in drafts(), confirmed in proptest::collection::vec(0..4_u64, 5)) {
        let mut state = ClusterState::default();
        let receiver = Receiver { url: "http://x".into(), interval: Millis(10), secret: WebhookSecret([1; 32]), headers: None };
        apply(&mut state, 1, 0, Export::SetReceiver { receiver: Some(receiver) });
        let mut sent = BTreeMap::new();
        let mut sequence = 1;
        let mut steps = drafts.iter().zip(confirmed.iter().cycle());
        loop {
            let step = steps.next();
            if step.is_none() && state.ledger.export().unsent() == 0 {
                break;
            }
            if let Some(((moves, steps), _)) = step {
                // After a recovery, usage that was not sent is dropped.
                let steps = steps.iter().filter(|step| !matches!(step, Step::Recover(_))).cloned().collect();
                state.apply(&generator::entry(&state, &(*moves, steps), sequence + 1));
            }
            apply(&mut state, sequence + 2, 10, Export::MakeEvents);
            for (number, key, sums) in state.ledger.export().events() {
                let first = sent.entry(number).or_insert_with(|| (key.clone(), sums.clone()));
                prop_assert_eq!(&*first, &(key.clone(), sums.clone()), "event {} has changed", number);
            }
            let before = state.ledger.export().next() + step.map_or(u64::MAX / 2, |(_, confirmed)| *confirmed);
            apply(&mut state, sequence + 3, 0, Export::Confirm { before });
            sequence += 3;
        }
        let mut all = Sums::default();
        sent.values().for_each(|(_, sums)| all.add(sums));
        prop_assert_eq!(all, recorded(&state));
    }
}
