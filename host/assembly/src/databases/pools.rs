//! Fits a store's pool to its server, and warns about a pool that is too large or too small.

use sprag_config::{Config, Database};
use sprag_sql::sql_store::permits::run_connections;

/// The start of each warning about a pool.
pub const POOL_WARNING: &str = "a pool of";
/// A host's connections outside its pool: two for failover and pooler checks, and three for the engine.
const UNPOOLED: usize = 5;
/// The default is not lowered any further.
const MIN_DEFAULT: usize = 8;

/// Returns the pool's size. `limit` is the number of connections that the server allows, if it is known.
pub(super) fn fit(
    config: &Config,
    name: &str,
    database: &Database,
    limit: Option<usize>,
    mut warn: impl FnMut(String),
) -> usize {
    let mut pool = config.pool(name, database) as usize;
    if let Some(limit) = limit {
        if database.pool.is_none() {
            // Two hosts then leave a third to other applications.
            pool = pool.min((limit / 3).saturating_sub(UNPOOLED).max(MIN_DEFAULT));
        }
        let total = pool + UNPOOLED;
        if total * 2 > limit {
            warn(format!(
                "{POOL_WARNING} {pool} lets each host open {total} connections, and the server allows {limit}, \
                 which leaves too few for a second host and other applications; lower `pool`, or raise the server's \
                 max_connections or the CONNECTION LIMIT of the user or database"
            ));
        }
    }
    let endpoints = config.sql_endpoints(name);
    if let Some(needed) = (pool..).find(|size| run_connections(*size) >= endpoints).filter(|needed| *needed > pool) {
        warn(format!(
            "{POOL_WARNING} {pool} cannot reserve a connection for each of {endpoints} SQL endpoints, so one \
             endpoint's slow runs can delay another's; set `pool` to at least {needed}"
        ));
    }
    pool
}
