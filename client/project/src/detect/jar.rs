//! A Java archive that is already built.

use super::settings::Detected;
use super::tree::{Tree, matches};
use super::{Found, shell};
use crate::failure::Failure;

pub(super) fn detect(tree: &Tree) -> Found {
    let mut jars = tree.paths(r"^(target/|build/libs/)?[^/]+\.jar$");
    jars.retain(|jar| !matches(r"-(sources|javadoc)\.jar$", jar));
    // The largest one has the dependencies.
    let Some(jar) =
        jars.iter().max_by_key(|jar| tree.dir.join(jar).metadata().map_or(0, |found| found.len()))
    else {
        return match tree.paths(r"^(pom\.xml|build\.gradle(\.kts)?)$").first() {
            Some(file) => Err(Failure::Usage(format!("found {file}, but no jar: build the project first"))),
            None => Ok(None),
        };
    };
    // Spring Boot reads `server.port`.
    let line = format!("java -XX:MaxRAMPercentage=75 -Dserver.port=$PORT -jar {}", shell::quote(jar));
    Ok(Some(Detected::new("a jar", &line, 512, 32)))
}
