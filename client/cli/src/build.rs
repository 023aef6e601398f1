//! `muster build`: from a function's folder to an image, without a container tool.

use std::fs::{self, File};
use std::io::BufWriter;
use std::path::PathBuf;

use muster_client::api::Protocol;
use muster_core::with_causes;
use muster_image::package::StoredPackage;

use super::failure::Failure;
use super::output::{Output, note};
use super::project::{self, BUILD_DIR, Project};
use super::shell::quoted;

/// Build a container image of the function in a directory, without Docker
///
/// The image has the function, its dependencies and this machine's interpreter. So it runs on nodes that have no interpreter,
/// and in any container engine.
#[derive(clap::Args)]
#[command(after_help = "Examples:\n  muster build hello\n  muster build --tag shop/hello:2")]
pub(super) struct Arguments {
    /// Directory with a `function.toml` that has a `command`
    #[arg(default_value = ".", value_name = "DIR")]
    dir: PathBuf,
    /// The name of the image [default: muster/FUNCTION:latest]
    #[arg(long, short, value_name = "NAME")]
    tag: Option<String>,
}

#[tokio::main(flavor = "current_thread")]
pub(super) async fn run(output: &Output, arguments: Arguments) -> Result<(), Failure> {
    let dir = project::folder(&arguments.dir)?;
    let project = Project::build(&dir, None).await?;
    project.warn();
    let Project { name, mut spec, files, .. } = project;
    let Some((files, command)) = files.zip(spec.command.take()) else {
        return Err(Failure::Usage("the function has an `image` already: `muster up` deploys it".into()));
    };
    let command = match spec.protocol {
        Protocol::Http | Protocol::H2c | Protocol::None | Protocol::Tcp => {
            muster_image::start::expand(&command, ([0; 4], spec.port).into())
        }
        _ => command,
    };
    let image = arguments.tag.unwrap_or_else(|| format!("muster/{}:latest", name.to_lowercase()));
    let protocol = match spec.protocol {
        Protocol::Http
            if command.first().is_some_and(|program| program == muster_core::functions::FILE_SERVER) =>
        {
            Some("static")
        }
        Protocol::Stdio => Some("stdio"),
        Protocol::Lines => Some("lines"),
        Protocol::Http | Protocol::H2c | Protocol::Lambda | Protocol::None | Protocol::Tcp => None,
    };
    if protocol.is_some() {
        // The adapter is in the image, so the cluster sees a server.
        spec.protocol = Protocol::Http;
        spec.env.insert("MUSTER_CONCURRENCY".into(), spec.concurrency.to_string());
        spec.env.insert("MUSTER_TIMEOUT_MS".into(), spec.timeout_ms.to_string());
        if let Some(idle_ms) = spec.stream_idle_ms {
            spec.env.insert("MUSTER_STREAM_IDLE_MS".into(), idle_ms.to_string());
        }
    }
    spec.image = Some(image.clone());

    let [archive, file] = ["image.tar", "image.toml"].map(|name| arguments.dir.join(BUILD_DIR).join(name));
    fs::create_dir_all(dir.join(BUILD_DIR)).map_err(cannot)?;
    let package = tempfile::NamedTempFile::new().map_err(cannot)?;
    files.pack(package.as_file())?;
    let stored = StoredPackage::new(package.path(), files.changed_at());
    let to = BufWriter::new(File::create(&archive).map_err(cannot)?);
    muster_image::build_image(&image, &stored, &command, protocol, to).map_err(cannot)?;
    fs::write(&file, format!("name = {name:?}\n{}", toml::to_string(&spec).map_err(cannot)?))
        .map_err(cannot)?;
    note(&format!("the image `{image}` is built. This deploys it:"));
    let built = serde_json::json!({ "image": image, "archive": archive, "file": file });
    output.show(&built, || {
        format!("muster deploy -f {} --image-archive {} --wait", quoted(&file), quoted(&archive))
    })
}

fn cannot(error: impl std::error::Error + 'static) -> Failure {
    Failure::failed(format!("cannot build the image: {}", with_causes(&error)))
}
