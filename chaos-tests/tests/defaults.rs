//! Behaviours whose other tests override a setting, with the default settings.
