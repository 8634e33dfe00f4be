//! Reads a state key in the transaction that writes it, because only the database knows its new version.

use parking_lot::Mutex;
use sprag_core::{ids::EndpointName, run::Version};
use tokio_postgres::Row;

use crate::{
    connections::{Step, column},
    driver::Text,
};

const VERSIONS: &str = "SELECT (SELECT version FROM sprag_state WHERE endpoint = q.endpoint AND key = q.key LIMIT 1) \
     FROM unnest((SELECT $1::text[]), $2::bytea[]) WITH ORDINALITY AS q(endpoint, key, n) ORDER BY n";

#[derive(Debug)]
pub(crate) struct Request {
    pub(super) endpoint: EndpointName,
    pub(super) key: String,
    pub(super) version: Mutex<Option<Version>>,
}

pub(super) fn step<'a>(requests: &[&'a Request]) -> Option<Step<'a>> {
    let values = || vec![column(requests, |it| Text(&it.endpoint)), column(requests, |it| it.key.as_bytes())];
    (!requests.is_empty()).then(|| Step { sql: VERSIONS, values: values() })
}

/// `results` has the rows of each of the committed `steps`.
pub(crate) fn distribute(requests: &[&Request], steps: &[Step<'_>], results: &[Vec<Row>]) {
    let Some(position) = steps.iter().position(|step| step.sql == VERSIONS) else { return };
    for (request, row) in requests.iter().zip(&results[position]) {
        *request.version.lock() = row.get::<_, Option<i64>>(0).map(Version);
    }
}
