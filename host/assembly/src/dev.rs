//! The configuration of `sprag dev`, and its changes while the host runs.

mod notifications;
mod options;
mod rebuild;

use std::{
    fs,
    path::Path,
    time::{Duration, SystemTime},
};

use sprag_config::{self as config, Config};

pub use self::options::DevOptions;
use self::rebuild::Rebuilder;
use crate::{
    databases::{self, Problem},
    failure::Failure,
    network::Reached,
    terminal::{self, BAD, GOOD, WAITING},
};

const POLL_INTERVAL: Duration = Duration::from_millis(400);
/// How long a changed file must stay the same before it is read as a configuration.
const SETTLING_TIME: Duration = Duration::from_millis(100);

/// Includes the time, so that saving again retries a file that failed for an external reason. None: unreadable.
type FileVersion = Option<(SystemTime, Vec<u8>)>;

#[derive(Clone)]
pub struct HostSettings {
    pub config: Config,
    /// The endpoint is named after the directory instead of being declared.
    pub has_default_endpoint: bool,
}

impl HostSettings {
    /// The settings with which `dev` runs the project in `directory`.
    pub fn of_project(mut config: Config, directory: &Path) -> Self {
        // Creating a sprag.toml only to grant a handler something must not remove the endpoint that runs it.
        let name = config::folder_name(directory);
        let needs_endpoint = config.endpoints.is_empty()
            && !config.handlers.is_empty()
            && config.entities().all(|entity| entity.as_str() != name);
        if needs_endpoint {
            config = config.with_folder(directory);
        }
        Self { has_default_endpoint: needs_endpoint || config.file.is_none(), config }
    }
}

pub struct DevLoop {
    options: DevOptions,
    loaded: FileVersion,
    listeners: Reached,
    builder: Option<Rebuilder>,
}

/// Points the options at the directory of the nearest `sprag.toml`, as `build` and `test` do. A directory that
/// already has a host's data keeps it.
pub fn with_project_root(options: &DevOptions) -> DevOptions {
    let real = fs::canonicalize(&options.dir).unwrap_or_else(|_| options.dir.clone());
    match real.ancestors().find(|directory| directory.join(config::FILE).is_file()) {
        Some(root) if root != real && !real.join(".sprag").is_dir() => {
            anstream::eprintln!("using {}", terminal::safe(&root.join(config::FILE).display().to_string()));
            DevOptions { dir: root.to_owned(), ..options.clone() }
        }
        _ => options.clone(),
    }
}

impl DevLoop {
    pub fn new(options: &DevOptions) -> Result<(Self, HostSettings), Failure> {
        let file = options.dir.join(config::FILE);
        let dev =
            Self { options: options.clone(), loaded: version(&file), listeners: Reached::default(), builder: None };
        let config = if file.exists() { Config::load(&file) } else { Config::for_folder(&options.dir) }?;
        let settings = dev.settings(config);
        Ok((dev, settings))
    }

    fn settings(&self, mut config: Config) -> HostSettings {
        config.host.console = self.options.console.unwrap_or(config.host.console);
        config.embedded.listen = self.options.amqp.unwrap_or(config.embedded.listen);
        config.embedded.administration = self.options.administration.unwrap_or(config.embedded.administration);
        HostSettings::of_project(config, &self.options.dir)
    }

    /// Replaces port 0 with the port in use before the restart, so that clients can reconnect.
    pub(crate) fn keep_ports(&self, embedded: &mut config::Embedded) {
        for (address, previous) in [
            (embedded.listen.address.as_mut(), self.listeners.amqp),
            (embedded.administration.address.as_mut(), self.listeners.administration),
            (embedded.tls.as_mut().map(|tls| &mut tls.listen), self.listeners.tls),
        ] {
            if let (Some(address), Some(previous)) = (address, previous)
                && address.port() == 0
            {
                address.set_port(previous.port());
            }
        }
    }

    /// Keeps the handlers built, and returns when a different, valid configuration has been saved.
    pub(crate) async fn watch(&mut self, serving: &Config, listeners: &Reached) -> HostSettings {
        self.listeners = listeners.clone();
        let out = &serving.host.handlers;
        if self.builder.as_ref().is_none_or(|builder| builder.out != *out) {
            self.builder = Rebuilder::start(&self.options, out).inspect_err(Failure::report).ok();
        }
        self.next_settings(Some(serving)).await
    }

    pub(crate) async fn next_settings(&mut self, serving: Option<&Config>) -> HostSettings {
        let file = self.options.dir.join(config::FILE);
        let values = |config: &Config| config.text.parse::<toml::Table>().map_err(|_| config.text.clone());
        loop {
            self.wait_for_save(&file).await;
            let failure = match Config::load(&file) {
                Ok(config) if serving.is_some_and(|serving| values(serving) == values(&config)) => {
                    anstream::eprintln!("{GOOD}unchanged{GOOD:#}     {}", config::FILE);
                    continue;
                }
                Ok(config) => match unreachable_store(&config).await {
                    Some(failure) => failure,
                    None => {
                        anstream::eprintln!("{WAITING}restarting{WAITING:#}    {} has changed", config::FILE);
                        return self.settings(config);
                    }
                },
                Err(error) => error.into(),
            };
            if serving.is_some() { report_rejected(&failure) } else { failure.report() }
        }
    }

    /// Editors truncate or rename a file before they write it, so a version counts once two polls have seen it.
    async fn wait_for_save(&mut self, file: &Path) {
        let mut previous = self.loaded.clone();
        loop {
            tokio::time::sleep(if previous == self.loaded { POLL_INTERVAL } else { SETTLING_TIME }).await;
            let current = version(file);
            let is_truncated = current.as_ref().is_some_and(|(_, content)| content.is_empty());
            if current == previous && current != self.loaded && !is_truncated {
                self.loaded = current;
                return;
            }
            previous = current;
        }
    }
}

/// A running host survives a database outage, but could not start again during one.
async fn unreachable_store(config: &Config) -> Option<Failure> {
    for (name, database) in &config.stores {
        if let Err(problem @ (Problem::Away(_) | Problem::Options(_))) = databases::look(config, name, database).await {
            return Some(Failure::failed(format!("[store.{name}]: {}", problem.text())).code("SPR0504"));
        }
    }
    None
}

pub(crate) fn report_rejected(failure: &Failure) {
    failure.report();
    anstream::eprintln!("{BAD}not applied{BAD:#}   {}; the previous configuration stays in use", config::FILE);
}

fn version(file: &Path) -> FileVersion {
    Some((fs::metadata(file).ok()?.modified().ok()?, sprag_files::read_configuration(file).ok()?))
}
