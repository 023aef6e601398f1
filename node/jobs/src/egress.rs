//! Connects to a receiver outside of the cluster: directly, or through the proxy that the environment names.
//!
//! A proxy resolves names itself, and may get a private address where this node got a public one. So the node asks it for
//! a tunnel to the address that it has checked, unless the operator trusts the proxy to refuse private ones.

use std::net::IpAddr;
use std::time::Duration;

use http::header::{HOST, PROXY_AUTHORIZATION};
use http::{Request, StatusCode};
use hyper::client::conn::http1::handshake;
use hyper_util::rt::TokioIo;
use muster_core::with_causes;
use muster_net::Body;
use muster_outbound::Proxy;
use muster_tls::WebTls;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::Callbacks;
use super::public_address::{self, without_brackets};

/// How long a proxy may take to open one tunnel. It leaves time for another address of the receiver.
const TUNNEL_LIMIT: Duration = Duration::from_secs(10);
const TRUST_PROXY: &str =
    "to let the proxy resolve the name, see `callbacks.trust_proxy` in docs/operations/proxy-and-tls.md";

pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// Clones share the same state.
#[derive(Clone, Debug)]
pub(super) struct Egress {
    settings: Callbacks,
    tls: WebTls,
}

/// The server of a URL.
#[derive(Clone, Copy, Debug)]
pub(super) struct Server<'a> {
    /// An IPv6 address is in brackets.
    pub(super) host: &'a str,
    pub(super) port: u16,
    pub(super) is_secure: bool,
}

pub(super) struct Connection<'a> {
    pub(super) stream: Box<dyn Stream>,
    /// The proxy, if it reads the request and forwards it. `None` in a tunnel.
    pub(super) forwarder: Option<&'a Proxy>,
}

/// What a proxy is asked for.
#[derive(Debug, PartialEq, Eq)]
enum Ask {
    /// The host as the URL names it.
    Host,
    /// The first of these public addresses that it can reach, each with its port.
    Addresses(Vec<String>),
}

impl Egress {
    pub(super) fn new(settings: Callbacks) -> Self {
        Egress { settings, tls: WebTls::default() }
    }

    pub(super) fn with(&self, settings: Callbacks) -> Self {
        Egress { settings, tls: self.tls.clone() }
    }

    /// Refuses a host to which nothing would be sent, as far as that is known now.
    pub(super) async fn check(&self, host: &str) -> Result<(), String> {
        public_address::check(host, self.settings.allow_private).await
    }

    pub(super) async fn connect<'a>(
        &self,
        server: Server<'_>,
        proxy: Option<&'a Proxy>,
    ) -> Result<Connection<'a>, String> {
        let Server { host, port, is_secure } = server;
        let stream: Box<dyn Stream> = match proxy {
            None => Box::new(public_address::connect(host, port, self.settings.allow_private).await?),
            Some(proxy) => match self.ask(server).await? {
                // By default, Squid opens tunnels to port 443 only.
                Ask::Host if !is_secure => {
                    return Ok(Connection { stream: self.dial(proxy).await?, forwarder: Some(proxy) });
                }
                Ask::Host => self.tunnel(proxy, &format!("{host}:{port}")).await?,
                Ask::Addresses(addresses) => self.tunnel_to_any(proxy, &addresses).await?,
            },
        };
        let stream = if is_secure { self.secure(without_brackets(host), stream).await? } else { stream };
        Ok(Connection { stream, forwarder: None })
    }

    async fn ask(&self, Server { host, port, .. }: Server<'_>) -> Result<Ask, String> {
        let Callbacks { allow_private, trust_proxy } = self.settings;
        if allow_private || trust_proxy || without_brackets(host).parse::<IpAddr>().is_ok() {
            return self.check(host).await.map(|()| Ask::Host);
        }
        let found = public_address::find(host, port).await.map_err(|why| format!("{why}; {TRUST_PROXY}"))?;
        let usable = public_address::usable(host, found, false)?;
        Ok(Ask::Addresses(usable.iter().map(ToString::to_string).collect()))
    }

    async fn tunnel_to_any(&self, proxy: &Proxy, addresses: &[String]) -> Result<Box<dyn Stream>, String> {
        let mut problem = String::new();
        for address in addresses {
            match self.tunnel(proxy, address).await {
                Ok(stream) => return Ok(stream),
                Err(why) => problem = why,
            }
        }
        Err(format!("{problem}; {TRUST_PROXY}"))
    }

    /// `target` is a host with a port.
    async fn tunnel(&self, proxy: &Proxy, target: &str) -> Result<Box<dyn Stream>, String> {
        let broken = |error: hyper::Error| with_causes(&error);
        let opening = async {
            let mut request = Request::connect(target).header(HOST, target);
            if let Some(credentials) = proxy.authorization() {
                request = request.header(PROXY_AUTHORIZATION, credentials);
            }
            let request = request.body(Body::empty()).map_err(|error| with_causes(&error))?;
            let stream = TokioIo::new(self.dial(proxy).await?);
            let (mut sender, connection) = handshake::<_, Body>(stream).await.map_err(broken)?;
            tokio::spawn(timeout(TUNNEL_LIMIT, connection.with_upgrades()));
            let response = sender.send_request(request).await.map_err(broken)?;
            match response.status() {
                status if status.is_success() => hyper::upgrade::on(response).await.map_err(broken),
                status @ StatusCode::PROXY_AUTHENTICATION_REQUIRED => {
                    Err(format!("it returned {status}: check the user and password in its URL"))
                }
                status => Err(format!("it returned {status} for a tunnel to {target}")),
            }
        };
        match timeout(TUNNEL_LIMIT, opening).await {
            Ok(opened) => Ok(Box::new(TokioIo::new(opened?))),
            Err(_elapsed) => Err(format!("no tunnel to {target} within {} s", TUNNEL_LIMIT.as_secs())),
        }
    }

    /// The operator has chosen the proxy, so its own address may be private.
    async fn dial(&self, proxy: &Proxy) -> Result<Box<dyn Stream>, String> {
        let stream = TcpStream::connect((proxy.host(), proxy.port())).await;
        let stream = Box::new(stream.map_err(|error| format!("cannot connect to it: {error}"))?);
        if proxy.is_secure() { self.secure(proxy.host(), stream).await } else { Ok(stream) }
    }

    async fn secure(&self, name: &str, stream: Box<dyn Stream>) -> Result<Box<dyn Stream>, String> {
        Ok(Box::new(self.tls.connect(name, stream).await.map_err(|error| with_causes(&error))?))
    }
}

