//! What a deployment does to WebSockets and other upgraded connections.

use anyhow::ensure;
use http::Method;
use muster_chaos::Engine;
use muster_chaos::cluster::send;
use muster_testing::wait::{done, until};
use reqwest::{RequestBuilder, Upgraded};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::projects::{Desk, PYTHON};

/// Sends back each byte of an upgraded connection.
const SERVER: &str = r"import os
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        if self.headers['Upgrade'] != 'echo':
            self.send_response(204)
            self.end_headers()
            return
        self.wfile.write(b'HTTP/1.1 101 Hello\r\nupgrade: echo\r\nconnection: upgrade\r\n\r\n')
        while byte := self.rfile.read(1):
            self.wfile.write(byte)
address = os.environ.get('MUSTER_BIND_ADDRESS', ''), int(os.environ['PORT'])
ThreadingHTTPServer(address, Handler).serve_forever()
";
/// The timeout is longer than the test waits, so it closes no connection.
const SETTINGS: &str = "command = ['python3', 'server.py']\nconcurrency = 4\ncpu_millis = 100\nmemory_mb = 64\ntimeout_ms = '30m'\n";

struct App {
    name: &'static str,
    settings: &'static str,
    tenant: Option<&'static str>,
}

const ORDINARY: App = App { name: "ordinary", settings: "", tenant: None };
const WITH_TENANTS: App = App { name: "notes", settings: "tenants.from = 'header'", tenant: Some("a") };
const SINGLE_WRITER: App = App {
    name: "shop",
    settings: "volumes = [{ name = 'data', path = 'data', size_mb = 16 }]",
    tenant: None,
};

impl App {
    fn deploy(&self, desk: &Desk, version: u64) {
        let settings = format!("{SETTINGS}env.VERSION = '{version}'\n{}", self.settings);
        desk.write(self.name, &[("function.toml", &settings), ("server.py", SERVER)]);
        desk.shell(&format!("muster up {}", self.name));
    }

    fn request(&self, desk: &Desk) -> RequestBuilder {
        let path = format!("/function/{}", self.name);
        let request = desk.cluster.request(1, Method::GET, &path, Some(desk.cluster.root_key()));
        match self.tenant {
            Some(tenant) => request.header("muster-tenant", tenant),
            None => request,
        }
    }

    /// Opens a connection to the first version, and returns it once the second one serves.
    async fn connect_and_replace(&self, desk: &Desk) -> Upgraded {
        self.deploy(desk, 1);
        let upgrading = self.request(desk).header("connection", "upgrade").header("upgrade", "echo");
        let response = done(upgrading.send()).await.unwrap();
        assert_eq!(response.status(), 101, "{}: {response:?}", self.name);
        let mut connection = response.upgrade().await.unwrap();
        assert_echoes(&mut connection).await;

        self.deploy(desk, 2);
        let is_replaced = || async {
            let response = send(self.request(desk)).await?;
            ensure!(response.status == 204 && response.version == Some(2), "{response:?}");
            Ok(())
        };
        until(&format!("the new version of {} serves", self.name), is_replaced).await.unwrap();
        connection
    }
}

async fn assert_echoes(connection: &mut Upgraded) {
    connection.write_u8(7).await.unwrap();
    connection.flush().await.unwrap();
    assert_eq!(done(connection.read_u8()).await.unwrap(), 7);
}

#[test(slow, needs(PYTHON))]
async fn a_deployment_closes_only_the_connections_that_block_the_next_instance() {
    let desk = Desk::new(Engine::Process).await;
    // Its drain begins first, so it lasts longer than those that close their connections.
    let mut spared = ORDINARY.connect_and_replace(&desk).await;
    for app in [WITH_TENANTS, SINGLE_WRITER] {
        let mut connection = app.connect_and_replace(&desk).await;
        done(connection.read_u8()).await.expect_err(app.name);
    }
    assert_echoes(&mut spared).await;
}
