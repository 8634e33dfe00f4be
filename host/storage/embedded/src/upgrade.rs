//! The engine's part of `sprag upgrade`. Every step can be repeated after a kill.

use std::path::Path;

use sprag_store::Error;

use crate::{
    admin::backup::{self, Beside},
    engine::{Engine, FILE, lock::FolderLock, open},
    failures,
    options::{OpenError, Options},
    schema, serials, session_index, workflows,
};

/// A locked data directory, whose file may have an older schema.
pub struct Upgrade {
    options: Options,
    lock: FolderLock,
}

impl Upgrade {
    /// Fails while a host uses the directory.
    pub fn lock(options: Options) -> Result<Self, OpenError> {
        Ok(Self { lock: open::lock_directory(&options.dir)?, options })
    }

    /// Writes a backup to `to`, which must be in the data directory. An earlier one is replaced atomically.
    pub fn back_up(&self, to: &Path, beside: &[Beside]) -> Result<(), Error> {
        backup::copy_stopped(&self.options.dir, to, beside).map_err(Into::into)
    }

    /// Migrates the schema, which locks older releases out, and opens the engine for the conversion of its data. Hosts
    /// refuse the file until [`Engine::complete_upgrade`] has returned.
    pub fn migrate(self) -> Result<Engine, OpenError> {
        let file = self.options.dir.join(FILE);
        let migrate = || -> rusqlite::Result<_> {
            let mut connection = open::connect(&file, &self.options)?;
            schema::migrate(&connection)?;
            session_index::catch_up(&mut connection)?;
            failures::fold::catch_up(&mut connection)?;
            let transaction = connection.transaction()?;
            serials::catch_up(&transaction)?;
            transaction.commit()?;
            Ok(connection)
        };
        let connection = migrate().map_err(|error| OpenError::bad_file(&file, &error))?;
        Engine::start(self.options, self.lock, connection)
    }
}

impl Engine {
    /// Indexes the workflows, which have no index rows in an old file, and then lets hosts open the file.
    pub async fn complete_upgrade(&self) -> Result<(), Error> {
        let mut next = Some((0, String::new()));
        while let Some(after) = next {
            next = self.shared.write(0, move |tx| workflows::write::index_batch(tx, &after)).await?;
        }
        Ok(self.shared.write(0, |tx| Ok(schema::mark_complete(tx.connection)?)).await?)
    }
}
