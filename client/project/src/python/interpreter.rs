//! The Python that runs a function, and the nearest one on this machine, which installs and compiles for it.

use std::path::{Path, PathBuf};

use serde::Deserialize;
use serde_json::{Value, json};
use tokio::process::Command;
use tokio::sync::OnceCell;

use super::super::interpreters::{Chosen, Language, installations};
use super::super::platform::{self, Target};
use super::super::range::dotted;
use super::super::tools::output_of;

/// On Windows, `python3` only opens the app store.
pub(super) const PYTHON: &str = if cfg!(windows) { "python" } else { "python3" };
const ASK: &str = "
import sys
sys.path = [folder for folder in sys.path if folder]
import importlib.util, json, os, platform
print(json.dumps(dict(program=sys.executable, real=os.path.realpath(sys.executable), version=sys.version_info[:3],
    glibc=platform.libc_ver()[1], has_pip=bool(importlib.util.find_spec('pip')))))
";

pub(crate) struct Interpreter {
    chosen: Chosen,
    pub(super) target: Target,
    local: OnceCell<Option<Local>>,
}

#[derive(Clone, Deserialize)]
pub(super) struct Local {
    /// Not a shim, which would choose another version in the project's directory.
    pub(super) program: PathBuf,
    /// Outside of any virtual environment.
    pub(super) real: PathBuf,
    version: Vec<u64>,
    glibc: String,
    pub(super) has_pip: bool,
}

impl Local {
    async fn ask(program: impl AsRef<Path>) -> Option<Local> {
        serde_json::from_str(&output_of(Command::new(program.as_ref()).args(["-Ec", ASK])).await?).ok()
    }

    pub(super) fn series(&self) -> String {
        dotted(&self.version, 2)
    }
}

impl Interpreter {
    pub(super) fn new(chosen: Chosen, target: &Target) -> Self {
        Interpreter { chosen, target: target.clone(), local: OnceCell::new() }
    }

    pub(super) async fn of_this_machine(&self) -> Interpreter {
        let target = Target::new(None);
        Interpreter {
            chosen: Chosen::of_nodes(PYTHON, &target),
            target,
            local: self.local().await.cloned().into(),
        }
    }

    pub(super) async fn local(&self) -> Option<&Local> {
        self.local.get_or_init(|| self.find_local()).await.as_ref()
    }

    async fn find_local(&self) -> Option<Local> {
        if let Some(packed) = self.chosen.packed.as_ref()
            && self.target.is_native()
        {
            return Local::ask(packed.program()).await;
        }
        let default = Local::ask(PYTHON).await;
        let wanted = dotted(&self.chosen.version, 2);
        if wanted.is_empty() || default.as_ref().is_some_and(|local| local.series() == wanted) {
            return default;
        }
        if let Some(named) = Local::ask(format!("python{wanted}")).await {
            return Some(named);
        }
        let others = installations(Language::Python, &Target::new(None)).await;
        match others.iter().find(|found| dotted(&found.version, 2) == wanted) {
            Some(found) => Local::ask(found.program()).await.or(default),
            None => default,
        }
    }

    /// If the nodes name none, that of this machine.
    pub(super) async fn version(&self) -> &[u64] {
        if self.chosen.version.is_empty() {
            self.local().await.map_or(&[3], |local| &local.version)
        } else {
            &self.chosen.version
        }
    }

    /// Such as `3.11`.
    pub(super) async fn series(&self) -> String {
        dotted(self.version().await, 2)
    }

    /// This machine's program, if it has the nodes' version. Only then does its bytecode suit them.
    pub(super) async fn same_version(&self) -> Option<&Path> {
        let series = self.series().await;
        self.local().await.filter(|local| local.series() == series).map(|local| local.program.as_path())
    }

    /// Whether what is installed for the nodes runs here.
    pub(super) async fn runs_here(&self) -> bool {
        (self.target.is_this_machine || self.target.is_native()) && self.same_version().await.is_some()
    }

    /// Whether what is compiled here runs on the nodes.
    pub(super) async fn is_native(&self) -> bool {
        let here = self.local().await.and_then(|local| platform::glibc_minor(&local.glibc));
        self.runs_here().await && here.zip(self.target.glibc).is_none_or(|(here, there)| here <= there)
    }

    /// The nodes' values of the markers of PEP 508. `None` if they are those of this machine.
    pub(super) async fn markers(&self) -> Option<Value> {
        let version = self.version().await;
        if self.is_native().await
            && self.local().await.is_some_and(|local| local.version.starts_with(version))
        {
            return None;
        }
        Some(json!({
            "python_version": dotted(version, 2),
            "python_full_version": dotted(version, 3),
            "implementation_version": dotted(version, 3),
            "implementation_name": "cpython",
            "platform_python_implementation": "CPython",
            "os_name": "posix",
            "sys_platform": "linux",
            "platform_system": "Linux",
            "platform_machine": self.target.architecture,
        }))
    }

    /// Differs whenever an installation would.
    pub(super) async fn describe(&self) -> String {
        let foreign = (!self.is_native().await).then_some((&self.target.architecture, self.target.glibc));
        format!("{:?} {:?} {foreign:?}", self.version().await, self.local().await.map(Local::series))
    }
}
