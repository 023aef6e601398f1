//! Restored and recovered clusters grow to full size.
