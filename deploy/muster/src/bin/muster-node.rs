//! `muster-node`. All of the program is in the library: code that is generic would be compiled a second time here.

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::process::ExitCode {
    muster_node::command_line::run()
}
