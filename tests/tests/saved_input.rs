//! Input as people and their tools save it.
