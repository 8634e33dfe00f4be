//! Runs statements that have the store's driver-independent parameters.

use sprag_sql::common::{
    fault::Fault,
    row::{Parameter, Row},
};

use super::{
    connections::Connection,
    script::{Script, Value, for_hashes, now, optional, rows_together},
};

pub(crate) const NOW: &str = concat!("SELECT ", now!(), " AS now_is");

/// One script, or one per chunk of a list. The list replaces `(...)` in `sql`.
fn scripts<'a>(sql: &str, parameters: &'a [Parameter]) -> Vec<Script<'a>> {
    let mut values = Vec::new();
    for parameter in parameters {
        match parameter {
            Parameter::Number(number) => values.push(Value::from(*number)),
            Parameter::Text(text) => values.push(optional(text.as_deref())),
            Parameter::Bytes(bytes) => values.push(bytes.into()),
            Parameter::Keys(keys) => return for_hashes(sql, keys),
            Parameter::Numbers(numbers) => {
                let scripts = numbers.chunks(rows_together(1)).map(|chunk| {
                    let mut script = Script::default();
                    let list = script.list(chunk.iter().copied().map(Value::from));
                    script.add(&sql.replace("(...)", &list), values.clone());
                    script
                });
                return scripts.collect();
            }
        }
    }
    vec![Script::of(sql, values)]
}

pub(crate) async fn rows(connection: &mut Connection, sql: &str, values: Vec<Parameter>) -> Result<Vec<Row>, Fault> {
    connection.all_rows(scripts(sql, &values)).await
}

pub(crate) async fn execute(connection: &mut Connection, sql: &str, values: Vec<Parameter>) -> Result<u64, Fault> {
    let mut changed = 0;
    for script in scripts(sql, &values) {
        changed += connection.execute(script).await?;
    }
    Ok(changed)
}
