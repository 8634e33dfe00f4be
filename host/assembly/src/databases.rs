//! The stores on database servers: how each kind is opened, and what its errors mean for the host's exit code.

mod entra;
mod pools;

use std::{collections::BTreeMap, sync::Arc};

use sprag_config::{Config, Database, StoreKind};
use sprag_cosmos::{self as cosmos, Account, CosmosInbox};
use sprag_postgres::{self as postgres, PostgresEngine, PostgresStore};
use sprag_sql::{SchemaSteps, TokenError, Tokens, UrlSource};
use sprag_sqlserver::{self as sqlserver, SqlServerStore};
use sprag_store::{Store, inbox::Inbox};

pub use self::pools::POOL_WARNING;
use crate::failure::{Exit, Failure};

/// What a section `[store.NAME]` gives.
#[derive(Clone)]
pub(crate) enum Opened {
    Store(Arc<dyn Store>),
    /// It holds records of inboxes and nothing else.
    Inbox(Arc<dyn Inbox>),
}

/// By the NAME of each `[store.NAME]`.
pub(crate) type OpenedDatabases = BTreeMap<String, Opened>;

/// Why one could not be opened.
pub enum Problem {
    /// It may work later.
    Away(String),
    /// The section is wrong.
    Options(String),
    /// Tables are missing or differ.
    Schema(String),
    /// It needs `sprag upgrade`.
    Outdated(String),
    Other(String),
}

impl Problem {
    pub fn text(&self) -> &str {
        match self {
            Self::Away(text) | Self::Options(text) | Self::Schema(text) | Self::Outdated(text) | Self::Other(text) => {
                text
            }
        }
    }
}

impl From<TokenError> for Problem {
    fn from(error: TokenError) -> Self {
        match error {
            TokenError::Configuration(_) => Self::Options(error.to_string()),
            TokenError::Denied(_) => Self::Other(error.to_string()),
            TokenError::Unavailable(_) => Self::Away(error.to_string()),
        }
    }
}

impl From<postgres::OpenError> for Problem {
    fn from(error: postgres::OpenError) -> Self {
        use postgres::OpenError as E;
        let text = error.to_string();
        match error {
            E::Unreachable { .. } | E::Unavailable(_) => Self::Away(text),
            E::Token(error) => error.into(),
            E::Options(_) => Self::Options(text),
            E::Schema(_) => Self::Schema(text),
            E::Older { .. } => Self::Outdated(text),
            _ => Self::Other(text),
        }
    }
}

impl From<sqlserver::OpenError> for Problem {
    fn from(error: sqlserver::OpenError) -> Self {
        use sqlserver::OpenError as E;
        let text = error.to_string();
        match error {
            E::NoDatabase { number: 4060, .. } | E::Unreachable { .. } | E::Unavailable(_) => Self::Away(text),
            E::Token(error) => error.into(),
            E::Options(_) => Self::Options(text),
            E::Schema(_) => Self::Schema(text),
            E::Older { .. } => Self::Outdated(text),
            _ => Self::Other(text),
        }
    }
}

impl From<cosmos::OpenError> for Problem {
    fn from(error: cosmos::OpenError) -> Self {
        use cosmos::OpenError as E;
        let text = error.to_string();
        match error {
            E::Unavailable(_) => Self::Away(text),
            E::Token(error) => error.into(),
            E::Options(_) => Self::Options(text),
            E::NoContainer { .. } => Self::Schema(text),
            _ => Self::Other(text),
        }
    }
}

/// Opens every `[store.NAME]`. `engine` is the store of the host's engine, which is open already.
pub(crate) async fn open_all(config: &Config, engine: Arc<dyn Store>) -> Result<OpenedDatabases, Failure> {
    let mut databases = BTreeMap::new();
    for (name, database) in &config.stores {
        let is_engine = config.host.engine.as_ref() == Some(name);
        let opened = if is_engine { Opened::Store(Arc::clone(&engine)) } else { open(config, name, database).await? };
        databases.insert(name.clone(), opened);
    }
    Ok(databases)
}

