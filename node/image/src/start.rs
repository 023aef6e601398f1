//! What a program gets at its start, with each engine and with `muster run`.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

/// The size of `/tmp`, `/dev/shm` and each volume in MiB. Files there count as memory. With half of it, a program that fills one
/// gets an error and is not killed.
pub fn volume_mb(memory_mb: u32) -> u32 {
    (memory_mb / 2).max(16)
}

/// The variables that an image or a function may override. Libraries that count the host's cores would start a thread for each,
/// and be throttled.
pub fn default_variables(memory_mb: u32, cpu_millis: u32) -> BTreeMap<String, String> {
    let cores = cpu_millis.div_ceil(1000).max(1).to_string();
    [
        ("LANG", "C.UTF-8"),
        ("PYTHONUNBUFFERED", "1"),
        // OpenBLAS, MKL, numexpr and PyTorch read it too.
        ("OMP_NUM_THREADS", &cores),
        ("ORT_INTRA_OP_NUM_THREADS", &cores),
        ("RAYON_NUM_THREADS", &cores),
        ("PYTHON_CPU_COUNT", &cores),
        ("GOMAXPROCS", &cores),
        ("GOMEMLIMIT", &format!("{}MiB", u64::from(memory_mb) * 9 / 10)),
    ]
    .into_iter()
    .map(|(name, value)| (name.to_owned(), value.to_owned()))
    .collect()
}

/// The default variable with which gunicorn and uvicorn believe the forwarding headers of a node that connects from `node`.
///
/// With `*`, uvicorn would take the first entry of `X-Forwarded-For`, which the client chooses. An image may have a proxy of its
/// own, so it keeps its trust in loopback.
pub fn trust_in_node(node: IpAddr, is_image: bool) -> (String, String) {
    let own_proxy = if is_image { ",127.0.0.1,::1" } else { "" };
    ("FORWARDED_ALLOW_IPS".to_owned(), format!("{node}{own_proxy}"))
}

/// Replaces `$PORT` and `$MUSTER_BIND_ADDRESS`, also with braces, in the arguments of a server. A script after `-c` or `-e` is
/// left to its interpreter.
pub fn expand(command: &[String], address: SocketAddr) -> Vec<String> {
    let variables = [("PORT", address.port().to_string()), ("MUSTER_BIND_ADDRESS", address.ip().to_string())];
    let takes_script = |option: &str| {
        option == "-e" || option.starts_with('-') && !option.starts_with("--") && option.ends_with('c')
    };
    let mut words = command.to_vec();
    for (word, before) in words.iter_mut().skip(1).zip(command) {
        if !takes_script(before) {
            *word = expand_word(word, &variables);
        }
    }
    words
}

fn expand_word(word: &str, variables: &[(&str, String)]) -> String {
    let continues_name = |next: char| next.is_ascii_alphanumeric() || next == '_';
    let mut parts = word.split('$');
    let mut expanded = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let replaced = variables.iter().find_map(|(name, value)| {
            let bare = part.strip_prefix(name).filter(|rest| !rest.starts_with(continues_name));
            Some([value.as_str(), bare.or_else(|| part.strip_prefix(&format!("{{{name}}}")))?])
        });
        expanded.extend(replaced.unwrap_or(["$", part]));
    }
    expanded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_address_is_expanded_in_arguments() {
        for (given, expanded) in [
            ("serve --port $PORT", "serve --port 81"),
            ("serve -b $MUSTER_BIND_ADDRESS:${PORT}/a", "serve -b 127.0.0.1:81/a"),
            ("serve $PORTS $HOME ${PORT:-1} $ 5$", "serve $PORTS $HOME ${PORT:-1} $ 5$"),
            ("sh -ec $PORT $PORT", "sh -ec $PORT 81"),
            ("perl -e $PORT", "perl -e $PORT"),
        ] {
            let words: Vec<String> = given.split(' ').map(str::to_owned).collect();
            assert_eq!(expand(&words, ([127, 0, 0, 1], 81).into()).join(" "), expanded);
        }
    }
}
