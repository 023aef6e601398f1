//! The mutants: what is wrong, and which check must find it.

/// A seeded bug, with the name in its `mutant!(…)`.
#[derive(Clone, Copy, Debug)]
pub struct Mutant {
    pub name: &'static str,
    pub wrong: &'static str,
    pub proof: Proof,
    /// For a chaos run: the invariants that may catch it. Violations of others do not count, because they may have other causes.
    pub catchers: &'static [&'static str],
}

/// What must fail with the bug and pass without it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Proof {
    /// A chaos run. Whether it finds the bug depends on timing, so several seeds are tried.
    Chaos { faults: &'static str, seconds: u64, seeds: &'static [u64] },
    /// The tests of a package whose names contain the filter. The package has the feature.
    Tests { package: &'static str, filter: &'static str },
    /// Simulated clusters with seeds from 1 on.
    Simulation { seconds: u64, seeds: u64 },
    /// The same with the workload of `--blobs`.
    BlobSimulation { seconds: u64, seeds: u64 },
    /// The same with the workload of `--tenants`.
    TenantSimulation { seconds: u64, seeds: u64 },
    /// The cluster tests whose names contain the filter.
    Cluster { filter: &'static str },
}

/// Catcher: the run itself fails, for example because a node does not restart.
pub const RUN: &str = "run";
/// Catcher: a fault has no effect, because the product reacts in an unexpected way.
pub const FAULT: &str = "fault";

const CALM: Proof = Proof::Chaos { faults: "none", seconds: 12, seeds: &[1, 2, 3] };
const KILLS: Proof = Proof::Chaos { faults: "kill", seconds: 25, seeds: &[1, 2, 3, 4] };
const PAUSES: Proof = Proof::Chaos { faults: "pause", seconds: 25, seeds: &[1, 2, 3, 4] };
const OPERATIONS: Proof = Proof::Chaos { faults: "deploy,drain", seconds: 20, seeds: &[1, 2, 3] };
const BLOBS: Proof = Proof::BlobSimulation { seconds: 60, seeds: 12 };
const TENANTS: Proof = Proof::TenantSimulation { seconds: 60, seeds: 4 };

const fn tests(package: &'static str, filter: &'static str) -> Proof {
    Proof::Tests { package, filter }
}

