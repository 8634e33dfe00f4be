//! Applies migrations of handlers' tables as the store's user.

use std::collections::BTreeMap;

use sprag_store::migrations::{Migration, MigrationError, pending};

use super::{
    OpenError, Options, SqlServerStore,
    connections::{Connection, Connections},
    fault::Fault,
    schema,
    script::{Script, now, text},
};

/// A row lock also works on TDS servers without `sp_getapplock`. Running hosts do not read this row.
const LOCK: &str = "UPDATE #schema_version SET version = version WHERE one = 2";
const HAS_HISTORY: &str = "SELECT 1 FROM sys.tables AS t INNER JOIN sys.schemas AS s ON s.schema_id = t.schema_id \
    WHERE LOWER(s.name) = LOWER(?) AND t.name = ?";
const HISTORY: &str = "CREATE TABLE #sprag_migration \
    (name nvarchar(400) NOT NULL PRIMARY KEY, digest nvarchar(64) NOT NULL, applied_at bigint NOT NULL)";
const RECORD: &str = concat!("INSERT INTO #sprag_migration (name, digest, applied_at) VALUES (?, ?, ", now!(), ")");

impl SqlServerStore {
    /// Applies the first pending migration and returns those that were pending.
    pub async fn migrate_next(
        options: &Options,
        migrations: &[Migration],
        dry_run: bool,
    ) -> Result<Result<Vec<usize>, MigrationError>, OpenError> {
        let (migrations, auto_create) = (migrations.to_vec(), options.auto_create_table);
        let connections = Connections::new(options)?;
        let migrated = connections.open(move |connection| {
            Box::pin(async move {
                if dry_run {
                    return Ok(pending(&migrations, &history(connection).await?.unwrap_or_default()));
                }
                schema::prepare(connection, auto_create).await?;
                let lock_timeout = connection.bound_of_locks(Some(crate::MIGRATION_TIMEOUT.as_millis()));
                if !lock_timeout.is_empty() {
                    connection.batch(lock_timeout.trim_end_matches([';', ' '])).await?;
                }
                connection.begin().await?;
                let result = migrate(connection, &migrations).await?;
                match result {
                    Ok(_) => connection.end(Ok(())).await?,
                    Err(_) => connection.roll_back().await?,
                }
                Ok(result)
            })
        });
        migrated.await
    }
}

async fn history(connection: &mut Connection) -> Result<Option<BTreeMap<String, String>>, Fault> {
    let names = connection.names();
    let table = vec![names.schema.as_str().into(), "sprag_migration".into()];
    if connection.row(Script::of(&names, HAS_HISTORY, table)).await?.is_none() {
        return Ok(None);
    }
    let rows = connection.rows(Script::of(&names, "SELECT name, digest FROM #sprag_migration", vec![])).await?;
    rows.iter().map(|row| Ok((text(row, 0)?, text(row, 1)?))).collect::<Result<_, Fault>>().map(Some)
}

async fn migrate(
    connection: &mut Connection,
    migrations: &[Migration],
) -> Result<Result<Vec<usize>, MigrationError>, Fault> {
    let names = connection.names();
    connection.long_batch(&names.fill(LOCK)).await?;
    let history = history(connection).await?;
    if history.is_none() {
        connection.batch(&names.fill(HISTORY)).await?;
    }
    let pending = match pending(migrations, &history.unwrap_or_default()) {
        Ok(pending) if !pending.is_empty() => pending,
        other => return Ok(other),
    };
    let migration = &migrations[pending[0]];
    let batches = match batches(&migration.sql) {
        Ok(batches) => batches,
        Err(line) => {
            let cause = "remove the transaction statement: each file already runs in a transaction";
            return Ok(Err(migration.failed(Some(line), cause)));
        }
    };
    for (lines_before, batch) in batches {
        match connection.long_batch(&batch).await {
            Err(Fault::SqlServer(tiberius::error::Error::Server(error))) => {
                return Ok(Err(migration.failed(Some(lines_before + error.line() as usize), error.message())));
            }
            other => other?,
        }
    }
    let checksum = migration.checksum();
    connection
        .execute(Script::of(&names, RECORD, vec![migration.name.as_str().into(), checksum.as_str().into()]))
        .await?;
    Ok(Ok(pending))
}

/// Splits a script at `GO` lines, giving each batch with the number of lines before it. Fails with the line of a
/// transaction statement outside a procedure or trigger.
fn batches(sql: &str) -> Result<Vec<(usize, String)>, usize> {
    let code = without_literals(sql).to_ascii_lowercase();
    let lines: Vec<(usize, (&str, &str))> = sql.lines().zip(code.split('\n')).enumerate().collect();
    let mut batches = Vec::new();
    for batch in lines.split(|(_, (_, code))| code.trim() == "go") {
        let mut words = Vec::new();
        for (line, (_, code)) in batch {
            let found = code.split(|c: char| !c.is_alphanumeric() && !"_@#$".contains(c));
            words.extend(found.filter(|word| !word.is_empty()).map(|word| (line + 1, word)));
        }
        let kind = words.iter().find(|(_, word)| !matches!(*word, "create" | "or" | "alter"));
        let control = words.iter().find(|(_, word)| matches!(*word, "commit" | "rollback" | "tran" | "transaction"));
        match control {
            Some((line, _)) if !matches!(kind, Some((_, "proc" | "procedure" | "trigger"))) => return Err(*line),
            _ if words.is_empty() => {}
            _ => batches.push((batch[0].0, batch.iter().map(|(_, (text, _))| *text).collect::<Vec<_>>().join("\n"))),
        }
    }
    Ok(batches)
}

/// Blanks comments, strings and quoted names, and keeps line breaks.
fn without_literals(sql: &str) -> String {
    let (mut code, mut closing, mut depth) = (String::new(), None, 0);
    let mut chars = sql.chars().peekable();
    while let Some(c) = chars.next() {
        let mut followed_by = |next: char| chars.next_if_eq(&next).is_some();
        match (closing, c) {
            (Some(']'), ']') if followed_by(']') => {}
            (Some(end), _) => closing = closing.filter(|_| c != end),
            (None, '/') if followed_by('*') => depth += 1,
            (None, '*') if depth > 0 && followed_by('/') => depth -= 1,
            (None, _) if depth > 0 => {}
            (None, '-') if followed_by('-') => closing = Some('\n'),
            (None, '\'' | '"') => closing = Some(c),
            (None, '[') => closing = Some(']'),
            (None, _) => {
                code.push(c);
                continue;
            }
        }
        code.push(if c == '\n' { c } else { ' ' });
    }
    code
}

#[cfg(test)]
mod tests {
    use super::batches;

    #[test]
    fn splits_at_go_and_rejects_transaction_statements() {
        let first = "SELECT 'it''s\nGO\n', [a]]commit] /* /* */\nGO\nCOMMIT */ -- ROLLBACK";
        let second = "CREATE OR ALTER TRIGGER t ON a AFTER INSERT AS ROLLBACK";
        let script = format!("{first}\n go -- next\n{second}\nGO\n-- end\n");
        assert_eq!(batches(&script), Ok(vec![(0, first.to_owned()), (6, second.to_owned())]));
        assert_eq!(batches("SELECT 1\nGO\nDROP TRIGGER t;commit"), Err(3));
        assert_eq!(batches("BEGIN TRAN"), Err(1));
    }
}
