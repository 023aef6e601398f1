//! Prints the active services of the Compose project in a directory as JSON, for `chaos-tests/interop/compare_compose.py`.

use std::error::Error;
use std::path::PathBuf;

fn main() -> Result<(), Box<dyn Error>> {
    let dir = PathBuf::from(std::env::args_os().nth(1).ok_or("usage: compose_model DIR")?);
    let model = muster_project::compose::load(&muster_project::folder(&dir)?, &[])?
        .ok_or("there is no Compose file")?;
    let mut services = model.document["services"].as_object().cloned().unwrap_or_default();
    services.retain(|name, _| !model.inactive.contains(name));
    println!("{}", serde_json::Value::from(services));
    Ok(())
}
