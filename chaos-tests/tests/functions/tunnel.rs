//! `muster tunnel` to a TCP function that sleeps, on real nodes.

use std::process::Stdio;

use anyhow::ensure;
use muster_api::{Action, Instance, Usage};
use muster_testing::wait::{done, until};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::process::Command;

use super::projects::{Desk, PYTHON};
use super::shell;

/// Like PostgreSQL, it has a process for each connection. It numbers the lines of each.
const SERVER: &str = "import os, socketserver
class Handler(socketserver.StreamRequestHandler):
    def handle(self) -> None:
        for number, line in enumerate(self.rfile, 1):
            self.wfile.write(b'%d %s' % (number, line))
address = os.environ.get('MUSTER_BIND_ADDRESS', ''), int(os.environ['PORT'])
socketserver.ForkingTCPServer(address, Handler).serve_forever()
";
const SETTINGS: &str =
    "command = ['python3', 'server.py']\nprotocol = 'tcp'\nport = 7000\nscaling.sleep_after_ms = 300\n";

async fn ask(stream: &mut BufReader<TcpStream>, line: &str) -> String {
    stream.write_all(line.as_bytes()).await.unwrap();
    let mut reply = String::new();
    done(stream.read_line(&mut reply)).await.unwrap();
    reply
}

#[test(needs(PYTHON))]
async fn connections_through_each_node_outlast_sleep_and_end_with_their_grant() {
    let desk = Desk::shared().await;
    let cluster = &desk.cluster;
    let [db, account] = cluster.names(["db", "alice"]);
    desk.write(db, &[("function.toml", SETTINGS), ("server.py", SERVER)]);
    let (next, _) = desk.shell(&format!("muster up {db}"));
    assert!(next.contains(&format!("tunnel {db}")), "{next}");
    let key = cluster.key_for(account).await.unwrap();
    let tunnel = |n| {
        let mut command = Command::from(shell(desk.dir.path(), &format!("exec muster tunnel {db}")));
        command.env("MUSTER_URL", cluster.url(n)).env("MUSTER_KEY", &key).kill_on_drop(true);
        command
    };
    let refused = done(tunnel(1).output()).await.unwrap();
    assert!(
        !refused.status.success() && String::from_utf8_lossy(&refused.stderr).contains("no grant"),
        "{refused:?}"
    );

    cluster.client().put_grant(account, db, &[Action::Invoke]).await.unwrap();
    let mut tunnels = Vec::new();
    let mut streams = Vec::new();
    for n in cluster.numbers() {
        let mut child = tunnel(n).stdout(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let address = done(lines.next_line()).await.unwrap().unwrap();
        assert!(address.starts_with("127.0.0.1:"), "{address}");
        let mut stream = BufReader::new(TcpStream::connect(address).await.unwrap());
        assert_eq!(ask(&mut stream, "before\n").await, "1 before\n");
        tunnels.push(child);
        streams.push(stream);
    }
    let sleeps = || async {
        let all: Vec<Instance> = cluster.get(1, &format!("/v1/instances?function={db}")).await?;
        ensure!(all.len() == 1 && all[0].sleeping, "{all:?}");
        Ok(())
    };
    until("the instance sleeps under its connections", sleeps).await.unwrap();
    for stream in &mut streams {
        assert_eq!(ask(stream, "after\n").await, "2 after\n");
    }
    let sent = 13 * streams.len() as u64;
    let is_metered = || async {
        let rows: Vec<Usage> = cluster.get(1, &format!("/v1/usage?by=total&account={account}")).await?;
        ensure!(rows.iter().any(|row| row.request_bytes == sent), "{rows:?}");
        Ok(())
    };
    until("the open connections are in the ledger", is_metered).await.unwrap();

    cluster.client().delete_grant(account, db).await.unwrap();
    for stream in &mut streams {
        let _may_be_closed = stream.write_all(b"late\n").await;
        let mut rest = Vec::new();
        let _closed_or_reset = done(stream.read_to_end(&mut rest)).await;
        assert_eq!(rest, b"");
    }
    for mut child in tunnels {
        child.kill().await.unwrap();
    }
}
