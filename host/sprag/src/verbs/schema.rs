//! The tables of a store for who may make them, where hosts may not.

use std::io::{self, Write as _};

use sprag_assembly::{
    databases,
    failure::{Exit, Failure, Outcome},
    resources,
};
use sprag_config::{self as config, Config};

use crate::args::SchemaArgs;

pub(crate) fn schema(args: &SchemaArgs) -> Outcome {
    let config = Config::load(&args.config)?;
    let name = args.store.as_str();
    let Some(database) = config.stores.get(name) else {
        let near = config::nearest(name, config.stores.keys().map(String::as_str));
        let near = near.map(|near| format!("; did you mean {near}?")).unwrap_or_default();
        return Err(Failure::usage(format!("no [store.{name}] is a database{near}")));
    };
    let steps = resources::executor()?.block_on(databases::schema_steps(&config, name, database, args.from))?;
    match (steps.sql.is_empty(), steps.found) {
        (true, found) => anstream::eprintln!("[store.{name}] already has schema version {found}"),
        (false, 0) => anstream::eprintln!("[store.{name}] has no tables; this SQL creates them"),
        (false, found) => {
            anstream::eprintln!("[store.{name}] is at schema version {found}; this SQL migrates it");
            anstream::eprintln!(
                "stop all hosts, take a backup, apply the SQL, and then run `sprag upgrade --apply --yes`"
            );
        }
    }
    io::stdout().lock().write_all(steps.sql.as_bytes()).map_err(|error| Failure::failed(error.to_string()))?;
    Ok(Exit::Done)
}
