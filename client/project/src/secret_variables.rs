//! Packs `.env` files without the variables that the function gets as secrets, because nodes store packages unencrypted.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use super::{Files, tools};
use crate::detect::{matches, regex};
use crate::dotenv::Dotenv;
use crate::failure::Failure;
use crate::function_file::FunctionFile;
use crate::terminal::note;

/// With those of direnv and Flask.
const WORDS: [&str; 3] = ["env", "envrc", "flaskenv"];
const SCRIPTS: &str = "bash ps1 sh";
const CODE: &str = "cjs cs cts dart go java js jsx map md mjs mts php py rb rs ts tsx";
const TEMPLATES: &str = "erb j2 jinja template tmpl tpl";
const EXAMPLES: &str = "dist example sample schema";
/// A shorter value may be part of another one by chance, as `postgres` is.
const DISTINCT_MIN: usize = 12;
/// Code with such a name sets made-up values.
const TESTS: &str = "jest setup spec test tests vitest";

/// What a file's name says about it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Variables,
    Script,
    /// Only a string counts as a value.
    Code,
    /// What looks like a value may be a placeholder.
    Template,
    /// An example, or a file that may have nothing to do with variables.
    Uncertain,
}

pub(super) fn remove(files: &mut Files, file: &FunctionFile) -> Result<(), Failure> {
    let mut kinds: BTreeMap<PathBuf, (Kind, BTreeSet<String>)> = BTreeMap::new();
    for path in &files.own {
        let Some(kind) = kind_of(path) else { continue };
        // The target of a link may have any name.
        let target = dunce::canonicalize(files.dir.join(path)).unwrap_or_default();
        for packed in [path.as_path()].into_iter().chain(target.strip_prefix(&files.dir)) {
            kinds
                .entry(packed.to_owned())
                .or_insert((kind, BTreeSet::new()))
                .1
                .extend(secrets_in(path, file));
        }
    }
    let with_variables = kinds.iter().filter(|(_, (kind, _))| matches!(kind, Kind::Variables | Kind::Script));
    let with_variables: BTreeSet<_> = with_variables.map(|(path, _)| path.as_path()).collect();
    let values = secret_values(&files.dir, &with_variables, file);
    for path in std::mem::take(&mut files.own) {
        let clean = |(kind, secrets): &(Kind, _)| cleaned(&files.dir.join(&path), *kind, secrets);
        let cleaned = kinds.get(&path).map_or(Ok(None), clean)?;
        if with_variables.contains(path.as_path()) {
            let text =
                cleaned.clone().or_else(|| tools::ascii_of(&files.dir.join(&path))).unwrap_or_default();
            if let Some((name, _)) = values.iter().find(|(_, value)| contains(&text, value)) {
                return Err(Failure::Usage(format!(
                    "{}: a variable contains the value of the secret `{name}`: make it a secret too, or list the file in \
                     .musterignore",
                    path.display()
                )));
            }
        }
        match cleaned {
            None => files.own.push(path),
            Some(text) => {
                note(&format!(
                    "packing {} without the variables that are secrets, or that a copy sets itself",
                    path.display()
                ));
                files.built.add_file(&path, text.as_bytes())?;
            }
        }
    }
    Ok(())
}

/// The names and distinctive values of the secrets in these files, and in `.env`, which Git may ignore.
fn secret_values(dir: &Path, paths: &BTreeSet<&Path>, file: &FunctionFile) -> Vec<(String, String)> {
    let paths = paths.iter().copied().chain([Path::new(".env")]);
    let variables = paths.filter_map(|path| Dotenv::read(&dir.join(path)).ok()).flat_map(|it| it.variables);
    let mut found = Vec::new();
    for (name, value) in variables {
        let is_secret = file.spec.secret_env.contains_key(&name) || file.withheld.contains(&name);
        if is_secret && is_value(&value, &name, Kind::Variables) {
            found.extend(distinctive_parts(&value).map(|part| (name.clone(), part.to_owned())));
        }
    }
    found
}

/// Of a URL, only a login or a long path can be secret. Other addresses begin with the same host.
fn distinctive_parts(value: &str) -> impl Iterator<Item = &str> {
    let parts = match value.split_once("://").map(|(_, rest)| (rest, rest.rsplit_once('@'))) {
        None => [Some(value), None],
        Some((_, Some((login, _)))) => [Some(value), login.split_once(':').map(|(_, password)| password)],
        Some((rest, None)) => [rest.split_once(['/', '?']).map(|(_, path)| path), None],
    };
    parts.into_iter().flatten().filter(|part| part.len() >= DISTINCT_MIN)
}

