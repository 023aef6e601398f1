//! Names the parts of an `.htaccess` file that `helpers/htaccess.php` does not follow.

use std::collections::BTreeSet;

use super::tree::{capture, matches, regex};

const FOLLOWED: &str = r"(?i)^(</|<(IfModule|IfVersion|Files|FilesMatch|Limit|LimitExcept|RequireAll)\b|(Rewrite(Engine|Base|Cond|Rule)|Redirect(Match)?|Order)\s|Require\s+all\s|(Allow|Deny)\s+from\s+all$|Options(\s+(-\w+|\+?\w*SymLinks\w*))+$)";
const FLAGS: &str = "(?i)^(B|E|END|F|G|L|NC|NE|OR|PT|QSA|QSD|R|S)$";
const VARIABLES: &str = r"^((HTTP[_:]|ENV:).+|HTTPS|REQUEST_(URI|METHOD|SCHEME|FILENAME)|SCRIPT_FILENAME|DOCUMENT_ROOT|QUERY_STRING|THE_REQUEST|SERVER_(NAME|PORT))$";

pub(super) fn not_followed(text: &str) -> Vec<String> {
    let followed = regex(FOLLOWED);
    let variable = regex(r"%\{([^}]*)\}");
    let mut all = BTreeSet::new();
    for line in text.replace("\\\n", "").lines().map(str::trim) {
        let Some(name) = line.split_whitespace().next() else { continue };
        if !followed.is_match(line) {
            all.insert(if matches(r"(?i)^(Allow|Require)\s", line) && !line.contains(" not ") {
                format!("`{name}` for certain visitors (it admits nobody)")
            } else {
                format!("`{name}`")
            });
        } else if name.to_lowercase().starts_with("rewrite") {
            let flags =
                capture(r"^\S+\s+\S+\s.*\s\[(\S+)\]$", line).into_iter().flat_map(|list| list.split(','));
            let flags = flags.filter_map(|flag| flag.split('=').next()).filter(|flag| !matches(FLAGS, flag));
            all.extend(flags.map(|flag| format!("the flag `{flag}`")));
            let unknown = variable.captures_iter(line).filter(|found| !matches(VARIABLES, &found[1]));
            all.extend(unknown.map(|found| format!("`{}` (it is empty)", &found[0])));
            let test = capture(
                r#"(?i)^RewriteCond\s+(?:(expr)\s|\S+\s+"?!?([<>]|-(?:eq|ne|[gl][et]|[hxu]\b)))"#,
                line,
            );
            all.extend(test.map(|test| format!("the condition `{test}`")));
        }
    }
    all.into_iter().collect()
}
