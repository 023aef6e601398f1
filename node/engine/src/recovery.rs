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
        self.reply(addr).await.windows(self.refusal.len()).any(|part| part == self.refusal)
    }

    async fn reply(&self, addr: SocketAddr) -> Vec<u8> {
        let mut reply = Vec::with_capacity(1024);
        let exchange = async {
            let mut stream = TcpStream::connect(addr).await?;
            stream.write_all(self.question).await?;
            stream.read_buf(&mut reply).await
        };
        let _judged_by_what_has_arrived = timeout(ATTEMPT_MAX, exchange).await;
        reply
    }
}

/// Whether the database at `addr` replies to a new connection. `None` for any other server.
pub async fn answers(engine: &dyn Engine, instance: InstanceId, addr: SocketAddr) -> Option<bool> {
    let database = Database::among(&engine.processes(instance).await?.pids)?;
    Some(!database.reply(addr).await.is_empty())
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
    let Some(database) = engine.processes(instance).await.and_then(|it| Database::among(&it.pids)) else {
        return Ok(());
    };
    while database.recovers(addr).await {
        if Instant::now() + PAUSE >= deadline {
            return Err("the database still recovers; raise `startup_timeout_ms`".to_owned());
        }
        sleep(PAUSE).await;
    }
    Ok(())
}
