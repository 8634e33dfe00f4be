//! Loads a configuration from a file, a directory or a text, and re-reads its secrets while the host runs.

use std::{collections::BTreeMap, io, path::Path};

use crate::{
    config::{Config, FILE},
    document::{Document, SYNTAX},
    error::{ConfigError, ConfigFinding},
    secrets::read_text,
    variables::{self, Variable},
};

/// Why a running host keeps its previous secrets.
#[derive(Debug, thiserror::Error)]
pub enum ReloadError {
    #[error(transparent)]
    Invalid(#[from] ConfigError),
    #[error("the file for {key} is empty")]
    EmptySecret { key: String },
    #[error("{key} is no longer in its `env_file`; to remove a variable, restart the host")]
    MissingVariable { key: String },
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Run,
    Upgrade,
    Offline,
}

impl Config {
    /// Reads a file. Relative paths start from its directory.
    pub fn load(file: &Path) -> Result<Self, ConfigError> {
        Self::read(file, &variables::from_environment(), Purpose::Run)
    }

    /// Like [`Self::load`], but leaves a missing `publish_format` and the services of 0.6.0 to the upgrade's report.
    pub fn load_for_upgrade(file: &Path) -> Result<Self, ConfigError> {
        Self::read(file, &variables::from_environment(), Purpose::Upgrade)
    }

    /// Reads a file without secrets or environment overrides. References stay as they are written, and Service Bus
    /// namespaces and webhooks are left out.
    pub fn load_offline(file: &Path) -> Result<Self, ConfigError> {
        Self::read(file, &[], Purpose::Offline)
    }

    /// The configuration of a directory without a file: environment overrides, and [`Self::with_folder`].
    pub fn for_folder(folder: &Path) -> Result<Self, ConfigError> {
        let parsed = Document::new("", folder, &variables::from_environment()).parse();
        let config = parsed.map_err(|findings| ConfigError { file: folder.join(FILE), findings })?;
        Ok(config.with_folder(folder))
    }

    /// Parses a text without environment overrides. Relative paths start from `base`.
    pub fn parse(text: &str, base: &Path) -> Result<Self, ConfigError> {
        let parsed = Document::new(text, base, &[]).parse();
        let config = parsed.map_err(|findings| ConfigError { file: base.join(FILE), findings })?;
        Ok(Self { text: text.to_owned(), ..config })
    }

    /// Parses the text that the host started with again, so only values from referenced files can differ.
    pub fn reread_secrets(&self, base: &Path) -> Result<Self, ReloadError> {
        let file = self.file.clone().unwrap_or_else(|| base.join(FILE));
        let parsed = Document::new(&self.text, base, &variables::from_environment())
            .parse()
            .map_err(|findings| ConfigError { file, findings })?;
        // A file is empty for a moment while it is being rewritten in place.
        let previous = self.opaque_secrets();
        let current = parsed.opaque_secrets();
        for (key, old) in previous {
            match current.get(&key) {
                None => return Err(ReloadError::MissingVariable { key }),
                Some(value) if value.trim().is_empty() && !old.trim().is_empty() => {
                    return Err(ReloadError::EmptySecret { key });
                }
                Some(_) => {}
            }
        }
        Ok(Self { file: self.file.clone(), text: self.text.clone(), ..parsed })
    }

    fn read(file: &Path, variables: &[Variable], purpose: Purpose) -> Result<Self, ConfigError> {
        let invalid = |findings| ConfigError { file: file.to_owned(), findings };
        let unreadable = |text| invalid(vec![ConfigFinding { at: None, variable: None, code: SYNTAX, text }]);
        let text = read_text(file).map_err(|error| unreadable(describe_read_error(&error)))?;
        let base = file.parent().filter(|parent| *parent != Path::new("")).unwrap_or(Path::new("."));
        let (is_offline, is_for_upgrade) = (purpose == Purpose::Offline, purpose == Purpose::Upgrade);
        let document = Document { is_offline, is_for_upgrade, ..Document::new(&text, base, variables) };
        let config = document.parse().map_err(invalid)?;
        Ok(Self { file: Some(file.to_owned()), text, ..config })
    }

    /// Values that have no syntax to validate. Secondary keys are left out: emptying one revokes it.
    fn opaque_secrets(&self) -> BTreeMap<String, &String> {
        let mut values = BTreeMap::new();
        for (number, key) in (1..).zip(&self.embedded.keys) {
            values.insert(format!("[[embedded.keys]] entry {number} ({})", key.name), &key.key);
        }
        for (name, value) in &self.telemetry.0.headers {
            values.insert(format!("telemetry.headers.{name}"), value);
        }
        for (handler, config) in &self.handlers {
            for (name, value) in config.config.iter().flatten() {
                values.insert(format!("handler.{handler}.config.{name}"), value);
            }
            for (name, value) in &config.env {
                values.insert(format!("handler.{handler}.env.{name}"), value);
            }
        }
        values
    }
}

fn describe_read_error(error: &io::Error) -> String {
    if error.kind() == io::ErrorKind::NotFound {
        return "no such file; check the path, or create a project with `sprag new hello --lang rust`".to_owned();
    }
    format!("cannot be read: {error}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reload_refuses_an_env_file_that_is_partly_written() {
        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| std::fs::write(directory.path().join(name), text).unwrap();
        write(FILE, "[[endpoint]]\nname = 'a'\n[handler.a]\nenv_file = '.env'");
        write(".env", "A=1\nB=2\n");
        let config = Config::read(&directory.path().join(FILE), &[], Purpose::Run).unwrap();

        write(".env", "A=3\n");
        let error = config.reread_secrets(directory.path()).unwrap_err().to_string();
        assert!(error.starts_with("handler.a.env.B is no longer in its `env_file`"), "{error}");
        write(".env", "A=3\nB=4\nC=5\n");
        assert_eq!(config.reread_secrets(directory.path()).unwrap().handler(&"a".into()).env["B"], "4");
    }

    #[test]
    fn an_unset_variable_is_not_reported_as_a_missing_section() {
        let text = "[servicebus.prod]\nconnection = 'env:UNSET_CONNECTION'\n\
                    [[endpoint]]\nname = 'a'\nsource = { queue = 'a', transport = 'prod' }";
        let findings = crate::parse::parse(text, Path::new(".")).unwrap_err();
        assert!(matches!(&findings[..], [only] if only.text.contains("UNSET_CONNECTION")), "{findings:?}");
    }
}
