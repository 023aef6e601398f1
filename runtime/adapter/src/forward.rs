//! Passes connections on to a port of another service, so that this port has a host name of its own.

use std::convert::Infallible;
use std::io;

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};

/// `to` is `HOST:PORT`.
pub(crate) async fn serve(to: &str) -> io::Result<Infallible> {
    let variable = |name: &str| std::env::var(name).ok();
    let host = variable("MUSTER_BIND_ADDRESS").unwrap_or_else(|| "0.0.0.0".to_owned());
    let listener = TcpListener::bind(format!("{host}:{}", variable("PORT").unwrap_or_default())).await?;
    loop {
        let (client, _) = listener.accept().await?;
        tokio::spawn(pass_on(client, to.to_owned()));
    }
}

async fn pass_on(mut client: TcpStream, to: String) -> io::Result<()> {
    let mut server = TcpStream::connect(to).await?;
    [&client, &server].into_iter().try_for_each(|stream| stream.set_nodelay(true))?;
    // A response that breaks off must not look complete.
    copy_bidirectional(&mut client, &mut server).await.map(drop).or_else(|_| client.set_zero_linger())
}
