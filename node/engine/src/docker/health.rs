//! Runs a health check in a container. Docker cannot end one, so a check that hangs stays until its container is removed.

use bollard::Docker;
use bollard::exec::StartExecResults;
use bollard::models::ExecConfig;
use futures_util::TryStreamExt;
use tokio::time::timeout;

use super::api::{READ_DEADLINE, within};
use crate::error::EngineError;
use crate::health::{CHECK_LIMIT, Health, OUTPUT_MAX_BYTES};

const OPERATION: &str = "run the health check";

pub(super) async fn check(
    docker: &Docker,
    container: &str,
    command: &[String],
) -> Result<Health, EngineError> {
    let config = ExecConfig {
        cmd: Some(command.to_vec()),
        attach_stdout: Some(true),
        attach_stderr: Some(true),
        ..ExecConfig::default()
    };
    let id = within(OPERATION, READ_DEADLINE, docker.create_exec(container, config)).await?.id;
    let mut printed = Vec::new();
    if let StartExecResults::Attached { mut output, .. } =
        within(OPERATION, READ_DEADLINE, docker.start_exec(&id, None)).await?
    {
        let reading = async {
            while let Ok(Some(part)) = output.try_next().await {
                if (printed.len() as u64) < OUTPUT_MAX_BYTES {
                    printed.extend(part.into_bytes());
                }
            }
        };
        if timeout(CHECK_LIMIT, reading).await.is_err() {
            return Ok(Health::of(None, &printed));
        }
    }
    let code = within(OPERATION, READ_DEADLINE, docker.inspect_exec(&id)).await?.exit_code;
    Ok(if code.is_some() { Health::of(code, &printed) } else { Health::Unknown })
}
