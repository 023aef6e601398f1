//! The leader's heartbeats. openraft's timer for them would also wake every other node, so [`crate::runtime`] slows it down.

use std::time::Duration;

use tokio::time::sleep;

use crate::replica::Replica;

impl Replica {
    /// Sends heartbeats whenever this node leads. Returns when the log has stopped.
    pub(crate) async fn send_heartbeats(self, interval: Duration) {
        let mut server = self.raft.server_metrics();
        while server.wait_for(|server| server.current_leader == Some(server.id)).await.is_ok() {
            // The pace of openraft's own timer.
            sleep(interval * 3 / 2).await;
            if self.raft.trigger().heartbeat().await.is_err() {
                return;
            }
        }
    }
}
