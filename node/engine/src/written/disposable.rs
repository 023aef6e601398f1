//! Which files an app can do without. Only their place and the conventions of their names decide, never their format. In doubt, a
//! file is data.

use std::path::Path;

/// Marks a directory as a cache: <https://bford.info/cachedir/>.
pub(super) const CACHE_TAG: &str = "CACHEDIR.TAG";

/// What ends with each boot.
const OF_ONE_BOOT: [&str; 3] = ["/run", "/var/run", "/var/lock"];
const INSTALLED: [&str; 3] = [".venv", "node_modules", "site-packages"];
/// The caches of npm, Next.js, Nuxt and Laravel.
const DIRECTORIES: [&str; 4] = [".npm", ".next", ".nuxt", "storage/framework"];
const CACHE_WORDS: [&str; 5] = ["cache", "caches", "pycache", "opcache", "hsperfdata"];
const ENDINGS: [&str; 6] = ["cache", "lck", "pyc", "swp", "temp", "tmp"];
/// A number with this many digits is random or a time, and no date.
const GENERATED_DIGITS: usize = 9;

/// What nobody needs. Looks at the last name of `path`. The caller has asked about the directories above it.
pub(super) fn is_disposable(path: &Path, is_directory: bool) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
    let is_conventional = if is_directory {
        is_installed(path)
            || DIRECTORIES.iter().any(|known| path.ends_with(known))
            || CACHE_WORDS.contains(&name.trim_matches(['.', '_']))
    } else {
        is_log(&name, ".log") || name == "nohup.out" || has_ending(&name, &ENDINGS)
    };
    is_conventional || is_of_one_run(path) || path.starts_with("/var/log")
}

/// What programs call their caches and temporary files, and people sometimes their work, as in `lru-cache` and `cs101a2`. The home of a
/// sandbox is `/tmp`. Such a file is no reason to refuse or report anything, but a successor gets it.
pub(super) fn seems_disposable(path: &Path, is_directory: bool) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let lowercase = name.to_lowercase();
    let is_conventional = if is_directory {
        words(&lowercase).any(|word| CACHE_WORDS.contains(&word))
    } else {
        is_log(&lowercase, "_log") || has_ending(&lowercase, &["lock"])
    };
    let is_scratch = |word: &str| word == "temp" || word.starts_with("tmp") || word.starts_with("scratch");
    is_conventional
        || path.ancestors().skip(1).any(is_temporary_directory) && words(&lowercase).any(is_scratch)
        // Deeper down, such names are those of uploads and of the blocks of databases.
        || path.parent().is_some_and(is_temporary_directory) && words(&name).any(is_generated)
}

fn has_ending(name: &str, endings: &[&str]) -> bool {
    name.rsplit_once('.').is_some_and(|(_, ending)| endings.contains(&ending))
}

pub(super) fn is_installed(directory: &Path) -> bool {
    INSTALLED.iter().any(|known| directory.ends_with(known))
}

/// Whether a file only says that a process holds something. The lock files of package managers are larger.
pub(super) fn is_lock(path: &Path, bytes: u64) -> bool {
    const BYTES_MAX: u64 = 64;
    path.extension().is_some_and(|ending| ending == "lock" || ending == "lck") && bytes <= BYTES_MAX
}

/// Such as `.secret_key`, `jwt.key` and `rsa_key.pem`. Apps make one at their first start, and encrypt or sign their data with it.
pub(super) fn is_key(path: &Path, bytes: u64) -> bool {
    const BYTES_MAX: u64 = 16 << 10;
    const WORDS: [&str; 4] = ["key", "salt", "secret", "secretkey"];
    const KEY_ENDINGS: [&str; 7] = ["bin", "dat", "key", "pem", "salt", "secret", "txt"];
    let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
    bytes <= BYTES_MAX
        && words(&name).any(|word| WORDS.contains(&word))
        && path.extension().is_none_or(|ending| KEY_ENDINGS.iter().any(|known| ending == *known))
        && !path.ancestors().skip(1).any(is_temporary_directory)
}

/// Whether it would mislead a later instance.
pub(super) fn is_of_one_run(path: &Path) -> bool {
    path.extension().is_some_and(|ending| ending.eq_ignore_ascii_case("pid"))
        || path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b".muster"))
        || OF_ONE_BOOT.iter().any(|known| path.starts_with(known))
}

