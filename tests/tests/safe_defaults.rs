//! With default settings, the real binary does the right thing, or refuses and names the remedy.

mod commands;
mod configuration;
mod identity;
mod operators;
mod order;
mod requests;
mod schedules;
mod scripts;
mod stores;
