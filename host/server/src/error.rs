//! Why a server cannot start or continue.

use std::{io, net::SocketAddr, path::PathBuf};

use crate::tokens::TokenFileError;

#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    #[error("{0} can be reached from other machines; list the accepted host names in `console_names`")]
    NotLoopback(SocketAddr),
    #[error("the tokens in {0} cannot be read: {1}")]
    Tokens(PathBuf, #[source] TokenFileError),
    #[error("cannot listen on {0}: another program uses the port")]
    PortTaken(SocketAddr),
    #[error("cannot listen on {0}: {1}")]
    Listen(SocketAddr, #[source] io::Error),
    #[error("the API stopped: {0}")]
    Serve(#[source] io::Error),
}
