//! The example function. A node starts it as `muster dev serve-hello`, so it needs no other program and no image.

use muster_core::with_causes;
use muster_runtime::{Failure as Refusal, Request, read_body};

use super::Failure;

const BODY_BYTES_MAX: usize = 4096;

pub(super) async fn serve() -> Result<(), Failure> {
    muster_runtime::serve(greet).await.map_err(|error| Failure::failed(with_causes(&error)))
}

/// Greets the name in the body.
async fn greet(request: Request) -> Result<String, Refusal> {
    let body = read_body(request.into_body(), BODY_BYTES_MAX).await?;
    let name = String::from_utf8_lossy(&body);
    let name = Some(name.trim()).filter(|name| !name.is_empty()).unwrap_or("world");
    Ok(format!("Hello, {name}!\n"))
}