/// Opens one. It has to answer once: what is in its tables decides whether anything may run.
pub(crate) async fn open(config: &Config, name: &str, database: &Database) -> Result<Opened, Failure> {
    let opened = connect(config, name, database, |warning| tracing::warn!("[store.{name}]: {warning}")).await;
    opened.map_err(|problem| start_failure(name, database, &problem))
}

/// Opens the store that `[host] engine` names. The configuration has checked that it is a PostgreSQL store.
pub(crate) async fn open_engine(config: &Config, name: &str) -> Result<PostgresEngine, Failure> {
    let database = &config.stores[name];
    let failed = |error: postgres::OpenError| start_failure(name, database, &error.into());
    let warn = |warning: String| tracing::warn!("[store.{name}]: {warning}");
    let options = survey_postgres(config, name, database, warn).await.map_err(failed)?;
    PostgresEngine::open(options).await.map_err(failed)
}

/// Checks the time zone, reports unsafe settings, and returns options whose pool fits the server.
async fn survey_postgres(
    config: &Config,
    name: &str,
    database: &Database,
    mut warn: impl FnMut(String),
) -> Result<postgres::Options, postgres::OpenError> {
    let options = postgres_options(config, name, database);
    PostgresStore::check_time_zone(&options).await?;
    let (warnings, limit) = PostgresStore::survey(&options).await?;
    warnings.into_iter().for_each(&mut warn);
    Ok(postgres::Options { pool_size: pools::fit(config, name, database, limit, warn), ..options })
}

/// Fails if handlers would silently skip rows of their tables. Call it after migrations, which can change that.
pub(crate) async fn check_row_security(config: &Config, name: &str) -> Result<(), Failure> {
    let Some(database) = config.stores.get(name).filter(|it| it.kind == StoreKind::Postgres) else { return Ok(()) };
    let checked = PostgresStore::check_row_security(&postgres_options(config, name, database)).await;
    checked.map_err(|error| not_opened(name, &error.into()))
}

/// Fails if the store's URL has yet to name a time zone. Call it before migrations, which can store times.
pub(crate) async fn check_time_zone(config: &Config, name: &str) -> Result<(), Failure> {
    let Some(database) = config.stores.get(name).filter(|it| it.kind == StoreKind::Postgres) else { return Ok(()) };
    let checked = PostgresStore::check_time_zone(&postgres_options(config, name, database)).await;
    checked.map_err(|error| not_opened(name, &error.into()))
}

fn start_failure(name: &str, database: &Database, problem: &Problem) -> Failure {
    let failure = not_opened(name, problem);
    match problem {
        Problem::Schema(_) if database.kind != StoreKind::Cosmos => {
            failure.help(format!("`sprag schema {name}` prints the SQL for an administrator to apply"))
        }
        _ => failure,
    }
}

async fn connect(
    config: &Config,
    name: &str,
    database: &Database,
    mut warn: impl FnMut(String),
) -> Result<Opened, Problem> {
    Ok(match database.kind {
        StoreKind::Postgres => {
            let options = survey_postgres(config, name, database, warn).await?;
            Opened::Store(Arc::new(PostgresStore::open(options).await?))
        }
        StoreKind::SqlServer => {
            let pool_size = pools::fit(config, name, database, None, &mut warn);
            let options = sqlserver::Options { pool_size, ..sqlserver_options(config, name, database) };
            SqlServerStore::warnings(&options).await?.into_iter().for_each(warn);
            Opened::Store(Arc::new(SqlServerStore::open(options).await?))
        }
        StoreKind::Cosmos => Opened::Inbox(Arc::new(CosmosInbox::open(cosmos_options(config, name, database)?).await?)),
    })
}

pub(crate) fn not_opened(name: &str, problem: &Problem) -> Failure {
    let text = format!("[store.{name}]: {}", problem.text());
    let exit = match problem {
        Problem::Outdated(_) => return Failure::needs_upgrade(text),
        Problem::Away(_) => Exit::TryAgain,
        Problem::Options(_) => Exit::Configuration,
        Problem::Schema(_) | Problem::Other(_) => Exit::Failed,
    };
    Failure::new(exit, text).code("SPR0504").help("sprag explain SPR0504")
}

