//! Compares the effects of two executions, as lines of text.

use std::collections::BTreeMap;

use sprag_core::{call, timer, workflow};

use crate::{
    Problem,
    effects::{query, state, tables},
    simulator::Simulator,
};

/// Everything that an execution leaves behind.
pub(crate) struct Effects {
    lines: Vec<String>,
    rows: Vec<String>,
    statements: Vec<String>,
}

impl Effects {
    pub(crate) async fn collect(simulator: &Simulator<'_>, host_tables: &[String]) -> Result<Self, Problem> {
        let mut lines = Vec::new();
        let mut rows = Vec::new();
        for name in simulator.endpoints.iter().map(|endpoint| &endpoint.name) {
            for (key, value) in state(&simulator.broker, name).await? {
                lines.push(match key.strip_prefix(timer::KEY_PREFIX) {
                    Some(timer) => format!("timer of {name}: {timer}"),
                    None if workflow::keys::is_key(&key) => format!("workflow of {name}: {value}"),
                    None if call::is_key(&key) => format!("answer of {name}: {value}"),
                    None => format!("state of {name}: {key} = {value}"),
                });
            }
        }
        for table in tables(&simulator.broker).await?.iter().filter(|table| !host_tables.contains(table)) {
            let found = query(&simulator.broker, &format!("SELECT * FROM \"{}\"", table.replace('"', "\"\""))).await?;
            rows.extend(found.iter().map(|row| format!("row of {table}: {row}")));
        }
        if let Some(postgres) = &simulator.probe.postgres {
            let found = postgres.tables.rows().await.map_err(Problem::error)?;
            rows.extend(found.iter().map(|(table, row)| format!("row of {table}: {row}")));
        }
        let journal = simulator.probe.journal.lock();
        lines.extend(journal.http.effects.iter().map(|effect| format!("HTTP {effect}")));
        lines.extend(journal.published.iter().map(|message| format!("published {message}")));
        for ((endpoint, id), event) in &journal.events {
            lines.push(format!("event {id} of {endpoint}: {} is {}", event["type"], event["outcome"]));
        }
        Ok(Self { lines, rows, statements: journal.committed_sql.clone() })
    }

    pub(crate) fn differences(&self, actual: &Self) -> Vec<String> {
        // After equal statements, rows differ only by the database's own clock and random numbers.
        let compare_rows = self.statements != actual.statements;
        let mut counts: BTreeMap<&str, [usize; 2]> = BTreeMap::new();
        for (side, effects) in [self, actual].into_iter().enumerate() {
            for line in effects.lines.iter().chain(effects.rows.iter().filter(|_| compare_rows)) {
                counts.entry(line).or_default()[side] += 1;
            }
        }
        let describe = |(line, counts): (&str, [usize; 2])| match counts {
            [expected, actual] if expected == actual => None,
            [_, 0] => Some(format!("missing: {line}")),
            [0, _] => Some(format!("extra:   {line}")),
            [expected, actual] => Some(format!("{actual} times instead of {expected}: {line}")),
        };
        counts.into_iter().filter_map(describe).collect()
    }
}
