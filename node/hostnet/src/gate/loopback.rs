//! Relays to functions for an instance in the host's network, which has no addresses of its own for them.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::sync::Arc;

use muster_core::services::{Endpoint, Target};

use super::relay::{Log, Relay, Route};
use crate::reach::Reach;

/// Serves until it is dropped. The [`Connector`](crate::Connector) checks each connection, so the relays never change.
#[derive(Debug)]
pub struct Loopback(BTreeMap<String, Relay>);

impl Loopback {
    /// `ports`: those that the instance was told before a restart of the node.
    pub fn start(reach: &Reach, ports: &BTreeMap<String, u16>, log: &Log) -> io::Result<Loopback> {
        let mut relays = BTreeMap::new();
        for (name, to) in reach.allowed().filter(|(_, to)| matches!(to, Target::Function { .. })) {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, ports.get(name).copied().unwrap_or(0)))?;
            relays
                .insert(name.clone(), Relay::start(listener, Route::new(name, to, reach, Arc::clone(log)))?);
        }
        Ok(Loopback(relays))
    }

    pub fn ports(&self) -> BTreeMap<String, u16> {
        self.0.iter().map(|(name, relay)| (name.clone(), relay.port)).collect()
    }

    /// Where the instance finds a service.
    pub fn address(&self, name: &str, target: &Target) -> Option<Endpoint> {
        match target {
            Target::Address(address) => Some(address.clone()),
            Target::Function { .. } => {
                Some(Endpoint { host: Ipv4Addr::LOCALHOST.to_string(), port: self.0.get(name)?.port })
            }
        }
    }

    /// Whether a service is known to be in a transaction of this instance.
    pub fn has_open_transaction(&self) -> bool {
        self.0.values().any(|relay| relay.transactions.any())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::future::BoxFuture;
    use muster_core::ids::FunctionName;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;
    use tokio::sync::mpsc;

    use super::*;
    use crate::{Connector, Stream};

    /// `db` returns all that it got once the client has closed its side. Other functions refuse.
    #[derive(Debug)]
    struct Functions;

    impl Connector for Functions {
        fn carry<'a>(
            &'a self,
            to: &'a FunctionName,
            _: Option<u16>,
            client: &'a mut dyn Stream,
        ) -> BoxFuture<'a, io::Result<()>> {
            Box::pin(async move {
                if to.as_str() != "db" {
                    return Err(io::Error::new(io::ErrorKind::ConnectionRefused, "it fails to start"));
                }
                client.write_all(b"hello").await?;
                let mut received = Vec::new();
                client.read_to_end(&mut received).await?;
                client.write_all(&received).await
            })
        }
    }

    #[tokio::test]
    async fn a_pool_reaches_a_function_and_a_refusal_is_a_reset_with_a_line_in_the_log() {
        let function =
            |name: &str| (name.to_owned(), Some(Target::Function { name: name.parse().unwrap(), port: 1 }));
        let services = ["db", "cache"].map(function).into();
        let reach = Reach { services, connector: Some(Arc::new(Functions)), ..Reach::default() };
        let (lines, mut logged) = mpsc::channel(8);
        let log: Log = Arc::new(move |line: String| lines.try_send(line).unwrap());
        let loopback = Loopback::start(&reach, &BTreeMap::new(), &log).unwrap();
        let ports = loopback.ports();
        let connect = async |name: &str| TcpStream::connect((Ipv4Addr::LOCALHOST, ports[name])).await;
        let checks = async {
            let mut pool = Vec::new();
            for _ in 0..150 {
                let mut connection = connect("db").await.unwrap();
                connection.read_exact(&mut [0; 5]).await.unwrap();
                pool.push(connection);
            }
            let mut connection = pool.pop().unwrap();
            connection.write_all(b"query").await.unwrap();
            connection.shutdown().await.unwrap();
            let mut response = String::new();
            connection.read_to_string(&mut response).await.unwrap();
            assert_eq!(response, "query");

            let refused = async { connect("cache").await?.read_to_end(&mut Vec::new()).await };
            assert_eq!(refused.await.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
            let line = logged.recv().await.unwrap();
            assert_eq!(line, "the node cannot connect to the service `cache`: it fails to start");
        };
        tokio::time::timeout(Duration::from_secs(60), checks).await.unwrap();
    }
}
