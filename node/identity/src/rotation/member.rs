//! Every node's part: it makes its certificates and key files match the state, and confirms that.

use std::collections::BTreeSet;

use muster_consensus::{Consensus, Hints};
use muster_core::ClusterState;
use muster_core::rotation::{Command, Confirmation, Step, Trust};
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::{Error, ROUND_EVERY, Rounds, commit};
use crate::peer_keys::readmission::{self, Response};
use crate::peer_keys::{NodeCertificates, PeerKeys};
use crate::secrets::Secrets;

/// The members that a node without a quorum asks in one round.
const ASKED_MAX: usize = 8;

pub(super) struct Member {
    keys: PeerKeys,
    /// Whether this process has written `keys`.
    is_saved: bool,
    certificates: NodeCertificates,
    hints: Hints,
    /// When other members were last asked for a newer authority, and how many so far.
    asked: (Instant, usize),
    consensus: Consensus,
    secrets: Secrets,
}

impl Member {
    pub(super) fn new(
        keys: PeerKeys,
        certificates: NodeCertificates,
        hints: Hints,
        consensus: Consensus,
        secrets: Secrets,
    ) -> Self {
        Member { keys, is_saved: false, certificates, hints, asked: (Instant::now(), 0), consensus, secrets }
    }

    pub(super) async fn run(mut self) {
        let mut rounds = Rounds::new(&self.consensus);
        loop {
            let result = self.round().await;
            rounds.next(result).await;
        }
    }

    async fn round(&mut self) -> Result<(), Error> {
        self.certificates.tls.set_cluster_time(self.consensus.system_time());
        if self.certificates.are_due() {
            self.renew().await?;
        }
        if !self.consensus.has_quorum() {
            return self.ask_for_newer_authority().await;
        }
        if self.consensus.with_state(|state| self.is_up_to_date(state)) {
            return Ok(());
        }
        // A replica that replays its log must not return to an earlier authority.
        if let Err(error) = self.consensus.linearize().await {
            self.ask_for_newer_authority().await?;
            return Err(error.into());
        }
        self.follow(&self.consensus.cluster_state()).await
    }

    fn is_up_to_date(&self, state: &ClusterState) -> bool {
        !self.consensus.is_at_floor()
            || self.is_saved
                && self.keys.trust() == state.trust().as_ref()
                && self.missing_confirmation(state).is_none()
    }

    fn missing_confirmation(&self, state: &ClusterState) -> Option<Confirmation> {
        let due = Confirmation { epoch: state.rotation.epoch, pass: self.keys.pass()? };
        (state.rotation.confirmation(self.consensus.node()) != Some(due)).then_some(due)
    }

    async fn follow(&mut self, state: &ClusterState) -> Result<(), Error> {
        // Otherwise the nodes were started with a new secret, which is about to be committed.
        let Some(trust) = state.trust().filter(|trust| self.certificates.issuer_in(trust).is_some()) else {
            return Ok(());
        };
        if !self.is_saved || self.keys.trust() != Some(&trust) {
            self.adopt(trust).await?;
        }
        let Some(confirmation) = self.missing_confirmation(state) else { return Ok(()) };
        if let Step::StoreKey(key) = state.rotation.step {
            self.secrets.store(key).await?;
        }
        commit(&self.consensus, Command::Confirm { node: self.consensus.node(), confirmation }).await
    }

    /// A node whose disk is full still changes its certificates. It does not confirm, so its stored pass stays valid.
    async fn adopt(&mut self, trust: Trust) -> Result<(), Error> {
        self.update_certificates(trust.clone()).await?;
        self.keys.set(trust);
        let keys = self.keys.clone();
        let saved = spawn_blocking(move || keys.save()).await.expect("saving does not panic");
        self.is_saved = saved.is_ok();
        Ok(saved?)
    }

    async fn renew(&self) -> Result<(), Error> {
        let replicated = || self.certificates.issuer_in(&self.consensus.with_state(ClusterState::trust)?);
        if let Some(trust) = self.keys.trust().cloned().or_else(|| replicated().map(Trust::only)) {
            self.update_certificates(trust).await?;
            tracing::info!(node = %self.consensus.node(), "the node's certificate was renewed");
        }
        Ok(())
    }

    async fn update_certificates(&self, trust: Trust) -> Result<(), muster_tls::Error> {
        let certificates = self.certificates.clone();
        spawn_blocking(move || certificates.update(&trust)).await.expect("issuing does not panic")
    }

    async fn ask_for_newer_authority(&mut self) -> Result<(), Error> {
        // The node may have lost its files, and started with a replaced secret. Its replica still knows better.
        let replicated = self.consensus.with_state(ClusterState::trust);
        if let Some(trust) =
            replicated.filter(|trust| self.keys.trust().is_some_and(|own| trust.succeeds(own)))
        {
            return self.adopt(trust).await;
        }
        let (at, count) = self.asked;
        // Each request costs a handshake.
        let pause = self.consensus.pause_without_quorum() * u32::try_from(ASKED_MAX).expect("it is small");
        if at.elapsed() < pause.max(ROUND_EVERY / 2) {
            return Ok(());
        }
        self.asked = (Instant::now(), count + ASKED_MAX);
        let members = self.consensus.status().members.into_iter().map(|(id, known)| (id, known.member.peer));
        let others = members.chain(self.hints.members.clone()).filter(|(id, _)| *id != self.consensus.node());
        let all: BTreeSet<String> =
            others.map(|(_, address)| address).chain(self.hints.others.clone()).collect();
        let in_turn = all.iter().cycle().skip(count % all.len().max(1)).take(all.len().min(ASKED_MAX));
        let addresses = in_turn.cloned().collect();
        match readmission::ask(&self.keys, addresses).await {
            Response::Unchanged => Ok(()),
            Response::Refused => Err(Error::Refused),
            Response::Readmitted(trust) => {
                tracing::info!(
                    "the peer secret was replaced while this node was away, and it now has the new one"
                );
                self.adopt(trust).await
            }
        }
    }
}
