//! Slow disks and links with the default settings.
