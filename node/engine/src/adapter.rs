//! The adapter, which serves HTTP for functions whose program is not a server (`protocol = "stdio"`, `"lines"` or
//! `"lambda"`). It is a program of its own, so that it can run beside the function, in the function's container and
//! with its limits.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use muster_core::functions::Spec;
pub(crate) use muster_image::adapter::default_path;
use muster_image::adapter::missing;

/// The command for a program, behind the adapter if the function needs it.
pub(crate) fn command(adapter: &Path, spec: &Spec, program: PathBuf) -> io::Result<Command> {
    let Some(protocol) = spec.adapted() else { return Ok(Command::new(program)) };
    if !adapter.is_file() {
        return Err(io::Error::other(missing(adapter)));
    }
    let mut command = Command::new(adapter);
    command.arg(protocol).arg(program);
    Ok(command)
}

/// Like `command`, but the files of `tar` are unpacked first. `home` gets those that are not in the working directory.
pub(crate) fn inheriting(adapter: &Path, tar: &Path, home: &Path, command: &Command) -> io::Result<Command> {
    if !adapter.is_file() {
        return Err(io::Error::other(missing(adapter)));
    }
    let mut wrapped = Command::new(adapter);
    wrapped.arg("inherit").args([tar, home]).arg(command.get_program()).args(command.get_args());
    Ok(wrapped)
}

/// The adapter's settings, as environment variables.
pub(crate) fn settings(spec: &Spec) -> BTreeMap<String, String> {
    if spec.adapted().is_none() {
        return BTreeMap::new();
    }
    let mut settings = BTreeMap::from([
        ("MUSTER_CONCURRENCY".to_owned(), spec.concurrency.to_string()),
        ("MUSTER_TIMEOUT_MS".to_owned(), spec.timeout.0.to_string()),
        ("MUSTER_MEMORY_MB".to_owned(), spec.memory_mb.to_string()),
    ]);
    if let Some(idle) = spec.traffic.stream_idle {
        settings.insert("MUSTER_STREAM_IDLE_MS".to_owned(), idle.0.to_string());
    }
    settings
}

/// The adapter, for a container that does not have it. It brings its own libraries, because an image may have others, or none.
#[derive(Debug)]
pub(crate) struct MountedAdapter {
    program: PathBuf,
    /// With the loader. Empty for a static program.
    libraries: Vec<PathBuf>,
}

impl MountedAdapter {
    /// The folder of the container with the adapter's files.
    const FOLDER: &str = "/.muster";
    /// Where the container must have the tar for [`inheriting`](Self::inheriting).
    pub(crate) const INHERITED: &str = "/.muster/inherited.tar";

    pub(crate) async fn find(program: PathBuf) -> io::Result<Self> {
        let find = move || {
            if !program.is_file() {
                return Err(io::Error::other(missing(&program)));
            }
            let libraries =
                muster_image::host_runtime::libraries(std::slice::from_ref(&program))?.into_iter().collect();
            Ok(MountedAdapter { program, libraries })
        };
        tokio::task::spawn_blocking(find).await?
    }

    /// The files to mount: their paths in the container, and on this host.
    pub(crate) fn files(&self) -> impl Iterator<Item = (String, &Path)> {
        self.libraries.iter().chain([&self.program]).map(|file| (Self::inside(file), file.as_path()))
    }

    /// The adapter's command line, which precedes the function's own command.
    pub(crate) fn command(&self, protocol: &str) -> Vec<String> {
        let loader = self.libraries.iter().map(|file| Self::inside(file)).find(|file| file.contains("/ld-"));
        let loading = loader.map(|loader| [loader, "--library-path".to_owned(), Self::FOLDER.to_owned()]);
        loading.into_iter().flatten().chain([Self::inside(&self.program), protocol.to_owned()]).collect()
    }

    /// Precedes a command, so that the inherited files are unpacked first.
    pub(crate) fn inheriting(&self) -> Vec<String> {
        [self.command("inherit"), vec![Self::INHERITED.to_owned(), "/".to_owned()]].concat()
    }

    fn inside(file: &Path) -> String {
        format!("{}/{}", Self::FOLDER, file.file_name().unwrap_or_default().display())
    }
}
