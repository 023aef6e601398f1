//! Runs uv or pip for the nodes' Python, which may differ from this machine's.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use muster_client::api::FunctionSpec;
use tokio::process::Command;
use tokio::sync::OnceCell;

use super::super::super::failure::Failure;
use super::super::super::output::note;
use super::super::platform::{self, Target};
use super::super::tools::{self, cannot_write, check};
use super::Dependencies;

/// On Windows, `python3` only opens the app store.
const PYTHON: &str = if cfg!(windows) { "python" } else { "python3" };
const ASK: &str = "import os, sys; print('%d.%d' % sys.version_info[:2], flush=True); print(os.confstr('CS_GNU_LIBC_VERSION'))";
/// The minor versions of glibc 2 for which uv knows a platform.
const UV_GLIBC: [u32; 12] = [17, 28, 31, 32, 33, 34, 35, 36, 37, 38, 39, 40];
/// pip's settings for private indexes, and the variables with which uv takes them.
const INDEX_SETTINGS: [(&str, &str); 5] = [
    ("index-url", "UV_INDEX_URL"),
    ("extra-index-url", "UV_EXTRA_INDEX_URL"),
    ("find-links", "UV_FIND_LINKS"),
    ("trusted-host", "UV_INSECURE_HOST"),
    ("cert", "SSL_CERT_FILE"),
];

/// The Python that runs a function, and the nearest one on this machine.
pub(in super::super) struct Interpreter {
    target: Target,
    local: OnceCell<Option<Local>>,
}

struct Local {
    program: String,
    version: String,
    glibc: Option<u32>,
}

impl Local {
    async fn ask(program: &str) -> Option<Local> {
        let output = Command::new(program).args(["-ISc", ASK]).stdin(Stdio::null()).output().await.ok()?;
        let text = String::from_utf8(output.stdout).ok()?;
        let mut words = text.split_whitespace();
        let version = words.next().filter(|version| version.starts_with("3."))?.to_owned();
        Some(Local {
            program: program.to_owned(),
            version,
            glibc: words.nth(1).and_then(platform::glibc_minor),
        })
    }
}

impl Interpreter {
    pub(in super::super) fn new(spec: &FunctionSpec, target: &Target) -> Self {
        let program = spec.command.iter().flatten().next().and_then(|program| program.rsplit('/').next());
        let named = program
            .and_then(|program| program.strip_prefix("python"))
            .filter(|version| version.starts_with("3."));
        let python = named.map(str::to_owned).or(target.python.clone());
        Interpreter { target: Target { python, ..target.clone() }, local: OnceCell::new() }
    }

    async fn local(&self) -> Option<&Local> {
        let find = async || {
            let default = Local::ask(PYTHON).await;
            match &self.target.python {
                Some(wanted) if default.as_ref().is_none_or(|local| local.version != *wanted) => {
                    Local::ask(&format!("python{wanted}")).await.or(default)
                }
                _ => default,
            }
        };
        self.local.get_or_init(find).await.as_ref()
    }

    /// This machine's program, if it has the nodes' version. Only then does its bytecode suit them.
    pub(super) async fn same_version(&self) -> Option<&str> {
        let is_same =
            |local: &&Local| self.target.python.as_ref().is_none_or(|wanted| *wanted == local.version);
        self.local().await.filter(is_same).map(|local| local.program.as_str())
    }

    /// Whether what is compiled here runs on the nodes.
    async fn is_native(&self) -> bool {
        let is_newer = self
            .local()
            .await
            .and_then(|local| local.glibc)
            .zip(self.target.glibc)
            .is_some_and(|(here, there)| here > there);
        self.target.is_native() && !is_newer && self.same_version().await.is_some()
    }

    /// Differs whenever an installation would.
    pub(super) async fn describe(&self) -> String {
        let local = self.local().await.map(|local| &local.version);
        format!("{local:?} {:?}", (!self.is_native().await).then_some(&self.target))
    }

