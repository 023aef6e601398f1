//! The paths that a Dockerfile names. Only the build knows what a word means, so any that could be a path counts.

use std::path::{Path, PathBuf};

use crate::detect::matches;
use crate::walk::rule_lines;

const READS_REPOSITORY: &str =
    r"\bgit\s+(describe|lfs|log|ls-files|rev-list|rev-parse|show|status|submodule|tag)\b";
/// A later stage may copy these from one that has got them from the context.
const OUTPUTS: [&str; 8] = [".next", ".output", "build", "dist", "out", "public", "static", "target"];

/// All are relative to the context, or absolute in the image, and may be patterns.
#[derive(Default)]
pub(super) struct Named {
    /// The sources of `COPY` and `ADD`.
    pub(super) sources: Vec<PathBuf>,
    /// Other words that bring a file or a directory.
    pub(super) wanted: Vec<PathBuf>,
    /// Words that bring only a program. `RUN rm .env` and `RUN mkdir data` ask for nothing.
    pub(super) programs: Vec<PathBuf>,
    pub(super) reads_repository: bool,
}

impl Named {
    pub(super) fn by(dockerfile: &Path) -> Named {
        let lines = rule_lines(dockerfile);
        let lines =
            lines.iter().map(|line| line.trim()).filter(|line| !line.starts_with('#') && !line.is_empty());
        let text = lines.collect::<Vec<_>>().join("\n").replace("\\\n", " ");
        let mut named = Named { reads_repository: matches(READS_REPOSITORY, &text), ..Named::default() };
        for (instruction, rest) in text.lines().filter_map(|line| line.split_once(char::is_whitespace)) {
            named.add(&instruction.to_uppercase(), rest);
        }
        named
    }

    fn add(&mut self, instruction: &str, rest: &str) {
        let listed = rest.find('[').and_then(|at| serde_json::from_str(&rest[at..]).ok());
        let mut words: Vec<String> = listed.or_else(|| shlex::split(rest)).unwrap_or_default();
        if matches!(instruction, "COPY" | "ADD") {
            words.pop();
            if !rest.contains("--from=") {
                return self.sources.extend(words.iter().map(|word| path(word.trim_start_matches('/'))));
            }
            let output = |word: &String| {
                Path::new(word).iter().skip_while(|part| !OUTPUTS.iter().any(|it| it == part)).collect()
            };
            self.wanted.extend(words.iter().map(output));
        }
        for word in words.iter().flat_map(|word| word.split([' ', ',', ';'])) {
            let (key, value) = word.rsplit_once('=').unwrap_or(("", word));
            let is_wanted = matches!(instruction, "ARG" | "CMD" | "ENTRYPOINT") || key.ends_with("source");
            let list =
                if is_wanted && !value.starts_with('/') { &mut self.wanted } else { &mut self.programs };
            list.push(path(value));
        }
    }
}

pub(super) fn path(word: &str) -> PathBuf {
    Path::new(word).iter().filter(|part| *part != ".").collect()
}
