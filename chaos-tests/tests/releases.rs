//! Stores and backups that earlier releases wrote.
