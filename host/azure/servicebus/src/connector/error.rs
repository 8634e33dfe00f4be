//! Why a connector has to start again.

use sprag_core::ids::EntityName;

#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    #[error(transparent)]
    Broker(#[from] sprag_transport::Error),
    #[error("cannot read the connector's position: {0}")]
    Position(#[from] sprag_store::Error),
    #[error("the connector's receivers have stopped")]
    Stopped,
    #[error(
        "another host reads {0}, and two engines would split its sessions; stop one of the hosts, or give both the \
         same PostgreSQL `engine`. If that host has died, its lock expires within the queue's lock duration"
    )]
    Owned(EntityName),
    #[error("a host with another engine has read {0} until now; this one takes over if that host stays away for 10 s")]
    RecentlyOwned(EntityName),
    #[error("the lock that reserves the queue for this engine was lost")]
    OwnershipLost,
    #[error("cannot create an id for the engine: {0}")]
    Random(#[source] getrandom::Error),
}
