//! Containers and stacks between the API and the state.

use muster_api as api;
use muster_core::functions::{Container, InvalidSpec, Restart, Stack};
use muster_core::ids::PackageDigest;

pub(super) fn from_api(container: api::Container) -> Result<Container, InvalidSpec> {
    let files = container.files.as_deref().map(str::parse::<PackageDigest>).transpose();
    let files =
        files.map_err(|error| InvalidSpec { field: "container.files".into(), problem: error.rule.into() })?;
    Ok(Container {
        entrypoint: container.entrypoint,
        args: container.args,
        working_dir: container.working_dir,
        user: container.user,
        host_name: container.host_name,
        stop_signal: container.stop_signal,
        memory_grows: container.memory_grows,
        mounts: container.mounts,
        files,
        read_only: container.read_only.into_iter().collect(),
    })
}

pub(super) fn to_api(container: Container) -> api::Container {
    api::Container {
        entrypoint: container.entrypoint,
        args: container.args,
        working_dir: container.working_dir,
        user: container.user,
        host_name: container.host_name,
        stop_signal: container.stop_signal,
        memory_grows: container.memory_grows,
        mounts: container.mounts,
        files: container.files.map(|package| package.to_string()),
        read_only: container.read_only.into_iter().collect(),
    }
}

pub(super) fn stack_from_api(stack: api::Stack) -> Stack {
    Stack {
        aliases: stack.aliases,
        after: stack.after.into_iter().collect(),
        apart_from: stack.apart_from.into_iter().collect(),
        volumes_of: stack.volumes_of,
        restart: match stack.restart {
            api::Restart::Always => Restart::Always,
            api::Restart::OnFailure => Restart::OnFailure,
            api::Restart::No => Restart::No,
        },
    }
}

pub(super) fn stack_to_api(stack: Stack) -> api::Stack {
    api::Stack {
        aliases: stack.aliases,
        after: stack.after.into_iter().collect(),
        apart_from: stack.apart_from.into_iter().collect(),
        volumes_of: stack.volumes_of,
        restart: match stack.restart {
            Restart::Always => api::Restart::Always,
            Restart::OnFailure => api::Restart::OnFailure,
            Restart::No => api::Restart::No,
        },
    }
}