pub const MUTANTS: &[Mutant] = &[
    // The log and the store.
    Mutant {
        name: "acknowledge-before-flush",
        wrong: "the store acknowledges what it has not flushed",
        proof: KILLS,
        // A node that has lost acknowledged entries rebuilds itself, which `liveness` allows only after a lost store.
        catchers: &["durability", "linearizability", "replicas", "usage", "liveness", "panics", RUN],
    },
    Mutant {
        name: "flush-without-sync",
        wrong: "the store flushes without a sync: a power cut loses acknowledged writes",
        proof: tests("muster-storage", "barrier"),
        catchers: &[],
    },
    Mutant {
        name: "vote-not-saved",
        wrong: "a node forgets its vote when it restarts",
        proof: tests("muster-storage", "a_reopened_log_is_the_same"),
        catchers: &[],
    },
    Mutant {
        name: "vote-not-synced",
        wrong: "a node grants a vote before it is synced: a power cut loses it",
        proof: Proof::Simulation { seconds: 10, seeds: 40 },
        catchers: &[],
    },
    Mutant {
        name: "incarnation-not-raised",
        wrong: "a restarted node reuses the numbers of its proposals",
        proof: KILLS,
        catchers: &[RUN, "durability", "liveness"],
    },
    Mutant {
        name: "node-id-reused",
        wrong: "a node that lost its data takes part with its old id",
        // In a real cluster, the member file or a reminder would stop the node too.
        proof: tests("muster-consensus", "identities"),
        catchers: &[],
    },
    Mutant {
        name: "snapshot-omits-the-ledger",
        wrong: "a snapshot misses a part of the state",
        proof: KILLS,
        catchers: &["replicas", "usage"],
    },
    Mutant {
        name: "replicas-use-their-clocks",
        wrong: "applying an entry uses the local clock",
        // Real nodes compare their digests, so their cluster would not even start.
        proof: Proof::Simulation { seconds: 1, seeds: 2 },
        catchers: &[],
    },
    Mutant {
        name: "clock-runs-back",
        wrong: "a leader with a slow clock sets the replicated clock back",
        proof: tests("muster-core", "invariants_hold_after_every_entry"),
        catchers: &[],
    },
    // Jobs and statements.
    Mutant {
        name: "drain-ignores-deadlines",
        wrong: "a draining instance is stopped after the grace period, although its jobs have time left",
        proof: OPERATIONS,
        catchers: &["completion"],
    },
    Mutant {
        name: "suspects-not-isolated",
        wrong: "jobs are retried together with the one that crashed their instance",
        proof: OPERATIONS,
        catchers: &["completion"],
    },
    Mutant {
        name: "claims-ignore-concurrency",
        wrong: "hosts claim quick jobs beyond `background.concurrency`",
        proof: tests("muster-core", "jobs::claims"),
        catchers: &[],
    },
    Mutant {
        name: "abandoned-work-ignored",
        wrong: "the next job with an ordering key begins while a cancelled one still runs",
        proof: OPERATIONS,
        catchers: &["exclusion"],
    },
    Mutant {
        name: "last-minimum-counts",
        wrong: "the minimum at the end of a month applies to all its days",
        proof: tests("muster-core", "past::"),
        catchers: &[],
    },
    Mutant {
        name: "earlier-shares-change",
        wrong: "a new caller takes over a part of a shared instance's earlier days",
        proof: tests("muster-core", "past::no_later_command"),
        catchers: &[],
    },
    Mutant {
        name: "past-callers-pay",
        wrong: "the callers of an earlier time awake share the later ones",
        proof: tests("muster-core", "billing::statements_match"),
        catchers: &[],
    },
    Mutant {
        name: "sleep-ends-no-burst",
        wrong: "a burst is free if its instances sleep instead of stopping",
        proof: tests("muster-core", "billing::statements_match"),
        catchers: &[],
    },
    // Cluster versions.
    Mutant {
        name: "silent-members-agree",
        wrong: "the cluster version is raised while a member that may be old is offline",
        proof: tests("muster-core", "version::"),
        catchers: &[],
    },
    Mutant {
        name: "newer-commands-proposed",
        wrong: "a node proposes entries that an older member cannot read",
        proof: tests("muster-consensus", "a_command_of_a_later_cluster_version"),
        catchers: &[],
    },
    Mutant {
        name: "any-version-applied",
        wrong: "a node accepts a cluster version that its release does not support",
        proof: tests("muster-consensus", "versions::a_node"),
        catchers: &[],
    },
    // Proposals and reads.
    Mutant {
        name: "proposal-applied-twice",
        wrong: "a retried proposal is applied twice",
        proof: tests("muster-core", "repeats_are_harmless"),
        catchers: &[],
    },
    Mutant {
        name: "local-reads",
        wrong: "a linearizable read returns the local state",
        proof: CALM,
        catchers: &["linearizability", "recency"],
    },
    Mutant {
        name: "leads-on-after-restart",
        wrong: "a restarted leader continues in its term, although a power cut may have lost entries of it",
        proof: tests("muster-storage", "a_leader_that_ran_ahead"),
        catchers: &[],
    },
    Mutant {
        name: "appends-answered-before-sync",
        wrong: "a follower acknowledges entries before it has synced them",
        proof: tests("muster-consensus", "a_follower_acknowledges_only_durable"),
        catchers: &[],
    },
    Mutant {
        name: "applied-before-sync",
        wrong: "a leader acknowledges a write that its own disk may still lose",
        proof: tests("muster-consensus", "a_leader_applies_entries_only_once"),
        catchers: &[],
    },
    Mutant {
        name: "commit-told-before-sync",
        wrong: "a leader lets followers apply entries that its own disk may still lose",
        proof: tests("muster-consensus", "the_commit_index_waits_for_the_disk"),
        catchers: &[],
    },
    Mutant {
        name: "answer-before-publish",
        wrong: "a write is acknowledged before the node has applied it",
        proof: CALM,
        catchers: &["own writes"],
    },
    Mutant {
        name: "panic-on-lost-leadership",
        wrong: "a leader panics if a proposal is lost",
        proof: PAUSES,
        catchers: &["panics"],
    },
    Mutant {
        name: "readyz-without-quorum",
        wrong: "/readyz does not check for a quorum",
        proof: Proof::Chaos { faults: "partition", seconds: 25, seeds: &[1, 2, 3, 4] },
        catchers: &["readiness"],
    },
    // Faults that last. Over real TCP, lost large packets also end the heartbeats, which hides the first bug.
    Mutant {
        name: "leader-never-gives-way",
        wrong: "a leader that cannot commit stays the leader",
        proof: Proof::Simulation { seconds: 1, seeds: 2 },
        catchers: &[],
    },
    Mutant {
        name: "starts-ignore-cpu",
        wrong: "after a reboot all programs load at once, and waiting for a core counts towards their timeout",
        proof: Proof::Simulation { seconds: 1, seeds: 3 },
        catchers: &[],
    },
    // These seeds freeze all disks.
    Mutant {
        name: "status-always-healthy",
        wrong: "the status is healthy whatever the problems",
        proof: Proof::Chaos { faults: "disk-frozen", seconds: 12, seeds: &[4, 10, 15] },
        catchers: &["status"],
    },
    // A chaos run never rolls a store back while other nodes are down. This test does, and checks `agreement`.
    Mutant {
        name: "wrong-data-serves",
        wrong: "an old copy of a store votes, and replicas that differ keep serving",
        proof: Proof::Cluster { filter: "replicas_that_serve_agree_after_a_rollback" },
        catchers: &[],
    },
    // Volumes.
    Mutant {
        name: "volume-fails-over-unasked",
        wrong: "an app continues from an older snapshot although nobody has accepted the loss",
        proof: Proof::Cluster { filter: "a_volume_loses_no_row_under_kills_partitions_and_drains" },
        catchers: &[],
    },
    Mutant {
        name: "versions-share-a-volume",
        wrong: "a new version starts while the old one still has the volume",
        proof: Proof::Cluster { filter: "a_volume_loses_no_row_under_kills_partitions_and_drains" },
        catchers: &[],
    },
    Mutant {
        name: "volume-not-fenced",
        wrong: "an instance goes on writing while its host is cut off, and its volume fails over",
        proof: Proof::Cluster { filter: "a_volume_that_fails_over_has_one_writer" },
        catchers: &[],
    },
    Mutant {
        name: "volume-wakes-closed",
        wrong: "a sleeper wakes without opening its volume, so its writes are in no snapshot",
        proof: Proof::Cluster { filter: "an_idle_app_survives_its_host" },
        catchers: &[],
    },
    Mutant {
        name: "snapshot-not-paused",
        wrong: "the files of a snapshot are from different moments",
        proof: Proof::Cluster { filter: "a_volume_that_fails_over_has_one_writer" },
        catchers: &[],
    },
    Mutant {
        name: "log-acknowledged-before-sync",
        wrong: "a follower acknowledges a volume's writes before it has synced them",
        proof: tests("muster-block", "simulation"),
        catchers: &[],
    },
    Mutant {
        name: "log-not-sealed",
        wrong: "a follower takes the writes of a deposed host",
        proof: tests("muster-block", "simulation"),
        catchers: &[],
    },
    Mutant {
        name: "log-sealed-by-minority",
        wrong: "a failover continues from the log of a minority",
        proof: tests("muster-block", "simulation"),
        catchers: &[],
    },
    Mutant {
        name: "log-skips-beyond-checkpoint",
        wrong: "a follower leaves a gap that no checkpoint covers",
        proof: tests("muster-block", "simulation"),
        catchers: &[],
    },
    Mutant {
        name: "log-changes-followers-at-once",
        wrong: "the old followers alone acknowledge writes while new ones are proposed",
        proof: tests("muster-block", "simulation"),
        catchers: &[],
    },
    // Permissions.
    Mutant {
        name: "admins-kept",
        wrong: "a node caches an admin's permission forever",
        proof: CALM,
        catchers: &["administration"],
    },
    Mutant {
        name: "permissions-kept",
        wrong: "a node caches a key's permissions forever",
        proof: CALM,
        catchers: &["revocation"],
    },
    // Usage and billing.
    Mutant {
        name: "usage-counted-twice",
        wrong: "a retried usage batch is counted twice",
        proof: Proof::Cluster { filter: "a_killed_node_loses_and_duplicates_no_usage" },
        catchers: &[],
    },
    Mutant {
        name: "journal-not-replayed",
        wrong: "usage in the journal is lost in a crash",
        proof: Proof::Cluster { filter: "a_killed_node_loses_and_duplicates_no_usage" },
        catchers: &[],
    },
    Mutant {
        name: "split-loses-the-rest",
        wrong: "splitting an instance's time among its callers loses the remainder",
        proof: CALM,
        catchers: &["usage"],
    },
    // Instances.
    Mutant {
        name: "orphans-stay",
        wrong: "a node does not stop instances that the cluster has given up",
        proof: PAUSES,
        catchers: &["leaks"],
    },
    Mutant {
        name: "launch-not-fenced",
        wrong: "a node takes a container of an older generation for the current one",
        proof: tests("muster-core", "reconcile"),
        catchers: &[],
    },
    Mutant {
        name: "launch-per-request",
        wrong: "each queued request launches an instance, although one instance can serve several",
        proof: tests("muster-core", "autoscaler"),
        catchers: &[],
    },
    Mutant {
        name: "release-not-fenced",
        wrong: "a release command starts while that of a lost instance may still run",
        proof: tests("muster-core", "a_lost_release_is_repeated"),
        catchers: &[],
    },
    Mutant {
        name: "failures-not-placed",
        wrong: "a failed launch is retried on the same node without preferring others",
        proof: tests("muster-core", "a_node_where_nothing_starts"),
        catchers: &[],
    },
    // Without a Docker Engine, its proof cannot run.
    Mutant {
        name: "removed-leaves-instances",
        wrong: "a removed node leaves its containers running",
        proof: Proof::Cluster { filter: "a_node_that_was_given_up_leaves_no_containers" },
        catchers: &[],
    },
    Mutant {
        name: "drain-does-not-wait",
        wrong: "scaling down kills instances that are still serving requests",
        proof: CALM,
        catchers: &["service"],
    },
    // Load.
    Mutant {
        name: "overload-admitted",
        wrong: "requests are queued and started although they cannot finish before their deadlines",
        proof: Proof::Chaos { faults: "overload", seconds: 10, seeds: &[1, 2, 3] },
        catchers: &["overload"],
    },
    Mutant {
        name: "busy-instances-keep-room",
        wrong: "only idle instances give up their room to a function that has none",
        proof: Proof::Chaos { faults: "hog", seconds: 10, seeds: &[1, 2, 3] },
        catchers: &["starvation"],
    },
    // Work in the background.
    Mutant {
        name: "call-accepted-before-commit",
        wrong: "a call in the background is acknowledged before a majority has it",
        proof: Proof::Simulation { seconds: 10, seeds: 40 },
        catchers: &[],
    },
    Mutant {
        name: "failed-call-forgotten",
        wrong: "a call in the background is forgotten if its first attempt fails",
        proof: CALM,
        catchers: &["calls"],
    },
    Mutant {
        name: "any-due-time-applied",
        wrong: "a run of a schedule is applied although another due time is expected",
        proof: Proof::Simulation { seconds: 10, seeds: 40 },
        catchers: &[],
    },
    Mutant {
        name: "late-times-skipped",
        wrong: "a schedule skips the due times that passed while there was no leader",
        proof: KILLS,
        catchers: &["schedules"],
    },
    // Blobs.
    Mutant {
        name: "blob-on-a-minority",
        wrong: "a blob counts as stored when one voter fewer than a majority has it",
        proof: BLOBS,
        catchers: &[],
    },
    Mutant {
        name: "holds-not-reported",
        wrong: "a node does not tell what its uploads hold, so the others remove it",
        proof: BLOBS,
        catchers: &[],
    },
    Mutant {
        name: "silent-holder-ignored",
        wrong: "blobs are removed although a node that may hold them has not responded",
        proof: BLOBS,
        catchers: &[],
    },
    Mutant {
        name: "collection-from-stale-state",
        wrong: "a node removes blobs without catching up with the log first",
        proof: BLOBS,
        catchers: &[],
    },
    // Tenants and replicated volumes.
    Mutant {
        name: "tenant-gets-two-instances",
        wrong: "a busy tenant gets a second instance",
        proof: TENANTS,
        catchers: &[],
    },
    Mutant {
        name: "tenants-share-a-volume",
        wrong: "a tenant gets a volume that is not its own",
        proof: TENANTS,
        catchers: &[],
    },
    Mutant {
        name: "response-before-replication",
        wrong: "a response leaves before the app's writes are on a majority",
        proof: TENANTS,
        catchers: &[],
    },
    // Invocations.
    Mutant {
        name: "waiters-not-woken",
        wrong: "a request that waits for a cold start is not notified when the instance is ready",
        proof: tests("muster-gateway", "a_single_queued_request"),
        catchers: &[],
    },
    Mutant {
        name: "retry-after-start",
        wrong: "an invocation that may have run is retried, although it is not idempotent",
        proof: CALM,
        catchers: &["executions"],
    },
    Mutant {
        name: "lost-counts-as-not-run",
        wrong: "an invocation whose connection to another node broke is reported as not started",
        proof: KILLS,
        catchers: &["executions", "usage"],
    },
];

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::fs;
    use std::path::Path;

    use super::*;
    use crate::chaos::{faults, invariants};
    use crate::cluster::programs::repository;

    /// The names at the sites, in the sources of the node and its crates.
    fn sites(dir: &Path, names: &mut Vec<String>) {
        for entry in fs::read_dir(dir).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                sites(&path, names);
            } else if path.extension().is_some_and(|extension| extension == "rs")
                && path.file_name().is_some_and(|name| name != "mutants.rs")
            {
                let text = fs::read_to_string(&path).unwrap();
                let found = text.split("mutant!(\"").skip(1).filter_map(|rest| rest.split('"').next());
                names.extend(found.map(str::to_owned));
            }
        }
    }

    #[test]
    fn the_table_matches_the_sources() {
        let mut names = Vec::new();
        sites(&repository().join("node"), &mut names);
        let sites: BTreeSet<&str> = names.iter().map(String::as_str).collect();
        let listed: BTreeSet<&str> = MUTANTS.iter().map(|mutant| mutant.name).collect();
        assert_eq!(sites, listed);
        assert_eq!(names.len(), sites.len(), "each name occurs once: {names:?}");
        assert_eq!(listed.len(), MUTANTS.len(), "each is listed once");
    }

    #[test]
    fn proofs_name_existing_faults_invariants_and_tests() {
        let invariants: BTreeSet<&str> =
            invariants::all().iter().map(|i| i.name()).chain([RUN, FAULT]).collect();
        for Mutant { name, proof, catchers, .. } in MUTANTS {
            assert!(catchers.iter().all(|catcher| invariants.contains(catcher)), "{name}: {catchers:?}");
            match proof {
                Proof::Chaos { faults, seeds, .. } => {
                    assert!(!catchers.is_empty() && !seeds.is_empty(), "{name}");
                    let known = |fault: &str| fault == "none" || faults::by_name(fault).is_some();
                    assert!(faults.split(',').all(known), "{name}: {faults}");
                }
                Proof::Tests { package, filter } => {
                    let dir = format!("node/{}", package.trim_start_matches("muster-"));
                    assert!(has_test(&repository().join(dir), filter), "{name}: no test matches {filter}");
                }
                Proof::Cluster { filter } => {
                    let dir = repository().join("chaos-tests/tests");
                    assert!(has_test(&dir, filter), "{name}: no test matches {filter}");
                }
                Proof::Simulation { .. } | Proof::BlobSimulation { .. } | Proof::TenantSimulation { .. } => {}
            }
            let any_failure_counts = !matches!(proof, Proof::Chaos { .. });
            assert_eq!(catchers.is_empty(), any_failure_counts, "{name}: {catchers:?}");
        }
    }

    /// Whether the sources have a function or a module whose name contains the last part of `filter`.
    fn has_test(dir: &Path, filter: &str) -> bool {
        let wanted = filter.rsplit("::").next().unwrap();
        let has = |text: &str| text.lines().any(|line| line.contains("fn ") && line.contains(wanted));
        fs::read_dir(dir).unwrap().any(|entry| {
            let path = entry.unwrap().path();
            let named = path.file_name().is_some_and(|name| name.to_string_lossy().contains(wanted));
            named
                || if path.is_dir() {
                    has_test(&path, filter)
                } else {
                    fs::read_to_string(&path).is_ok_and(|text| has(&text))
                }
        })
    }
}
