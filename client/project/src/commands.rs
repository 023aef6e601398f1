//! Which programs the commands of a function start, as far as their words tell.

use std::collections::BTreeSet;
use std::path::Path;

use super::tools;
use crate::function_file::FunctionFile;

/// A larger file is no start script.
const SCRIPT_BYTES_MAX: u64 = 64 << 10;

/// The words of `command`, `release`, the workers and the accessories that run the app's code, and of the project's shell scripts that they name.
#[derive(Debug, Default)]
pub(super) struct Words(BTreeSet<String>);

impl Words {
    pub(super) fn of(dir: &Path, file: &FunctionFile) -> Words {
        Words::of_lines(dir, lines_of(file))
    }

    /// Without those of scripts.
    pub(super) fn given(file: &FunctionFile) -> Words {
        let mut words = Words::default();
        lines_of(file).for_each(|line| words.add(line));
        words
    }

    pub(super) fn of_lines<'a>(dir: &Path, lines: impl Iterator<Item = &'a String>) -> Words {
        let mut words = Words::default();
        lines.for_each(|line| words.add(line));
        for path in words.0.clone().iter().map(|word| dir.join(word)) {
            let is_small =
                path.metadata().is_ok_and(|found| found.is_file() && found.len() <= SCRIPT_BYTES_MAX);
            if !is_small || !path.starts_with(dir) {
                continue;
            }
            let text = tools::read_lines(&path).unwrap_or_default();
            let shebang = text.lines().next().and_then(|line| line.strip_prefix("#!")).unwrap_or_default();
            words.add(shebang);
            if shebang.split(' ').any(|word| word.ends_with("sh"))
                || path.extension().is_some_and(|end| end == "sh")
            {
                text.lines()
                    .filter(|line| !line.trim_start().starts_with('#'))
                    .for_each(|line| words.add(line));
            }
        }
        words
    }

    pub(super) fn add(&mut self, line: &str) {
        let words = line.split(|letter: char| letter.is_whitespace() || ";&|()`'\"=".contains(letter));
        self.0.extend(words.map(str::to_owned));
    }

    pub(super) fn has(&self, word: &str) -> bool {
        self.0.contains(word)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(String::as_str)
    }

    /// Words such as `python3` and `/usr/bin/python3.11`.
    pub(super) fn pythons(&self) -> impl Iterator<Item = &str> {
        self.iter().filter(|word| {
            let name = word.rsplit('/').next().unwrap_or_default();
            name == "python" || name.starts_with("python3")
        })
    }
}

pub(crate) fn lines_of(file: &FunctionFile) -> impl Iterator<Item = &String> {
    let workers = file.spec.workers.values().map(|worker| &worker.command);
    let accessories = file.spec.accessories.values().filter(|accessory| accessory.runs_code_of_app());
    let commands = file.spec.command.iter().chain(workers).chain(accessories.flat_map(|it| &it.command));
    commands.flatten().chain(&file.spec.release)
}

/// Whether `command` begins with a shell or its script, which may start any interpreter.
pub(crate) fn is_shell_script(spec: &muster_api::FunctionSpec) -> bool {
    let program = spec.command.iter().flatten().next();
    program.is_some_and(|program| crate::detect::matches(r"(^|/)(ba)?sh$|\.sh$", program))
}
