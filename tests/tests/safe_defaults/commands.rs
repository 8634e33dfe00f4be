//! Commands refuse to guess where a wrong guess cannot be undone.
