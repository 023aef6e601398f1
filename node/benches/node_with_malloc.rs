//! `muster-node` with the C library's allocator, whose calls `allocations.py` can count.

fn main() -> std::process::ExitCode {
    muster_node::command_line::run()
}
