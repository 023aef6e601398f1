//! Backups hold everything that was acknowledged.
