//! When usage becomes durable, also if the commit that takes it along is late and the journal refuses it.

use muster_consensus::{CallAnswer, CallError, Config, Identity, Member, Transport};
use muster_core::ids::{Incarnation, InstanceId, StoreId};
use muster_gateway::Meter as _;
use muster_storage::{Memory, Store};

use super::*;

const OWN: Identity = Identity { node: NodeId(1), store: StoreId(1), incarnation: Incarnation(1) };
const DEADLINE: Duration = Duration::from_secs(60);

#[derive(Debug)]
struct NoNetwork;

impl Transport for NoNetwork {
    fn call<'a>(&'a self, _: NodeId, _: &'a str, _: &'a str, _: Vec<u8>, _: Duration) -> CallAnswer<'a> {
        Box::pin(async { Err(CallError::Unreachable("there is no network".into())) })
    }
}

/// A single node whose journal refuses all batches. It commits nothing before [`Node::lead`].
struct Node {
    meter: Meter,
    store: Store,
}

impl Node {
    async fn start() -> Self {
        let [store, closed] = [(); 2].map(|()| Store::in_memory(&Memory::new()).unwrap());
        let config = Config { floor: muster_core::version::Version::FIRST, ..Config::default() };
        let consensus = Consensus::start(OWN, &config, &store, Arc::new(NoNetwork)).await.unwrap();
        let meter = Meter::spawn(OWN, store.journal(), None, consensus, &Tasks::default());
        closed.close();
        meter.0.flusher.lock().await.journal = closed.journal();
        Node { meter, store }
    }

    async fn lead(&self) {
        let member = Member { http: "127.0.0.1:0".into(), peer: "127.0.0.1:0".into() };
        self.meter.0.consensus.initialize([(OWN.node, member)].into()).await.unwrap();
    }

    async fn repair_journal(&self) {
        self.meter.0.flusher.lock().await.journal = self.store.journal();
    }

    fn record(&self, invocations: u64) {
        let mut row = UsageRow::new(
            "alice".parse().unwrap(),
            "f".parse().unwrap(),
            InstanceId(1),
            None,
            self.meter.now(),
        );
        row.usage.invocations = invocations;
        assert!(self.meter.record(row, UsageDurability::Interval).is_none());
    }

    async fn commit_result(&self) -> Result<(), ProposeError> {
        self.meter.commit_with_usage(vec![Command::Calls(muster_core::calls::Command::Forget)]).await
    }

    fn billed(&self) -> u64 {
        self.meter
            .0
            .consensus
            .with_state(|state| state.ledger.usage().values().map(|sum| sum.invocations).sum())
    }
}

#[tokio::test(start_paused = true)]
async fn a_batch_that_was_never_committed_is_kept_and_not_overtaken() {
    let node = Node::start().await;
    node.record(1);
    node.commit_result().await.unwrap_err();
    assert!(!node.meter.journal(DEADLINE).await, "the batch is not durable");
    // Until the proposer has given up too.
    tokio::time::sleep(DEADLINE).await;

    node.lead().await;
    node.record(10);
    node.commit_result().await.unwrap();
    assert_eq!(node.billed(), 0);

    node.repair_journal().await;
    let mut changes = node.meter.0.consensus.changes();
    timeout(DEADLINE, changes.wait_for(|_| node.billed() == 11)).await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_batch_that_was_committed_late_counts_once() {
    let node = Node::start().await;
    node.record(1);
    let (committed, ()) = tokio::join!(biased; node.commit_result(), async {
        assert!(node.meter.0.flusher.lock().await.unwritten.len() == 1);
        node.lead().await;
    });
    committed.unwrap();
    assert_eq!(node.billed(), 1);

    node.record(10);
    node.repair_journal().await;
    assert!(node.meter.settle(DEADLINE).await);
    assert_eq!(node.billed(), 11);
}

#[tokio::test(start_paused = true)]
async fn repeated_rows_count_once_with_results_and_in_the_journal() {
    let node = Node::start().await;
    node.repair_journal().await;
    node.lead().await;
    [1, 2, 4].into_iter().for_each(|invocations| node.record(invocations));
    node.commit_result().await.unwrap();
    assert_eq!(node.billed(), 7);

    [10, 20, 40].into_iter().for_each(|invocations| node.record(invocations));
    assert!(node.meter.settle(DEADLINE).await);
    assert_eq!(node.billed(), 77);
}

#[tokio::test(start_paused = true)]
async fn steady_usage_is_durable_after_100_ms() {
    let node = Node::start().await;
    node.repair_journal().await;
    node.lead().await;
    node.commit_result().await.unwrap();
    for recorded in 1..=100_u64 {
        node.record(1);
        tokio::time::sleep(Duration::from_millis(10)).await;
        assert!(recorded - node.billed() <= 10, "{} of {recorded} are billed", node.billed());
    }
}
