//! Each binary names its release, without a cluster.

use std::process::Command;

#[test]
fn each_binary_prints_the_version() {
    for (binary, argument, name) in [
        (env!("CARGO_BIN_EXE_muster"), "--version", "muster"),
        (env!("CARGO_BIN_EXE_muster"), "version", "muster"),
        (env!("CARGO_BIN_EXE_muster-node"), "--version", "muster-node"),
        (env!("CARGO_BIN_EXE_muster-adapter"), "--version", "muster-adapter"),
    ] {
        let output = Command::new(binary).arg(argument).env_clear().output().unwrap();
        let expected = format!("{name} {}", env!("CARGO_PKG_VERSION"));
        assert!(output.status.success() && output.stdout.starts_with(expected.as_bytes()), "{output:?}");
    }
}
