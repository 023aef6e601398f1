//! PostgreSQL and Redis accept connections while they still read their files, and refuse every query. So their port does not show
//! that they are ready. They are recognized by the names of their processes: no other server gets bytes that it does not expect.

use std::net::SocketAddr;
use std::time::Duration;

use muster_core::ids::InstanceId;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use crate::engine::Engine;
use crate::procfs;
use crate::readiness::ATTEMPT_MAX;

const PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);

struct Database {
    programs: &'static [&'static str],
    question: &'static [u8],
    /// A part of the reply while it recovers.
    refusal: &'static [u8],
}

const DATABASES: [Database; 2] = [
    // A startup message, as from `pg_isready`, and the SQLSTATE `cannot_connect_now`.
    Database {
        programs: &["postgres", "postmaster"],
        question: b"\0\0\0\x17\0\x03\0\0user\0postgres\0\0",
        refusal: b"\0C57P03\0",
    },
    Database { programs: &["redis-server", "valkey-server"], question: b"PING\r\n", refusal: b"-LOADING" },
];

impl Database {
    fn among(pids: &[i32]) -> Option<&'static Database> {
        let mut names = pids.iter().filter_map(|pid| procfs::of_thread(*pid, "comm"));
        names.find_map(|name| DATABASES.iter().find(|it| it.programs.contains(&name.trim_end())))
    }

    /// Only a refusal counts, so a server that demands TLS or a password is ready.
    async fn recovers(&self, addr: SocketAddr) -> bool {
        let reply = self.reply(addr).await.unwrap_or_default();
        reply.windows(self.refusal.len()).any(|part| part == self.refusal)
    }

    /// Empty if it closes the connection, as a server that expects TLS does. `None` if it does nothing.
    async fn reply(&self, addr: SocketAddr) -> Option<Vec<u8>> {
        let exchange = async {
            let mut stream = TcpStream::connect(addr).await.ok()?;
            let mut reply = Vec::with_capacity(1024);
            if stream.write_all(self.question).await.is_ok() {
                let _may_be_reset = stream.read_buf(&mut reply).await;
            }
            Some(reply)
        };
        timeout(ATTEMPT_MAX, exchange).await.ok()?
    }
}

async fn database_of(engine: &dyn Engine, instance: InstanceId) -> Option<&'static Database> {
    Database::among(&engine.processes(instance).await?.pids)
}

/// Whether the database at `addr` reacts to a new connection. `None` for any other server.
pub async fn answers(engine: &dyn Engine, instance: InstanceId, addr: SocketAddr) -> Option<bool> {
    Some(database_of(engine, instance).await?.reply(addr).await.is_some())
}

/// Whether a database at `addr` says that it is reading its files.
pub async fn recovers(engine: &dyn Engine, instance: InstanceId, addr: SocketAddr) -> bool {
    let Some(database) = database_of(engine, instance).await else { return false };
    database.recovers(addr).await
}

/// Waits until the database that listens at `addr` takes queries. Returns at once for any other server.
///
/// # Errors
/// If it still recovers at the deadline.
pub async fn wait_for_database(
    engine: &dyn Engine,
    instance: InstanceId,
    addr: SocketAddr,
    deadline: Instant,
) -> Result<(), String> {
    let Some(database) = database_of(engine, instance).await else { return Ok(()) };
    let began = Instant::now();
    while database.recovers(addr).await {
        if Instant::now() + PAUSE >= deadline {
            return Err("the database still recovers; raise `startup_timeout_ms`".to_owned());
        }
        // PostgreSQL logs each refusal.
        sleep((began.elapsed() / 16).clamp(PAUSE, PAUSE_MAX)).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn a_server_that_closes_the_connection_does_not_hang() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let closing = async { drop(listener.accept().await) };
        assert_eq!(tokio::join!(DATABASES[1].reply(addr), closing).0, Some(Vec::new()));
        assert_eq!(DATABASES[1].reply(addr).await, None, "nobody accepts");
    }
}
