//! `muster-adapter`, the HTTP server for functions that have none.

#[cfg(target_os = "linux")]
fn main() -> std::process::ExitCode {
    muster_adapter::main()
}

#[cfg(not(target_os = "linux"))]
fn main() -> std::process::ExitCode {
    eprintln!("error: muster-adapter needs Linux");
    std::process::ExitCode::FAILURE
}
