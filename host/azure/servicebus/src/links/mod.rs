//! Links, the tokens that authorize them, and the pool of connections that carries them. Start at [`client`].

mod authorization;
mod cache;
pub(crate) mod client;
pub(crate) mod management;
pub(crate) mod receive;
mod request;
mod send;
mod throttle;