#[cfg(test)]
mod tests {
    use muster_outbound::Rule;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// Nothing is connected to.
    #[tokio::test]
    async fn a_proxy_is_never_asked_for_a_private_host() {
        let guarded = Callbacks::default();
        let trusting = Callbacks { trust_proxy: true, ..Callbacks::default() };
        let open = Callbacks { allow_private: true, ..guarded };
        for (host, settings, expected) in [
            ("11.0.0.1", guarded, Some(Ask::Host)),
            // A proxy might read this spelling in another way.
            ("0xb.1", guarded, Some(Ask::Addresses(vec!["11.0.0.1:80".to_owned()]))),
            ("10.0.0.1", guarded, None),
            ("0xa.1", guarded, None),
            ("[fd00::1]", guarded, None),
            ("localhost", guarded, None),
            ("10.0.0.1", trusting, None),
            ("localhost", trusting, None),
            ("10.0.0.1", open, Some(Ask::Host)),
        ] {
            let asked = Egress::new(settings).ask(Server { host, port: 80, is_secure: false }).await;
            assert_eq!(asked.ok(), expected, "{host} with {settings:?}");
        }
    }

    #[tokio::test]
    async fn a_tunnel_is_opened_to_the_first_address_that_the_proxy_reaches() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://me:p%40ss@{}", listener.local_addr().unwrap());
        let rule = Rule::new(|name| (name == "HTTPS_PROXY").then(|| url.clone()));
        let proxying = async {
            let mut heads = Vec::new();
            for response in ["HTTP/1.1 503 No\r\ncontent-length: 0\r\n\r\n", "HTTP/1.1 200 OK\r\n\r\nhello"] {
                let mut stream = listener.accept().await.unwrap().0;
                let mut head = String::new();
                while !head.ends_with("\r\n\r\n") {
                    head.push(stream.read_u8().await.unwrap().into());
                }
                stream.write_all(response.as_bytes()).await.unwrap();
                heads.push(head);
            }
            heads
        };
        let egress = Egress::new(Callbacks::default());
        let addresses = ["[::1]:1", "127.0.0.1:1"].map(str::to_owned);
        let tunnelling = egress.tunnel_to_any(rule.proxy_for("https://a.invalid").unwrap(), &addresses);
        let both = timeout(3 * TUNNEL_LIMIT, async { tokio::join!(proxying, tunnelling) });
        let (heads, tunnel) = both.await.unwrap();
        for (head, address) in heads.iter().zip(addresses.iter()) {
            assert!(head.starts_with(&format!("CONNECT {address} HTTP/1.1\r\n")), "{head}");
            assert!(head.contains("proxy-authorization: Basic bWU6cEBzcw==\r\n"), "{head}");
        }
        let mut text = String::new();
        tunnel.unwrap().read_to_string(&mut text).await.unwrap();
        assert_eq!(text, "hello");
    }
}
