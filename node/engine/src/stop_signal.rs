//! The signal that asks an instance to exit. PostgreSQL, for example, waits for all its clients after SIGTERM, so its image
//! names SIGINT.

use muster_core::functions::{Protocol, Spec};
use nix::sys::signal::Signal::{self, SIGHUP, SIGINT, SIGPWR, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGWINCH};

/// What an image may choose besides SIGTERM. Other signals would leave a program no time to save its data.
const ALLOWED: [Signal; 7] = [SIGHUP, SIGINT, SIGPWR, SIGQUIT, SIGUSR1, SIGUSR2, SIGWINCH];

/// `of_image`: the image's `STOPSIGNAL`, as a name or a number.
pub(crate) fn choose(of_image: Option<&str>, spec: &Spec) -> Signal {
    // The signal is meant for the image's server. An adapter or a worker's command may not even notice it.
    let is_worker_command = spec.protocol == Protocol::None && spec.container.entrypoint.is_some();
    let own = spec.container.stop_signal.as_deref();
    if is_worker_command && own.is_none() || spec.adapted().is_some() {
        return SIGTERM;
    }
    let name = own.or(of_image).unwrap_or_default().to_ascii_uppercase();
    let name = name.trim_start_matches("SIG");
    let is_named = |signal: &Signal| {
        signal.as_str().strip_prefix("SIG") == Some(name) || name.parse() == Ok(*signal as i32)
    };
    ALLOWED.into_iter().find(is_named).unwrap_or(SIGTERM)
}

#[cfg(test)]
mod tests {
    use muster_core::functions::Program;

    use super::*;

    #[test]
    fn an_image_chooses_the_signal_for_its_own_program() {
        for (of_image, protocol, has_command, expected) in [
            (None, Protocol::Http1, false, SIGTERM),
            (Some("SIGINT"), Protocol::Http1, true, SIGINT),
            (Some("quit"), Protocol::Http1, false, SIGQUIT),
            (Some("2"), Protocol::None, false, SIGINT),
            (Some("9"), Protocol::Http1, false, SIGTERM),
            (Some("SIGSTOP"), Protocol::Http1, false, SIGTERM),
            (Some("SIGRTMIN+3"), Protocol::Http1, false, SIGTERM),
            (Some("SIGWINCH"), Protocol::None, true, SIGTERM),
            (Some("SIGWINCH"), Protocol::Stdio, false, SIGTERM),
        ] {
            let mut spec = Spec { protocol, ..Spec::new(Program::Image("a/b:1".into()).into()) };
            spec.container.entrypoint = has_command.then(|| vec!["work".to_owned()]);
            assert_eq!(choose(of_image, &spec), expected, "{of_image:?} with {protocol:?}");
        }
    }
}
