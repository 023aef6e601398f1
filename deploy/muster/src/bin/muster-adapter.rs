//! `muster-adapter`, the HTTP server for functions that have none.

fn main() -> std::process::ExitCode {
    muster_adapter::main()
}
