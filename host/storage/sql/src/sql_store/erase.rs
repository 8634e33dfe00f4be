//! Finds the actions of a session that is being erased.

use sprag_core::ids::SessionId;

use super::link::{Link, sql};
use crate::common::{
    fault::Fault,
    row::{number, text},
};

/// The ids of the session's actions.
pub(super) async fn actions(link: &mut Link, session: &SessionId) -> Result<Vec<i64>, Fault> {
    let mut ids = Vec::new();
    for row in sql!(link.rows(actions_of_session, session.to_string()))? {
        // SQL Server ignores trailing spaces when it compares text.
        if text(&row, 1)? == session.as_str() {
            ids.push(number(&row, 0)?);
        }
    }
    Ok(ids)
}
