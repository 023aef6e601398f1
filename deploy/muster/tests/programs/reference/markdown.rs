//! Turns help texts and doc comments into Markdown.

/// Escapes what Markdown would interpret outside of code spans, except for links in angle brackets.
pub(super) fn escape(text: &str) -> String {
    let parts = text.split('`').enumerate().map(|(index, part)| match index % 2 {
        0 => part.replace('*', "\\*").replace('<', "&lt;").replace("&lt;http", "<http"),
        _ => part.to_owned(),
    });
    parts.collect::<Vec<_>>().join("`")
}

/// Adds the full stop that clap removes.
pub(super) fn sentence(text: &str) -> String {
    format!("{}.", text.trim_end().trim_end_matches('.'))
}

/// A table with a blank line before it. Line breaks in cells become spaces.
pub(super) fn table<const N: usize>(head: [&str; N], rows: &[[String; N]]) -> String {
    if rows.is_empty() {
        return String::new();
    }
    let cell = |text: &String| text.split_whitespace().collect::<Vec<_>>().join(" ").replace('|', "\\|");
    let rows = rows.iter().map(|row| format!("| {} |\n", row.each_ref().map(cell).join(" | ")));
    format!("\n| {} |\n|{}\n{}", head.join(" | "), "---|".repeat(N), rows.collect::<String>())
}

/// Paragraphs with a blank line before each. Indented lines become code blocks.
pub(super) fn paragraphs(text: &str) -> String {
    let lines: Vec<&str> = text.lines().collect();
    let kind = |line: &str| (line.is_empty(), line.starts_with("  "));
    let blocks = lines.chunk_by(|a, b| kind(a) == kind(b)).map(|block| match kind(block[0]) {
        (true, _) => String::new(),
        (_, true) => {
            let code: String = block.iter().map(|line| format!("{}\n", line.trim())).collect();
            format!("\n```\n{code}```\n")
        }
        _ => format!("\n{}\n", escape(&block.join("\n"))),
    });
    blocks.collect()
}

/// A link to a heading of the same page, by the rules of GitHub.
pub(super) fn link(text: &str, heading: &str) -> String {
    let anchor = heading
        .to_lowercase()
        .replace(' ', "-")
        .replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "");
    format!("[`{text}`](#{anchor})")
}
