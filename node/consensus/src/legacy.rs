//! Reads the backups of release 36a0362.
