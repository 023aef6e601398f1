//! Sets the [cluster clock](crate::clock) after a start, and keeps comparing it with the hosts' clocks. The rules are in
//! [`muster_core::clock`].
//!
//! **Invariant.** A leader knows the time before it stamps an entry or confirms a read. Other nodes learn it with their first
//! permission lease, so no node admits a caller by its host's clock.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use muster_core::Command;
use muster_core::clock::{Correction, Survey, agree, distance};
use muster_core::ids::NodeId;
use muster_core::units::{Millis, Timestamp};
use muster_net::tasks::tick_within;
use tokio::time::sleep_until;

use crate::Consensus;
use crate::clock;
use crate::endpoints::READ_CLOCK;
use crate::replica::Replica;
use crate::transport::CallError;
use crate::types::Member;

const CHECK_EVERY: Duration = Duration::from_secs(1);
/// A voter that does not respond delays the first read after a restart of the cluster by this long.
const ASK_LIMIT: Duration = Duration::from_millis(500);
/// Nodes read the time from entries. So the leader of an idle cluster writes one when it has slewed the clock by this much.
const UNWRITTEN_SLEW_MAX: Millis = Millis::from_secs(5);

/// The clocks at a moment when that of this node's host did not agree with the cluster's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Discord {
    pub cluster: Timestamp,
    pub host: Timestamp,
    /// The [time of the voters' hosts](Survey::hosts). A learner knows only the leader's.
    pub hosts: Option<Timestamp>,
    pub is_learner: bool,
}

impl Replica {
    /// Starts the clock of a leader that a quorum has confirmed. Returns false if it has not applied the log up to `index` in time.
    pub(crate) async fn start_clock(&self, index: u64) -> bool {
        if self.clock.is_known() {
            return true;
        }
        if !self.has_applied(index).await {
            return false;
        }
        let survey = self.survey(self.voter_addresses()).await;
        let time = survey.start(self.clock.stored());
        // Another request may have come first.
        if !self.clock.is_known() {
            self.clock.follow(Some(if time == Timestamp(0) { clock::now() } else { time }));
        }
        true
    }

    /// Asks the leader for the time, unless this node knows it.
    pub(crate) async fn learn_time(&self) {
        if !self.clock.is_known() {
            self.call_in().await;
        }
    }

    fn voter_addresses(&self) -> BTreeMap<NodeId, Member> {
        self.with_metrics(|metrics| {
            let membership = metrics.membership_config.membership();
            membership.voter_ids().filter_map(|id| Some((id, membership.get_node(&id)?.clone()))).collect()
        })
    }

    async fn survey(&self, voters: BTreeMap<NodeId, Member>) -> Survey {
        let ask = |(node, member): (NodeId, Member)| async move {
            if node == self.node() {
                return (node, Ok(self.clock.reading()));
            }
            (node, self.peers.call(node, &member.peer, &READ_CLOCK, (), ASK_LIMIT).await)
        };
        let asking: Vec<_> = voters.into_iter().map(ask).collect();
        let mut survey = Survey::default();
        for (node, response) in join_all(asking).await {
            // Earlier releases refuse the request. If they counted, an upgrade would leave the survey without a majority.
            if !matches!(response, Err(CallError::Refused(_))) {
                survey.voters += 1;
            }
            if let Ok(reading) = response {
                survey.readings.insert(node, reading);
            }
        }
        survey
    }
}

impl Consensus {
    /// The [cluster clock](Self::now), for libraries.
    pub fn system_time(&self) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_millis(self.now().0)
    }

    /// Reads the clocks of the voters.
    pub async fn survey_clocks(&self) -> Survey {
        self.replica.survey(self.replica.voter_addresses()).await
    }

    /// The result of the last check with a quorum. `None` if this host's clock agreed with the cluster's.
    pub fn clock_discord(&self) -> Option<Discord> {
        *self.discord.lock()
    }

    /// Returns when the log has stopped.
    pub(crate) async fn keep_time(self) {
        let checking = async {
            loop {
                sleep_until(tick_within(CHECK_EVERY)).await;
                if self.replica.clock.is_known() && self.has_quorum() {
                    let correction = self.compare_clocks().await;
                    self.correct_clock(correction).await;
                }
            }
        };
        tokio::select! {
            biased;
            () = self.replica.log_ended() => {}
            () = checking => {}
        }
    }

    /// Asks no other node while this host's clock agrees with the cluster's.
    async fn compare_clocks(&self) -> Correction {
        let replica = &self.replica;
        let host = clock::now();
        let cluster = self.now();
        replica.clock.note_agreement();
        if agree(host, cluster) {
            *self.discord.lock() = None;
            return Correction::Slew(host);
        }
        let is_learner = replica.is_learner();
        // All learners may have the same wrong date, and their new connections would bury the other voters.
        let asked = if is_learner { self.leader().into_iter().collect() } else { replica.voter_addresses() };
        let survey = replica.survey(asked).await;
        *self.discord.lock() = Some(Discord { cluster, host, hosts: survey.hosts(cluster), is_learner });
        survey.correction(cluster)
    }

    async fn correct_clock(&self, correction: Correction) {
        let clock = &self.replica.clock;
        let Some(term) = self.replica.leading_term() else { return clock.slew_towards(None) };
        let has_slewed = distance(clock.stamp(term), clock.now()) > UNWRITTEN_SLEW_MAX;
        clock.slew_towards(match correction {
            Correction::None => None,
            Correction::Slew(time) | Correction::Advance(time) => Some(time),
        });
        let to = match correction {
            Correction::Advance(to) => to,
            // The command changes nothing, but its entry carries the time.
            _ if has_slewed => Timestamp(0),
            _ => return,
        };
        if let Err(error) = self.propose(Command::AdvanceClock { to }).await {
            tracing::debug!(%error, "the correction of the cluster clock was not committed");
        }
    }
}
