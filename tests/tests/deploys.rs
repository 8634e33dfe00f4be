//! A running host whose handler files, secrets and certificates change.
