//! Runs scenario files for `sprag test`.
