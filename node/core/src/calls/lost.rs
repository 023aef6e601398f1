//! Calls whose request or answer was in a file that a backup lacks.

use std::sync::Arc;

use super::{Call, CallId, Calls, Content, Outcome, Phase};
use crate::ids::PackageDigest;
use crate::units::Timestamp;

const REQUEST_LOST: &str = "its request was missing from the backup from which the cluster was restored";
const ANSWER_LOST: &str = "its result was missing from the backup from which the cluster was restored";

impl Content {
    /// Whether this is a part of one of these files.
    pub fn is_in(&self, files: impl Fn(PackageDigest) -> bool) -> bool {
        matches!(self, Content::File { digest, .. } if files(*digest))
    }
}

impl Calls {
    /// The calls with a request or an answer in one of these files, the newest first.
    pub fn using_files(
        &self,
        files: impl Fn(PackageDigest) -> bool,
    ) -> impl Iterator<Item = (CallId, Arc<Call>)> {
        self.newest(None).filter(move |(_, call)| call.contents().any(|content| content.is_in(&files)))
    }

    /// Removes all references to files that are lost. A lost request is left empty, which no encoded message is, and its call
    /// becomes dead unless it has ended.
    ///
    /// This is no command: only a restore uses it, on a state that no cluster has yet.
    pub fn lose_files(&mut self, is_lost: impl Fn(PackageDigest) -> bool, now: Timestamp) {
        let affected: Vec<CallId> = self.using_files(&is_lost).map(|(id, _)| id).collect();
        for id in affected {
            // Read again, because the end of a call changes the next one with its ordering key.
            let Some(mut call) = self.get(id).map(Arc::unwrap_or_clone) else { continue };
            if let Some(last) = &mut call.last
                && last.answer.take_if(|answer| answer.is_in(&is_lost)).is_some()
            {
                last.problem = Some(ANSWER_LOST.to_owned());
            }
            if call.request.is_in(&is_lost) {
                call.request = Content::Inline(Arc::default());
                if !call.phase.is_ended() {
                    let outcome = Outcome {
                        at: now,
                        status: None,
                        problem: Some(REQUEST_LOST.to_owned()),
                        answer: None,
                    };
                    call = Call { phase: Phase::Dead, ended_at: now, last: Some(Box::new(outcome)), ..call };
                }
            }
            self.replace(id, Some(call));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{CallKind, KeyDigest, NewCall};
    use super::*;

    #[test]
    #[ignore = "left to .ci/full: computes for a long time"]
    fn calls_without_their_request_end_and_the_others_go_on() {
        let mut calls = Calls::default();
        let now = Timestamp(100);
        let file = |id: u128| PackageDigest([u8::from(id % 2 == 1); 32]);
        // So many that most are in blocks. The first four have an ordering key.
        for id in 0..2_000 {
            let new = NewCall {
                id: CallId(id),
                account: "alice".parse().unwrap(),
                function: "f".parse().unwrap(),
                kind: CallKind::Request,
                request: Content::File { digest: file(id), offset: 0, bytes: 3_000 },
                key: None,
                worker: None,
                depth: 0,
                not_before: None,
                recipient: None,
                started_by: None,
                order: (id < 4).then_some(KeyDigest(7)),
                tenant: None,
                starter_tenant: None,
                authority: None,
            };
            calls.accept(&new, 1, true, now).unwrap();
        }
        calls.lose_files(|digest| digest == file(0), now);
        assert_eq!(calls.files().collect::<Vec<_>>(), [file(1)]);
        assert_eq!((calls.counts().dead, calls.counts().waiting), (1_000, 1_000));
        let dead = calls.get(CallId(1_000)).unwrap();
        assert!(
            dead.request.bytes() == 0 && dead.last.as_ref().unwrap().problem.as_deref() == Some(REQUEST_LOST)
        );
        assert_eq!(calls.get(CallId(1)).unwrap().phase, Phase::Waiting { due: now }, "it is its turn");
    }
}
