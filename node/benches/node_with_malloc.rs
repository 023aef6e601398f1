//! `muster-node` with the C library's allocator, for tools that replace `malloc`.

fn main() -> std::process::ExitCode {
    muster_node::command_line::run()
}
