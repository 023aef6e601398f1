use std::io;

// Runs for each request. The body is on stdin, and what this prints is the response.
fn main() -> io::Result<()> {
    let name = io::read_to_string(io::stdin())?;
    let name = if name.is_empty() { "world" } else { &name };
    println!("Hello, {name}!");
    Ok(())
}
