//! Tokens, sign-in links and browser sessions.
//!
//! A token is 32 random bytes, so its SHA-256 needs no salt. Only that hash is stored; no token is ever written, logged
//! or listed. The host's own token, in `.sprag/host.json`, has the owner role and changes with each start.
//!
//! A sign-in link carries a ticket, which a browser exchanges once for a token. That token has the name and the
//! permissions of the link's creator, and ends with the creator's token.
//!
//! `group` moves the tokens when a host joins or leaves a host group.

mod credentials;
mod file;
mod group;
mod hash;
mod local;
mod store;
#[cfg(test)]
mod tests;
pub mod upgrade;
mod views;

pub use self::{
    file::TokenFileError,
    group::{OwnTokens, discard_group_tokens},
    local::{Grant, TokenError, Tokens},
    store::{TokenStore, shared_tokens},
    views::{NewToken, Revoked, TokenLine},
};
pub(crate) use self::{
    hash::{APP_PREFIX, PREFIX, TokenHash},
    store::import,
};
