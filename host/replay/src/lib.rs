//! Runs a component and collects its effects without committing them.
