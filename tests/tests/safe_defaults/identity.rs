//! Ids and names never make Sprag drop, reset or share data silently.
