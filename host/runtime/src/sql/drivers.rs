//! The work that the host does for every database driver: it describes the server, and manages the savepoints that
//! stand for a connection's transaction.

use sprag_core::{
    sql::{Mode, Rows, SETTINGS_TEXT, StatementError, Value},
    sql_catalog::{self, Catalog},
};

use super::{Answer, EMBEDDED};
use crate::{bindings::sprag::handler::sql, run_state::RunState};

/// The embedded engine has no catalogs, and reports that as an unsupported feature, a syntax error or an unknown name.
const NO_CATALOG_CODES: [&str; 4] = ["0A000", "42601", "42883", "42P01"];

impl RunState {
    /// Asks the store once per run.
    pub(super) async fn describe_server(&mut self) -> Answer<sql::Server, StatementError> {
        if let Some(server) = &self.work.sql.server {
            return Ok(Ok(server.clone()));
        }
        let settings = match self.carry_out(EMBEDDED, SETTINGS_TEXT.into(), Vec::new(), Mode::Settings, false).await? {
            Ok(rows) => to_settings(rows),
            Err(error) => return Ok(Err(error)),
        };
        let catalog = match self.execute_own(sql_catalog::QUERY.to_owned()).await? {
            Ok(rows) => Some(to_guest_catalog(Catalog::from_rows(&rows)?)),
            Err(StatementError::Refused(_)) => None,
            Err(StatementError::Failed { code, .. }) if NO_CATALOG_CODES.contains(&&*code) => None,
            Err(error) => return Ok(Err(error)),
        };
        Ok(Ok(self.work.sql.server.insert(sql::Server { settings, catalog }).clone()))
    }

    pub(super) async fn execute_for_driver(
        &mut self,
        text: String,
        parameters: Vec<sql::DriverParameter>,
        in_savepoint: bool,
    ) -> Answer<Rows, StatementError> {
        let mode = Mode::Text { parameter_types: parameters.iter().map(|parameter| parameter.type_oid).collect() };
        let value = |parameter: sql::DriverParameter| match parameter.value {
            sql::DriverValue::Null => Value::Null,
            sql::DriverValue::Text(text) => Value::Text(text),
            sql::DriverValue::Binary(bytes) => Value::Bytes(bytes.into()),
        };
        let values = parameters.into_iter().map(value).collect();
        self.carry_out(EMBEDDED, text, values, mode, in_savepoint).await
    }

    /// Releases the savepoints after the first `kept`, and creates new ones until there are `depth`.
    pub(super) async fn set_depth(&mut self, kept: u32, depth: u32) -> Answer<(), StatementError> {
        let kept = kept.min(depth);
        if kept < self.work.sql.depth {
            if let Err(error) = self.execute_own(format!("RELEASE SAVEPOINT sprag_level_{kept}")).await? {
                return Ok(Err(error));
            }
            self.work.sql.depth = kept;
        }
        for level in self.work.sql.depth..depth {
            if let Err(error) = self.execute_own(format!("SAVEPOINT sprag_level_{level}")).await? {
                return Ok(Err(error));
            }
            self.work.sql.depth = level + 1;
        }
        Ok(Ok(()))
    }

    pub(super) async fn roll_back_to_level(&mut self, level: u32) -> Answer<(), StatementError> {
        if level >= self.work.sql.depth {
            return Ok(Ok(()));
        }
        let result = self.execute_own(format!("ROLLBACK TO SAVEPOINT sprag_level_{level}")).await?;
        Ok(result.map(|_| self.work.sql.depth = level + 1))
    }

    async fn execute_own(&mut self, text: String) -> Answer<Rows, StatementError> {
        self.execute_for_driver(text, Vec::new(), false).await
    }
}

fn to_settings(Rows { columns, rows, .. }: Rows) -> Vec<(String, String)> {
    let values = rows.iter().flatten().map(|value| value.to_literal().unwrap_or_default().into_owned());
    columns.into_iter().zip(values).collect()
}

fn to_guest_catalog(catalog: Catalog) -> sql::Catalog {
    sql::Catalog {
        version: catalog.version,
        default_schema: catalog.default_schema,
        hstore: catalog.hstore,
        has_deferrable_constraints: catalog.has_deferrable_constraints,
        immediate_constraints: catalog.immediate_constraints,
        setters: catalog.setters.unwrap_or_default(),
        setting_names: catalog.setting_names.unwrap_or_default(),
    }
}
