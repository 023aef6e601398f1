//! The commands of the operator's guide.

use std::collections::BTreeSet;

const GUIDE: &str = include_str!("../../../docs/operations/failures.md");

pub(super) struct Guide {
    blocks: BTreeSet<String>,
    used: BTreeSet<String>,
}

impl Guide {
    /// Collects the indented code blocks.
    pub(super) fn read() -> Self {
        let code = GUIDE.split("\n\n").filter(|paragraph| paragraph.starts_with("    "));
        let blocks = code.map(|block| block.lines().map(str::trim).collect::<Vec<_>>().join("\n"));
        Guide { blocks: blocks.collect(), used: BTreeSet::new() }
    }

    /// The one block that contains `part`.
    pub(super) fn block(&mut self, part: &str) -> String {
        let found: Vec<&String> = self.blocks.iter().filter(|block| block.contains(part)).collect();
        let [block] = found[..] else { panic!("the guide must have one block with `{part}`: {found:?}") };
        self.used.insert(block.clone());
        block.clone()
    }

    pub(super) fn assert_all_used(&self) {
        assert_eq!(self.used, self.blocks, "the guide has commands that the drill does not run");
    }
}