/// Apps keep data there too, under names that someone has chosen.
pub(super) fn is_temporary_directory(path: &Path) -> bool {
    path.ends_with("tmp") || path.ends_with("temp")
}

/// Such as `app.log` and `app.log.1.gz`. A log with a number for a name, such as `000003.log`, is the journal of a database.
fn is_log(name: &str, ending: &str) -> bool {
    let Some((stem, rest)) = name.split_once(ending) else {
        return false;
    };
    // A rotated log has a number or a date next.
    let is_rotated = rest.strip_prefix(['.', '-']).is_some_and(|it| it.starts_with(char::is_numeric));
    (rest.is_empty() || is_rotated) && !stem.bytes().all(|byte| byte.is_ascii_digit())
}

/// Whether a word looks like the random part of a name from `mkstemp` and its kin.
fn is_generated(word: &str) -> bool {
    let is_jump = |pair: &&[u8]| {
        pair[0].is_ascii_digit() != pair[1].is_ascii_digit()
            || pair[0].is_ascii_lowercase() && pair[1].is_ascii_uppercase()
    };
    let is_from_php = word.len() == "phpXXXXXX".len() && word.starts_with("php");
    is_from_php
        || word.bytes().filter(u8::is_ascii_digit).count() >= GENERATED_DIGITS
        || word.as_bytes().windows(2).filter(is_jump).count() >= 3
}

fn words(name: &str) -> impl Iterator<Item = &str> {
    name.split(|letter: char| !letter.is_ascii_alphanumeric())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As a walk asks: about each directory, and then about the file.
    fn is_skipped(file: &str) -> bool {
        let path = Path::new(file);
        let is_silent =
            |path, is_directory| is_disposable(path, is_directory) || seems_disposable(path, is_directory);
        is_silent(path, false) || path.ancestors().skip(1).any(|above| is_silent(above, true))
    }

    #[test]
    fn keys_are_known_by_their_names() {
        for file in [".webui_secret_key", "/data/rsa_key.pem", "conf/jwt.key", "SECRET_KEY.txt", "salt"] {
            assert!(is_key(Path::new(file), 64), "{file}");
        }
        for file in ["static/key.svg", "gcp-key.json", "keyboard", "tmp/local_secret.txt", "nginx.conf"] {
            assert!(!is_key(Path::new(file), 64), "{file}");
        }
        assert!(!is_key(Path::new("key.dat"), 1 << 20));
    }

    #[test]
    fn caches_and_temporary_files_are_disposable() {
        for file in [
            "/app/__pycache__/a.cpython-313.pyc",
            "/root/.cache/pip/http/1",
            "/app/.next/cache/images/a.webp",
            "/app/.next/server/app/page.html",
            "/var/cache/nginx/proxy_temp/1",
            "/var/log/dpkg",
            "/run/nginx/state",
            "server.pid",
            "app.log",
            "logs/error_log",
            "/tmp/phpXjgoKw",
            "app.log.1.gz",
            "report.pdf.tmp",
            "~/.muster-mark",
            "/tmp/tmpk_3vx9qa",
            "/tmp/tmp.Hx7aQzzzzz/out.pdf",
            "/tmp/work/scratch.txt",
            "/tmp/go-build2849301756/a",
            "/tmp/sess_9f86d081884c7d65",
            "/tmp/hsperfdata_root/7",
            "/tmp/node-compile-cache/v22/a",
        ] {
            assert!(is_skipped(file), "{file}");
        }
    }

    #[test]
    fn anything_else_is_data_also_in_tmp() {
        for file in [
            "/prometheus/wal/00000000",
            "/meili_data/data.ms/tasks/data.mdb",
            "/data/.minio.sys/format.json",
            "/srv/data/0f/3a/0f3a9c1b77d2e4f6.php",
            "/var/lib/leveldb/000003.log",
            "/app/templates/mail.html",
            "/app/users.logins",
            "logs/logbook.sqlite",
            "audit_log.db",
            "uploads/cache-design.pdf",
            "/tmp/app.db",
            "/tmp/db.sqlite3",
            "/tmp/notes",
            "/tmp/temperatures.csv",
            "/tmp/orders-20260101.json",
            "/tmp/uploads/9f86d081884c7d65.jpg",
        ] {
            assert!(!is_skipped(file), "{file}");
        }
    }
}