/// Also as a URL has it.
fn contains(text: &str, value: &str) -> bool {
    text.contains(value) || percent_encoding::percent_decode_str(text).decode_utf8_lossy().contains(value)
}

/// Whether it is a `.env` or a variant such as `.env.local`.
pub(super) fn is_dotenv(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b".env"))
        && kind_of(path) == Some(Kind::Variables)
}

/// Whether it has variables that an app may load.
pub(super) fn has_variables(path: &Path) -> bool {
    matches!(kind_of(path), Some(Kind::Variables | Kind::Script))
}

/// Whether it is for a shell, so that it may have commands too.
pub(super) fn is_script(path: &Path) -> bool {
    kind_of(path) == Some(Kind::Script) || path.ends_with(".envrc")
}

/// The words of a path that could name an environment.
pub(super) fn words_of(path: &str) -> impl Iterator<Item = &str> {
    path.split(['.', '/', '\\']).flat_map(|part| [part].into_iter().chain(part.split(['-', '_'])))
}

/// `None` if it is not named like a file of variables.
fn kind_of(path: &Path) -> Option<Kind> {
    let name = path.file_name()?.to_string_lossy().to_ascii_lowercase();
    let words = |text: &str| -> Vec<String> {
        text.split(|letter: char| !letter.is_ascii_alphanumeric()).map(str::to_owned).collect()
    };
    let is_certain = name.split('.').skip(1).any(|part| WORDS.contains(&words(part)[0].as_str()))
        || name.starts_with(".dev.vars")
        || path.iter().any(|folder| folder == ".envs");
    let extension = name.rsplit('.').next()?;
    let is_among = |list: &str, word: &str| list.split(' ').any(|listed| listed == word);
    if !is_certain {
        let has_format =
            [SCRIPTS, CODE, TEMPLATES, "ini toml yaml yml"].iter().any(|list| is_among(list, extension));
        return (name.split('.').next() == Some("env") && !has_format).then_some(Kind::Uncertain);
    }
    Some(if is_among(TEMPLATES, extension) {
        Kind::Template
    } else if words(&name).iter().any(|word| is_among(EXAMPLES, word)) {
        return (!is_among(CODE, extension)).then_some(Kind::Uncertain);
    } else if is_among(SCRIPTS, extension) {
        Kind::Script
    } else if is_among(CODE, extension) {
        return (!words(&name).iter().any(|word| is_among(TESTS, word))).then_some(Kind::Code);
    } else {
        Kind::Variables
    })
}

/// A file such as `.env.staging` or `staging/.env` is also in the packages of production and of previews.
fn secrets_in(path: &Path, file: &FunctionFile) -> BTreeSet<String> {
    let path = path.to_string_lossy();
    let of_others = words_of(&path).flat_map(|part| file.secret_variables_of(part));
    let of_accessories = file.spec.accessories.values().flat_map(|accessory| accessory.secret_env.keys());
    file.spec
        .secret_env
        .keys()
        .chain(&file.withheld)
        .chain(of_others)
        .chain(of_accessories)
        .cloned()
        .collect()
}

