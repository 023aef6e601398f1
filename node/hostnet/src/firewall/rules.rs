//! Reads rules as `iptables -S` lists them.

pub(super) const FORWARD: &str = "FORWARD";
pub(super) const RECEIVED: &str = "INPUT";
/// How deep jumps between chains are followed.
pub(super) const DEPTH_MAX: usize = 8;

pub(super) struct Rules<'a>(pub(super) &'a str);

impl<'a> Rules<'a> {
    /// The rules of a chain, without its name.
    pub(super) fn of(&self, chain: &str) -> Vec<&'a str> {
        let start = format!("-A {chain} ");
        self.0.lines().filter_map(|rule| rule.strip_prefix(&start)).collect()
    }

    /// The index of the chain's first rule that refuses every packet, itself or through other chains.
    pub(super) fn catch_all(&self, chain: &str) -> Option<usize> {
        self.catch_all_within(chain, DEPTH_MAX)
    }

    fn catch_all_within(&self, chain: &str, depth: usize) -> Option<usize> {
        let targets = self.of(chain).into_iter().map(unconditional_target).enumerate();
        let mut reached = targets.take_while(|(_, target)| !matches!(target, Some("ACCEPT" | "RETURN")));
        let refuses = |target: &str| match target {
            // ufw logs there that it blocks the packet.
            "DROP" | "REJECT" | "ufw-after-logging-forward" => true,
            other => depth > 0 && self.catch_all_within(other, depth - 1).is_some(),
        };
        reached.find(|(_, target)| target.is_some_and(refuses)).map(|(index, _)| index)
    }

    /// Whether the chain has this rule where packets get to it.
    pub(super) fn is_reached(&self, chain: &str, rule: &str) -> bool {
        self.of(chain).into_iter().take(self.catch_all(chain).unwrap_or(usize::MAX)).any(|it| it == rule)
    }

    /// Whether packets get to this rule, and no later one could have refused them.
    pub(super) fn is_last(&self, chain: &str, rule: &str) -> bool {
        let reached = self.of(chain).into_iter().take(self.catch_all(chain).unwrap_or(usize::MAX));
        let is_harmless =
            |later: &str| ["-j ACCEPT", "-j LOG", "-j MARK"].iter().any(|it| later.contains(it));
        self.is_reached(chain, rule) && reached.skip_while(|it| *it != rule).all(is_harmless)
    }
}

/// The target of a rule that has no condition but a comment.
fn unconditional_target(rule: &str) -> Option<&str> {
    let rule = match rule.strip_prefix("-m comment --comment ") {
        Some(quoted) if quoted.starts_with('"') => quoted.rsplit_once("\" ")?.1,
        Some(word) => word.split_once(' ')?.1,
        None => rule,
    };
    rule.strip_prefix("-j ").or_else(|| rule.strip_prefix("-g "))?.split(' ').next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rule_that_refuses_everything_is_found() {
        for (table, index) in [
            ("-A FORWARD -j REJECT --reject-with icmp-host-prohibited", Some(0)),
            ("-A FORWARD -d 10.0.0.0/8 -j DROP\n-A FORWARD -j DROP", Some(1)),
            ("-A FORWARD -m comment --comment \"the -j rest\" -j DROP", Some(0)),
            (
                "-A FORWARD -j a\n-A FORWARD -j b\n-A a -j RETURN\n-A a -j DROP\n-A b -g c\n-A c -j DROP",
                Some(1),
            ),
            ("-A FORWARD -j a\n-A a -j a", None),
            ("-A FORWARD -j ACCEPT\n-A FORWARD -j DROP", None),
            ("-P FORWARD DROP\n-A FORWARD -j LOG", None),
        ] {
            assert_eq!(Rules(table).catch_all(FORWARD), index, "{table}");
        }
    }
}
