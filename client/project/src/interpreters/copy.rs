//! Copies the part of an installation that programs need into the layer of dependencies.

use std::fs;
use std::path::{Path, PathBuf};

use tokio::process::Command;

use super::super::platform::{self, Target};
use super::super::tools::{self, Built, cannot_write, output_of};
use super::super::walk;
use super::{Installation, Language};
use crate::failure::Failure;
use crate::terminal::note;

/// How the names of the parts of Python's library begin that are left out.
const UNUSED: [&str; 9] = [
    "__pycache__",
    "_test",
    "_tkinter",
    "config-",
    "idlelib",
    "site-packages",
    "test",
    "tkinter",
    "turtledemo",
];

impl Installation {
    /// Its directory in the package.
    pub(crate) fn packed_as(&self) -> &'static str {
        match self.language {
            Language::Python => ".python",
            Language::Node => ".node",
        }
    }

    /// `complete` gets the parent directory of a new copy.
    pub(crate) async fn pack(
        &self,
        dir: &Path,
        target: &Target,
        built: &mut Built,
        complete: impl AsyncFnOnce(&Path),
    ) -> Result<(), Failure> {
        let to = built.lock(dir).await?.join(format!("{}-interpreter", self.language.key()));
        let copy = to.join(self.packed_as());
        let changed = self.program().metadata().and_then(|found| found.modified()).ok();
        let wanted = format!("{self:?} {changed:?}").into_bytes();
        if !tools::is_current(&to, &wanted) {
            note(&format!("copying {:?} from {}", self.language, self.dir.display()));
            tools::begin(&to)?;
            self.copy(&copy, target).await?;
            complete(&to).await;
            tools::finish(&to, &wanted)?;
        }
        // An interpreter that was compiled for its directory still looks for its libraries there.
        let program = copy.join("bin").join(self.language.program());
        if target.is_native() && !self.libraries(vec![program]).await.is_empty() {
            built.environment.add_path("LD_LIBRARY_PATH", &format!("{}/lib", self.packed_as()));
        }
        built.add_dependencies(self.packed_as(), copy);
        built.left_out.extend(self.dir.strip_prefix(dir).ok().map(Path::to_owned));
        Ok(())
    }

    async fn copy(&self, to: &Path, target: &Target) -> Result<(), Failure> {
        let library = self.dir.join(self.library());
        let is_used = |path: &Path| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            self.language == Language::Node || !UNUSED.iter().any(|start| name.starts_with(start))
        };
        let files =
            if library.is_dir() { walk::files(&library, |path, _| is_used(path))? } else { Vec::new() };
        let mut files: Vec<_> = files.iter().map(|path| library.join(path)).collect();
        let is_binary =
            |path: &PathBuf| path.file_name().is_some_and(|name| name.to_string_lossy().contains(".so"));
        let modules = files.iter().filter(|path| path.extension().is_some_and(|end| end == "so"));
        let binaries = modules.cloned().chain([self.program()]).collect();
        files.extend(if target.is_native() {
            self.libraries(binaries).await
        } else {
            walk::entries(&self.dir.join("lib")).filter(is_binary).collect()
        });
        files.push(self.program());
        let cannot = |why| cannot_write(to, &why);
        for file in files.iter().filter(|file| file.is_file()) {
            let copy = to.join(file.strip_prefix(&self.dir).expect("all files are in the installation"));
            fs::canonicalize(file).and_then(|real| platform::copy(&real, &copy)).map_err(cannot)?;
        }
        if self.language == Language::Node && library.is_dir() {
            for name in ["npm", "npx"].into_iter() {
                let script = format!(
                    "#!/bin/sh\nexec node \"${{0%/*}}/../{}/bin/{name}-cli.js\" \"$@\"\n",
                    self.library()
                );
                platform::write_script(&to.join("bin").join(name), script.as_bytes()).map_err(cannot)?;
            }
        }
        Ok(())
    }

    /// Those of the installation's shared libraries that the binaries load. An environment of conda has many others.
    async fn libraries(&self, binaries: Vec<PathBuf>) -> Vec<PathBuf> {
        let listed = output_of(Command::new("ldd").args(binaries)).await.unwrap_or_default();
        let own = self.dir.join("lib");
        let paths = listed
            .lines()
            .filter_map(|line| Some(Path::new(line.split_once(" => ")?.1.rsplit_once(" (")?.0)));
        let mut found: Vec<_> = paths
            .filter_map(|path| {
                (path.parent()?.canonicalize().ok()? == own).then_some(own.join(path.file_name()?))
            })
            .collect();
        found.sort();
        found.dedup();
        found
    }
}