/// `None` if the file can be packed as it is. Fails if one of the `secrets` seems to have a value that cannot be removed.
fn cleaned(path: &Path, kind: Kind, secrets: &BTreeSet<String>) -> Result<Option<String>, Failure> {
    let raw = tools::ascii_of(path).unwrap_or_default();
    let refuse = |cause: String, name: Option<&String>| match name {
        Some(name) if kind != Kind::Uncertain => Err(Failure::Usage(format!(
            "{cause}\n  so it cannot be packed without the secret `{name}`: correct the file, or list it in .musterignore"
        ))),
        _ => Ok(()),
    };
    if kind == Kind::Code {
        let cause = format!("{} is code, which would fail without an assignment", path.display());
        return refuse(cause, secrets.iter().find(|name| assigns_string(&raw, name))).map(|()| None);
    }
    let dotenv = Dotenv::read(path).map_err(|cause| cause.to_string()).and_then(|dotenv| {
        // A copy with only the assignments would lack the commands.
        let has_commands = kind == Kind::Script && (raw.starts_with("#!") || !dotenv.warnings.is_empty());
        if has_commands { Err(format!("{} has more than assignments", path.display())) } else { Ok(dotenv) }
    });
    let dotenv = match dotenv {
        Ok(dotenv) => dotenv,
        Err(cause) => {
            let cause = if kind == Kind::Template {
                format!("{} has more than assignments", path.display())
            } else {
                cause
            };
            // Lines may have run together, so the name need not begin a word.
            let has_value =
                |name: &&String| before_values(&raw, name, kind).any(|before| !before.ends_with('_'));
            return refuse(cause, secrets.iter().find(has_value)).map(|()| None);
        }
    };
    let has_expressions = kind == Kind::Template;
    let is_set =
        |name: &String| !has_expressions && dotenv.variables.get(name).is_some_and(|value| !value.is_empty());
    let given: BTreeSet<String> =
        secrets.iter().filter(|name| is_set(name) || gives_value(&raw, name, kind)).cloned().collect();
    if given.is_empty() {
        return Ok(None);
    }
    let text = dotenv.without(if has_expressions { &given } else { secrets });
    let is_repeated = |name: &&String| {
        let value = dotenv.variables.get(*name).filter(|value| !has_expressions && !value.is_empty());
        value.is_some_and(|it| {
            it.len() >= DISTINCT_MIN && contains(&text, it) || contains(&text, &format!(":{it}@"))
        })
    };
    let cause =
        format!("{}: another variable contains the same value, and must become a secret too", path.display());
    refuse(cause, given.iter().find(is_repeated))?;
    let cause = format!("{}: a value contains another assignment", path.display());
    refuse(cause, secrets.iter().find(|name| gives_value(&text, name, kind))).map(|()| Some(text))
}

/// Whether the text gives the variable a value, in the syntax of any tool, and even in a comment.
fn gives_value(text: &str, name: &str, kind: Kind) -> bool {
    before_values(text, name, kind).any(|before| {
        // `>>` appends to the last value of a file without a final line break.
        let is_in_value = before.rsplit('\n').next().is_some_and(|line| line.contains('='));
        let is_in_name =
            !is_in_value && before.ends_with(|last: char| last.is_alphanumeric() || ".-".contains(last));
        !is_in_name && !before.ends_with(['_', '?', '&', ';'])
    })
}

/// The text before each `NAME=value` or `NAME: value`. An empty value and a substitution do not count.
fn before_values<'a>(text: &'a str, name: &'a str, kind: Kind) -> impl Iterator<Item = &'a str> {
    const PADDING: [char; 4] = [' ', '\t', '"', '\''];
    text.match_indices(name).filter_map(move |(at, _)| {
        let (before, rest) = text.split_at(at);
        let value = rest[name.len()..].trim_start_matches(PADDING).strip_prefix(['=', ':'])?;
        let is_reference = before.ends_with('$') || before.ends_with("${");
        (!is_reference && is_value(value, name, kind)).then_some(before)
    })
}

