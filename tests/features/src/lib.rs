//! Has no code. Its manifest selects features of dependencies.
