//! Re-reads `file:` secrets while the host runs.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use super::{Config, Document, Wrong, document::Node, environment, units};

/// The Microsoft Entra ID credentials that can replace a key or password.
pub(super) const CREDENTIALS: &[&str] = &["environment", "workload-identity", "managed-identity"];

/// A `file:PATH` reference and the directory that it is relative to.
#[derive(Debug, Clone)]
pub(crate) struct SecretFile {
    reference: String,
    base: PathBuf,
}

impl SecretFile {
    /// Returns `None` unless the key is a `file:` reference.
    pub(super) fn of(node: &Node<'_>) -> Option<Self> {
        let reference = node.text().filter(|text| text.starts_with("file:"))?;
        Some(Self { reference: reference.to_owned(), base: node.document.base.to_owned() })
    }

    pub(crate) fn read(&self) -> Result<String, String> {
        units::reference(&self.reference, &self.base).expect("it starts with `file:`")
    }
}

impl Config {
    /// Parses the text that the host started with again, so only values from referenced files can differ.
    pub(crate) fn reread_secrets(&self, base: &Path) -> Result<Self, String> {
        let file = self.file.clone().unwrap_or_else(|| base.join(super::FILE));
        let parsed = Document::new(&self.text, base, &environment::variables())
            .parse()
            .map_err(|findings| Wrong { file, findings }.to_string())?;
        // A file is empty for a moment while it is being rewritten in place.
        let previous = self.opaque_secrets();
        for (name, value) in parsed.opaque_secrets() {
            if value.trim().is_empty() && previous.get(&name).is_some_and(|old| !old.trim().is_empty()) {
                return Err(format!("the file for {name} is empty"));
            }
        }
        Ok(Self { file: self.file.clone(), text: self.text.clone(), ..parsed })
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
        }
        values
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unset_variable_is_not_reported_as_a_missing_section() {
        let text = "[servicebus.prod]\nconnection = 'env:UNSET_CONNECTION'\n\
                    [[endpoint]]\nname = 'a'\nsource = { queue = 'a', transport = 'prod' }";
        let findings = crate::config::parse::parse(text, Path::new(".")).unwrap_err();
        assert!(matches!(&findings[..], [only] if only.text.contains("UNSET_CONNECTION")), "{findings:?}");
    }
}