    pub(super) async fn install(
        &self,
        dir: &Path,
        needs: &Dependencies,
        packages: &Path,
    ) -> Result<(), Failure> {
        let mut arguments = vec!["--quiet".into(), "--target".into(), packages.to_owned()];
        for (option, name, lines) in
            [("-r", "requirements.txt", &needs.requirements), ("-c", "constraints.txt", &needs.constraints)]
        {
            if !lines.is_empty() {
                let path = packages.with_file_name(name);
                // Without the mark, pip reads the file in the system's encoding.
                fs::write(&path, format!("\u{feff}{}\n", lines.join("\n")))
                    .map_err(|why| cannot_write(&path, &why))?;
                // uv splits this argument at spaces.
                arguments.extend([option.into(), path.strip_prefix(dir).unwrap_or(&path).to_owned()]);
            }
        }
        let (local, is_native) = (self.local().await, self.is_native().await);
        if !is_native {
            let python =
                self.target.python.as_deref().or(local.map(|local| local.version.as_str())).unwrap_or("3");
            let here =
                local.map_or_else(|| "no Python".to_owned(), |local| format!("Python {}", local.version));
            note(&format!(
                "choosing wheels for the nodes' Python {python} on {} Linux; this machine has {here}",
                self.target.architecture
            ));
            arguments.push(format!("--python-version={python}").into());
        }
        let python = local.map_or(PYTHON, |local| &local.program);
        let mut installers = Vec::new();
        if platform::is_installed("uv") {
            installers.push(self.uv(python, is_native).await);
        }
        installers.push(self.pip(python, is_native));
        let mut result = Ok(());
        for mut installer in installers {
            if result.is_err() {
                note("uv has failed: trying pip");
                tools::begin(packages)?;
            }
            // Paths in the files are relative to the function's folder.
            installer.args(&arguments).current_dir(dir);
            result = check(installer, needs.file).await;
            if result.is_ok() {
                break;
            }
        }
        result
    }

    fn pip(&self, python: &str, is_native: bool) -> Command {
        let mut pip = Command::new(python);
        pip.args([
            "-m",
            "pip",
            "install",
            "--disable-pip-version-check",
            "--no-compile",
            "--no-warn-conflicts",
        ]);
        pip.env("PIP_ROOT_USER_ACTION", "ignore");
        if !is_native {
            // pip takes no older platform than those that it is given, and builds nothing for another one.
            let platforms =
                (17..=self.target.glibc_or_default()).rev().map(|minor| format!("manylinux_2_{minor}"));
            let platforms = platforms.chain(["manylinux2014", "linux"].map(str::to_owned));
            pip.args(platforms.map(|name| format!("--platform={name}_{}", self.target.architecture)));
            pip.arg("--only-binary=:all:");
        }
        pip
    }

    async fn uv(&self, python: &str, is_native: bool) -> Command {
        let mut uv = Command::new("uv");
        // Without `--reinstall`, uv keeps its build of a local package whose code has changed.
        uv.args(["pip", "install", "--link-mode=copy", "--reinstall", "--no-sources"]);
        if self.local().await.is_some() {
            uv.args(["--python", python]);
        }
        if !is_native {
            let glibc = UV_GLIBC
                .into_iter()
                .rfind(|minor| *minor <= self.target.glibc_or_default())
                .unwrap_or(UV_GLIBC[0]);
            uv.arg(format!("--python-platform={}-manylinux_2_{glibc}", self.target.architecture));
        }
        // uv does not read pip's settings, and would look for private packages in the public index.
        let listed =
            Command::new(python).args(["-m", "pip", "config", "list"]).stdin(Stdio::null()).output().await;
        let listed =
            listed.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default();
        let setting = |name: &str| {
            let mut sections = [":env:", "install", "global"].into_iter();
            let line = sections.find_map(|section| {
                listed.lines().find_map(|line| line.strip_prefix(&format!("{section}.{name}=")))
            });
            line.map(|value| value.trim_matches('\'').replace("\\n", " ").trim().to_owned())
        };
        for (name, variable) in
            INDEX_SETTINGS.into_iter().filter(|(_, variable)| std::env::var_os(variable).is_none())
        {
            uv.envs(setting(name).map(|value| (variable, value)));
        }
        uv.args(
            setting("no-index")
                .filter(|value| !["0", "false", "no", "off"].contains(&value.as_str()))
                .map(|_| "--no-index"),
        );
        uv
    }
}