/// The SQL that its tables lack. `from` is for a database that cannot be asked from here.
pub async fn schema_steps(
    config: &Config,
    name: &str,
    database: &Database,
    from: Option<i32>,
) -> Result<SchemaSteps, Failure> {
    let steps = match (database.kind, from) {
        (StoreKind::Postgres, None) => {
            PostgresStore::schema_steps(&postgres_options(config, name, database)).await.map_err(Problem::from)
        }
        (StoreKind::Postgres, Some(found)) => {
            postgres::schema_sql(found).map(|sql| SchemaSteps { found, sql }).map_err(Problem::from)
        }
        (StoreKind::SqlServer, None) => {
            SqlServerStore::schema_steps(&sqlserver_options(config, name, database)).await.map_err(Problem::from)
        }
        (StoreKind::SqlServer, Some(found)) => {
            let sql = sqlserver::schema_sql(&sqlserver_options(config, name, database), found);
            sql.map(|sql| SchemaSteps { found, sql }).map_err(Problem::from)
        }
        (StoreKind::Cosmos, _) => {
            return Err(Failure::usage(format!("[store.{name}] is Cosmos DB, which has no SQL schema")));
        }
    };
    steps.map_err(|problem| {
        let failure = not_opened(name, &problem);
        match problem {
            Problem::Away(_) => failure.help("--from VERSION works offline; 0 is an empty database"),
            _ => failure,
        }
    })
}

/// Whether a SQL database has no version of Sprag's schema yet.
pub async fn has_no_tables(config: &Config, name: &str, database: &Database) -> bool {
    schema_steps(config, name, database, None).await.is_ok_and(|steps| steps.found == 0)
}

/// Looks at one, and makes nothing: a check changes nothing.
pub async fn look(config: &Config, name: &str, database: &Database) -> Result<(), Problem> {
    inspect(config, name, database, drop).await.map(drop)
}

/// Like [`look`], and reports unsafe settings to `warn`. Returns the skew of an SQL database's clock.
pub async fn inspect(
    config: &Config,
    name: &str,
    database: &Database,
    warn: impl FnMut(String),
) -> Result<Option<sprag_core::time::Skew>, Problem> {
    let database = &Database { auto_create_table: false, ..database.clone() };
    let store: Arc<dyn Store> = if database.kind == StoreKind::Postgres {
        let options = survey_postgres(config, name, database, warn).await?;
        PostgresStore::check_row_security(&options).await?;
        Arc::new(PostgresStore::inspect(options).await?)
    } else {
        let Opened::Store(store) = connect(config, name, database, warn).await? else { return Ok(None) };
        store
    };
    let skew = sprag_operations::measure_skew(&*store).await;
    skew.map(Some).map_err(|error| Problem::Away(error.to_string()))
}

/// The conditions of a PostgreSQL server that slow a host or stop it.
pub async fn diagnose(config: &Config, name: &str, database: &Database) -> Result<Vec<postgres::Diagnosis>, Problem> {
    Ok(PostgresStore::diagnose(&postgres_options(config, name, database)).await?)
}

/// The schema of a live check. No other schema may be created or dropped.
fn temporary_schema(database: &Database) -> Result<&str, Problem> {
    let owns_inbox = database.kind != StoreKind::SqlServer || database.inbox_schema == database.schema;
    let schema = database.schema.as_deref().filter(|schema| schema.starts_with("sprag_check_") && owns_inbox);
    schema.ok_or_else(|| Problem::Other("the schema is not a temporary one".to_owned()))
}

/// Creates a temporary schema on PostgreSQL. The SQL Server store creates its own.
pub async fn create_schema(config: &Config, name: &str, database: &Database) -> Result<(), Problem> {
    if database.kind != StoreKind::Postgres {
        return Ok(());
    }
    match PostgresStore::create_schema(&postgres_options(config, name, database), temporary_schema(database)?).await {
        Err(postgres::OpenError::Rights { user }) => {
            Err(Problem::Other(format!("user {user:?} needs CREATE on the database to create a temporary schema")))
        }
        result => Ok(result?),
    }
}

