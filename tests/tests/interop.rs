//! Other producers' message formats, through the real process.
