//! Finds the workspace of uv or npm to which a project belongs.

use std::path::{Path, PathBuf};

use ignore::gitignore::GitignoreBuilder;

use super::walk;
use crate::failure::Failure;

#[derive(Debug)]
pub(super) struct Workspace {
    pub(super) root: PathBuf,
    /// Their directories, with the root's.
    pub(super) members: Vec<PathBuf>,
}

impl Workspace {
    /// A project outside of any workspace is its own. Members have the file `manifest`. `patterns` gives the globs with which a
    /// directory lists its members; one with a leading `!` excludes some.
    pub(super) fn of(
        dir: &Path,
        manifest: &str,
        patterns: fn(&Path) -> Vec<String>,
    ) -> Result<Workspace, Failure> {
        for root in dir.ancestors() {
            let patterns = patterns(root);
            let mut globs = GitignoreBuilder::new("");
            for pattern in &patterns {
                let (sign, path) =
                    pattern.strip_prefix('!').map_or(("", pattern.as_str()), |path| ("!", path));
                // An invalid pattern matches nothing.
                let _invalid = globs.add_line(None, &format!("{sign}/{}", path.trim_start_matches("./")));
            }
            let Some(globs) = globs.build().ok().filter(|globs| !globs.is_empty()) else { continue };
            let is_member = |path: &Path| globs.matched(path, true).is_ignore();
            if root != dir && !dir.strip_prefix(root).is_ok_and(is_member) {
                continue;
            }
            let depth = |pattern: &String| {
                if pattern.contains("**") { usize::MAX } else { pattern.split('/').count() }
            };
            let depth_max = patterns.iter().map(depth).max().unwrap_or(0);
            let manifests = walk::files(root, |path, kind| {
                if kind.is_dir() {
                    let is_tools = [".git", ".venv", walk::BUILD_DIR, "node_modules"]
                        .iter()
                        .any(|name| path.ends_with(name));
                    !is_tools && path.iter().count() <= depth_max && root.join(path).read_dir().is_ok()
                } else {
                    path.ends_with(manifest) && path.parent().is_some_and(is_member)
                }
            })?;
            let members = manifests.iter().filter_map(|path| Some(root.join(path.parent()?)));
            return Ok(Workspace {
                root: root.to_owned(),
                members: members.chain([root.to_owned()]).collect(),
            });
        }
        Ok(Workspace { root: dir.to_owned(), members: vec![dir.to_owned()] })
    }
}
