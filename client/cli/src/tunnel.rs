//! `muster tunnel`: reach a TCP function from this machine.

use std::net::Ipv4Addr;
use std::time::Duration;

use muster_client::Client;
use serde_json::json;
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};

use super::completion;
use super::context::Context;
use super::failure::{ErrorContext, Failure};
use super::output::note;

/// The pause after a failed accept, for example without free files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Connect a local port to a database or another TCP function
///
/// Prints the local address, and passes connections on until Ctrl-C. It listens only on 127.0.0.1, where every user of this
/// machine can connect with your right to invoke the function.
#[derive(clap::Args)]
pub(super) struct Arguments {
    /// A function with `protocol = "tcp"`, or an accessory such as `shop-db`
    #[arg(add = completion::functions())]
    name: String,
    /// The port to listen on [default: a free one]
    local_port: Option<u16>,
}

pub(super) async fn run(context: &Context, arguments: Arguments) -> Result<(), Failure> {
    let Arguments { name, local_port } = arguments;
    let port = local_port.unwrap_or(0);
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))
        .await
        .map_err(|error| Failure::failed(format!("cannot listen on port {port}: {error}")))?;
    // Clients such as psql could only say that the connection was closed.
    context.client.connect(&name).await.doing(format_args!("connect to `{name}`"))?;
    let address = listener.local_addr()?.to_string();
    context.output.show(&json!({ "address": address }), || address.clone())?;
    note(&format!("connections to this address go to `{name}`; stop with Ctrl-C"));
    loop {
        let Ok((local, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_PAUSE).await;
            continue;
        };
        let client = context.client.clone();
        let name = name.clone();
        tokio::spawn(async move {
            if let Err(failure) = pass_on(local, &client, &name).await {
                note(&format!("warning: {failure}"));
            }
        });
    }
}

async fn pass_on(mut local: TcpStream, client: &Client, name: &str) -> Result<(), Failure> {
    let _works_without = local.set_nodelay(true);
    // Without a reset, the client might take a connection that broke for one that is complete.
    let connected = client.connect(name).await.inspect_err(|_| _ = local.set_zero_linger());
    let mut remote = connected.doing(format_args!("connect to `{name}`"))?;
    if let Err(error) = copy_bidirectional(&mut local, &mut remote).await {
        let _is_closed = local.set_zero_linger();
        return Err(Failure::failed(format!("a connection to `{name}` broke: {error}")));
    }
    Ok(())
}
