//! `muster-node`. All of the program is in the library: code that is generic would be compiled a second time here.

#[cfg(target_os = "linux")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[cfg(target_os = "linux")]
fn main() -> std::process::ExitCode {
    muster_node::command_line::run()
}

#[cfg(not(target_os = "linux"))]
fn main() -> std::process::ExitCode {
    eprintln!("error: muster-node needs Linux");
    std::process::ExitCode::FAILURE
}