/// Drops a temporary schema and its tables, if they exist.
pub async fn drop_schema(config: &Config, name: &str, database: &Database) -> Result<(), Problem> {
    match database.kind {
        StoreKind::Postgres => {
            PostgresStore::drop_schema(&postgres_options(config, name, database), temporary_schema(database)?).await?
        }
        StoreKind::SqlServer => {
            temporary_schema(database)?;
            let options = sqlserver_options(config, name, database);
            SqlServerStore::prepare(&options, sqlserver::removal_sql(&options)?).await?;
        }
        StoreKind::Cosmos => {}
    }
    Ok(())
}

/// The server and database of a store. `None` if its URL is malformed.
pub(crate) fn target(config: &Config, name: &str) -> Option<String> {
    let database = config.stores.get(name)?;
    match database.kind {
        StoreKind::Postgres => postgres_options(config, name, database).target(),
        StoreKind::SqlServer => sqlserver_options(config, name, database).target(),
        StoreKind::Cosmos => cosmos_options(config, name, database).ok().map(|options| options.target()),
    }
}

fn url_source(database: &Database) -> Option<UrlSource> {
    database.url_file.clone().map(|file| UrlSource(Arc::new(move || Ok(file.read()?))))
}

fn tokens(database: &Database) -> Option<Arc<dyn Tokens>> {
    Some(Arc::new(entra::EntraTokens::new(database)?))
}

pub(crate) fn postgres_options(config: &Config, name: &str, database: &Database) -> postgres::Options {
    let defaults = postgres::Options::new(database.url.clone());
    postgres::Options {
        statement_timeout: config.time_in_store(name, defaults.statement_timeout),
        schema: database.schema.clone(),
        tokens: tokens(database),
        url_source: url_source(database),
        extra_roots: database.authorities.clone(),
        pool_size: config.pool(name, database) as usize,
        sql_endpoints: config.sql_endpoints(name),
        endpoints: config.endpoints.iter().map(|endpoint| endpoint.name.to_string()).collect(),
        sql_role: database.sql_role.clone(),
        auto_create_table: database.auto_create_table,
        ..defaults
    }
}

pub(crate) fn sqlserver_options(config: &Config, name: &str, database: &Database) -> sqlserver::Options {
    let defaults = sqlserver::Options::new(database.url.clone());
    sqlserver::Options {
        statement_timeout: config.time_in_store(name, defaults.statement_timeout),
        schema: database.schema.clone().unwrap_or(defaults.schema),
        inbox_schema: database.inbox_schema.clone().unwrap_or(defaults.inbox_schema),
        inbox_table: database.inbox_table.clone().unwrap_or(defaults.inbox_table),
        sql_as_store: database.sql_as_store,
        tokens: tokens(database),
        url_source: url_source(database),
        extra_roots: database.authorities.clone(),
        pool_size: config.pool(name, database) as usize,
        sql_endpoints: config.sql_endpoints(name),
        sql_role: database.sql_role.clone(),
        auto_create_table: database.auto_create_table,
        ..defaults
    }
}

fn cosmos_options(config: &Config, name: &str, database: &Database) -> Result<cosmos::Options, Problem> {
    let account =
        Account::parse_with(&database.url, tokens(database)).map_err(|error| Problem::Options(error.to_string()))?;
    let defaults = cosmos::Options::new(account);
    let time_limit = config.time_in_store(name, defaults.time_limit);
    Ok(cosmos::Options {
        request_timeout: defaults.request_timeout.min(time_limit),
        time_limit,
        auto_create_container: database.auto_create_table,
        allow_relaxed_consistency: database.allow_relaxed_consistency,
        concurrency: database.pool.map_or(defaults.concurrency, |pool| pool as usize),
        url_source: url_source(database),
        extra_roots: database.authorities.clone(),
        ..defaults
    })
}