/// Whether code gives the variable a string: in an assignment, in a table, or through a function such as `define` or `putenv`.
fn assigns_string(code: &str, name: &str) -> bool {
    const STRING: &str = r#"[\s(]*[bru]{0,2}(?<value>["'][^"'].*)"#;
    const ASSIGNS: &str = r"(:[\w \[\]|]+=|=>|=)";
    let name_pattern = regex_lite::escape(name);
    let forms = [
        format!(r#"(^|[^\w"']){name_pattern} *{ASSIGNS}{STRING}"#),
        format!(r#"["']{name_pattern}["'][\] ]*{ASSIGNS}{STRING}"#),
        format!(r#"(^|[{{,])\s*["']?{name_pattern}["']?\s*:{STRING}"#),
        format!(r#"\b(?i:define|setdefault|setenv)\(\s*["']{name_pattern}["']\s*,{STRING}"#),
        format!(r#"["']{name_pattern}=(?<value>[^"'$\s%{{].*)"#),
    ];
    let has_value = |form: &String| {
        regex(form)
            .captures_iter(code)
            .any(|found| is_value(&found["value"], name, Kind::Code) && !is_own_name(&found["value"], name))
    };
    forms.iter().any(has_value)
}

/// As in `WORD=@WORD@`, or in an enumeration of the variables.
fn is_own_name(value: &str, name: &str) -> bool {
    let mut words = value.split(|letter: char| !letter.is_alphanumeric() && letter != '_');
    words.find(|word| !word.is_empty()) == Some(name)
}

/// `text` follows the `=`.
fn is_value(text: &str, name: &str, kind: Kind) -> bool {
    const NOTHING_OR_COMMAND: &str = r#"\A[ \t]*($|[#`]|""|'')"#;
    const EXPRESSION: &str = r#"\A[ \t]*("[^"\n]*|'[^'\n]*|[^#"'\n]*)(\$[{(]|\{\{|<%=)|\A[ \t"']*[{<]%"#;
    /// A URL with a password, whatever else it has.
    const LOGIN: &str = r#"\A[^#\s]*://[^\s:/@]*:[^\s$@{<%_][^\s$@{]*@"#;
    /// A `$` within a word may belong to a password.
    const VARIABLE: &str = r#"\A[ \t]*("|("[^"\n]*|[^#"'\n]*)[:/@])?\$\w+($|["\s:/@])"#;
    /// What a password manager or `sed` replaces.
    const PLACEHOLDER: &str = r#"\A[ \t"']*(op://|ref\+)|\A[^#\n]*(<[\w -]+>|@\w+@|%\w{3,}%|__\w+__)"#;
    if matches(LOGIN, text.trim_start()) {
        return true;
    }
    let is_placeholder = kind == Kind::Template && (matches(PLACEHOLDER, text) || is_own_name(text, name));
    !is_placeholder
        && ![NOTHING_OR_COMMAND, EXPRESSION, VARIABLE].iter().any(|pattern| matches(pattern, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_value_of_a_secret_is_packed_and_other_files_are_left_alone() {
        const REFUSED: Option<&str> = Some("refused");
        let dir = tempfile::tempdir().unwrap();
        for (name, content, packed) in [
            (".env", &b"A=1\nWORD=sesame\n"[..], Some("A=1\n")),
            (".ENV_prod", b"WORD=sesame\nWORD=\nA=1", Some("A=1\n")),
            (".env~", b"#WORD=sesame\nA=1", Some("A=1\n")),
            (".flaskenv", b"WORD=sesame\nB=${WORD}\nPASSWORD=x", Some("B=${WORD}\nPASSWORD=x\n")),
            (".env", b"A=1W\0O\0R\0D\0=\0s\0", REFUSED),
            (".env", b"# gr\xfcn\nWORD: sesame\n", REFUSED),
            (".env", b"\"WORD=sesame\"\n", REFUSED),
            (".env", b"$env:WORD=\"sesame\"\n", REFUSED),
            (".env", b"A=1 WORD=sesame\n", REFUSED),
            ("prod.env", b"A=\"open\nWORD=sesame\nB=x\"\n", REFUSED),
            (".envrc", b"use nix\nexport WORD=sesame\n", REFUSED),
            (".envrc", b"use nix\nexport WORD=\"$(pass word)\"\n", None),
            (".env", b"# gr\xfcn\nWORD=\"\"\nA=1\n", None),
            (".env", b"URL=http://a/?WORD=on\n", None),
            (".env.example", b"Copy this file\nWORD=changeme\n", None),
            ("settings.env.py", b"import os\nWORD = os.environ['WORD']\n", None),
            ("environment", b"WORD=sesame\n", None),
            (".env copy", b"WORD=sesame\nA=1", Some("A=1\n")),
            ("#.env#", b"WORD=$sesame\nA=1", Some("A=1\n")),
            (".dev.vars.production", b"WORD=sesame\nA=1", Some("A=1\n")),
            (".envs/.django", b"WORD=sesame\nA=1", Some("A=1\n")),
            ("env.production", b"WORD=sesame\nA=1", Some("A=1\n")),
            ("prod.env.sh", b"export WORD=sesame\nexport A=1", Some("export A=1\n")),
            (".env", b"A=1WORD=sesame\n", REFUSED),
            (".env", b"A=\"open\nWORD=$2b$10$sesame\n", REFUSED),
            (".env.json", br#"{"WORD":"sesame"}"#, REFUSED),
            (".env.ps1", b"$env:WORD=\"sesame\"\n", REFUSED),
            ("run.env.sh", b"export WORD=sesame\nmigrate\n", REFUSED),
            ("run.env.sh", b"export WORD=$1\nmigrate\n", None),
            (".envrc", b"use nix\nWORD=`pass word`\nMY_WORD=1\nB=${WORD:0:4}\n", None),
            (".envrc", b"use nix\nexport WORD=\"\n-----BEGIN sesame\"\n", REFUSED),
            (".envrc", b"use nix\nexport WORD='$sesame'\n", REFUSED),
            ("set.env.sh", b"set -e\nWORD=\"pg://$USER:$PASS@db\"\n", None),
            ("compose.env.yml", b"a:\n  - WORD=pg://${USER}@db\n", None),
            ("app.env.j2", b"WORD=op://vault/word\n", None),
            (".env.tmpl", b"WORD={{ word }}\n", None),
            (".env.template", b"WORD=sesame\nA=1", Some("A=1\n")),
            (".env.tpl", b"WORD=sesame # or ${B}\nA={{ a }}", Some("A={{ a }}\n")),
            (".env.j2", b"{% if a %}\nWORD=sesame\n{% endif %}\n", REFUSED),
            (".env.j2", b"{% if a %}\nWORD=pg://{{ a }}@db\n{% endif %}\n", None),
            (".env.template", b"WORD=pg://app:__PASS__@db\n", None),
            (".env.template", b"WORD=<your word>\n", None),
            ("settings.env.py", b"WORD = 'sesame'\nA = 1\n", REFUSED),
            ("settings.env.py", b"WORD = None\nA = 1\n", None),
            ("settings.env.py", b"import os\nWORD: str = (\n'sesame')\n", REFUSED),
            (".env.local.php", b"<?php return [\n'WORD' => 'sesame',\n];\n", REFUSED),
            ("app.env.ts", b"enum Keys { WORD = 'WORD' }\ntype A = { WORD: string }\n", None),
            (".env.template", b"WORD=pg://app:sesame@${HOST}/db\nA=1", Some("A=1\n")),
            (".env.j2", b"{% if a %}WORD=sesame{% endif %}\n", REFUSED),
            ("config.env.js", b"process.env.WORD = 'sesame'\n", REFUSED),
            ("config.env.js", b"module.exports = {\n  WORD: 'sesame',\n}\n", REFUSED),
            (
                "config.env.js",
                b"a = env.WORD ? env.WORD : 'dev'; b = ['WORD', 'B']; c = WORD === 'x'\n",
                None,
            ),
            ("settings.env.py", b"import os\nos.environ['WORD'] = r'sesame'\n", REFUSED),
            ("settings.env.py", b"WORD = f'{a}'\nMY_WORD = 'b'\n", None),
            (".env.php", b"<?php putenv('WORD=sesame');", REFUSED),
            (".env.php", b"<?php define('WORD', 'sesame');", REFUSED),
            (".env.php", b"<?php putenv('WORD=' . $a); define('WORD', getenv('WORD'));", None),
            (".env", b"WORD=sesame\nURL=https://me:sesame@host/\n", REFUSED),
            (".env", b"WORD=sesame-0123456\nHEADER='Bearer sesame-0123456'\n", REFUSED),
            (".env", b"WORD=se@same\nURL=https://me:se%40same@host/\n", REFUSED),
            (".env", b"WORD=postgres\nUSER=postgres\n", Some("USER=postgres\n")),
            ("jest.env.js", b"process.env.WORD = 'test'\n", None),
            (".envrc", b"use nix\nWORD=sesame # not ${B} or $B\n", REFUSED),
            (".env.json", br#"{"WORD":"sesame","A":"${B}"}"#, REFUSED),
            ("example.env", b"Copy this file\nWORD=changeme\n", None),
            ("app.env.tsx", b"export default {WORD: process.env.WORD}\n", None),
            ("env.yml", b"app:\n  WORD: word\n", None),
        ] {
            let path = dir.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(&path, content).unwrap();
            let found = kind_of(name.as_ref())
                .map_or(Ok(None), |kind| cleaned(&path, kind, &["WORD".to_owned()].into()));
            let found = found.unwrap_or_else(|refusal| {
                assert!(!refusal.to_string().contains("sesame"), "{refusal}");
                REFUSED.map(str::to_owned)
            });
            assert_eq!(found.as_deref(), packed, "{name}: {}", content.escape_ascii());
        }
    }
}
