//! Runs the [guard](crate::guard) in a container, because systemd kills all processes of the node's unit with the node.

use std::path::Path;

use bollard::Docker;
use bollard::models::{ContainerStateStatusEnum as Status, Mount, MountBindOptions};
use futures_util::future::join_all;
use muster_core::ids::{ClusterId, InstanceId};

use super::api::{CREATE_DEADLINE, PROBE_DEADLINE, docker_status, within};
use super::container::{self, read_only_mount};
use super::{DockerEngine, client, pause_image};
use crate::adapter::MountedAdapter;
use crate::error::EngineError;
use crate::guard::{ARGUMENT, Guard, Site, unreached};

impl DockerEngine {
    pub(super) async fn start_guard_container(&self, guard: &Guard) -> Result<(), EngineError> {
        let program = MountedAdapter::find(guard.program.clone()).await.map_err(unreached)?;
        let directory = guard.directory.canonicalize().map_err(unreached)?;
        let socket =
            Path::new(&super::socket_path(self.socket.as_deref())).canonicalize().map_err(unreached)?;

        let mut mounts: Vec<Mount> =
            program.files().map(|(inside, file)| read_only_mount(file, &inside)).collect();
        mounts.push(Mount { read_only: None, ..read_only_mount(&directory, "/guard") });
        // The whole directory, because Docker makes a new socket when it restarts.
        mounts.push(Mount {
            bind_options: Some(MountBindOptions { non_recursive: Some(true), ..MountBindOptions::default() }),
            ..read_only_mount(socket.parent().unwrap_or(&socket), "/docker")
        });
        let socket = format!("/docker/{}", socket.file_name().unwrap_or_default().display());
        let mut command = program.command(ARGUMENT);
        command.push(serde_json::json!(Site::Containers { cluster: self.cluster, socket }).to_string());

        let mut body = container::pause_body(self.cluster, self.node, "none");
        body.labels.get_or_insert_default().insert(container::ROLE.to_owned(), "guard".to_owned());
        body.entrypoint = Some(command);
        body.working_dir = Some("/guard".to_owned());
        body.user = Some("0".to_owned());
        let host = body.host_config.get_or_insert_default();
        host.mounts = Some(mounts);
        // The directory belongs to the node's user, and neither a user namespace nor SELinux may hide the sockets.
        host.cap_add = Some(vec!["DAC_OVERRIDE".to_owned()]);
        host.userns_mode = Some("host".to_owned());
        host.security_opt.get_or_insert_default().push("label=disable".to_owned());
        host.memory = None;
        host.memory_swap = None;
        host.cpu_shares = None;
        host.auto_remove = Some(true);

        if let Some(pause_program) = self.pause_program {
            pause_image::ensure(&self.docker, pause_program).await?;
        }
        let name = format!("muster-{}-guard-{}", self.cluster, self.node);
        self.remove(&name).await?;
        self.create(&name, pause_image::IMAGE, body).await?;
        within("start the guard", CREATE_DEADLINE, self.docker.start_container(&name, None)).await.map(drop)
    }
}

/// For the guard. Returns whether each instance is paused or gone.
pub(crate) async fn pause_without_node(socket: &str, cluster: ClusterId, instances: &[InstanceId]) -> bool {
    let Ok(docker) = client(Some(socket)) else { return false };
    let pauses = instances.iter().map(|instance| pause(&docker, container::name(cluster, *instance)));
    !join_all(pauses).await.contains(&false)
}

async fn pause(docker: &Docker, name: String) -> bool {
    match within("inspect the container", PROBE_DEADLINE, docker.inspect_container(&name, None)).await {
        Ok(found) => match found.state.and_then(|state| state.status) {
            Some(Status::PAUSED | Status::EXITED | Status::STOPPED | Status::DEAD | Status::REMOVING) => true,
            // This fails until Docker has finished a start that the node had asked for.
            _ => within("pause the container", PROBE_DEADLINE, docker.pause_container(&name)).await.is_ok(),
        },
        Err(error) => docker_status(&error) == Some(404),
    }
}
