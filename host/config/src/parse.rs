//! The steps from the text of a file to a [`Config`].

use serde::Deserialize as _;
use toml::de::{DeTable, DeValue};

use crate::{
    config::Config,
    document::{BAD_VALUE, Document, Node, SYNTAX},
    environment,
    error::ConfigFinding,
    file::{File, root_key},
    short_form,
    validate::validate,
    variables::Variable,
};

#[cfg(test)]
pub(crate) fn parse(text: &str, base: &std::path::Path) -> Result<Config, Vec<ConfigFinding>> {
    Document::new(text, base, &[]).parse()
}

impl Document<'_> {
    pub(crate) fn parse(self) -> Result<Config, Vec<ConfigFinding>> {
        let config = self.read();
        let mut findings = self.findings.into_inner();
        findings.sort_by_key(|finding| finding.at);
        config.filter(|_| findings.is_empty()).ok_or(findings)
    }

    fn read(&self) -> Option<Config> {
        let report = |error: toml::de::Error| self.report(error.span().unwrap_or(0..0).start, SYNTAX, error.message());
        let mut tree = DeTable::parse(self.text).map_err(report).ok()?.into_inner();
        // A variable can give an endpoint its source, and can override a key of the queue that an endpoint implies.
        environment::overlay(self, &mut tree, Variable::is_for_endpoint);
        short_form::expand(self, &mut tree);
        environment::overlay(self, &mut tree, |variable| !variable.is_for_endpoint());
        let tree = DeValue::Table(tree);
        let root = Node::root(self, &tree);
        match File::deserialize(validate(&root, root_key())?) {
            Ok(file) => Some(file.resolve(&root)),
            // A required key is missing or invalid, which validation has reported.
            Err(_) if !self.findings.borrow().is_empty() => None,
            Err(error) => root.check(BAD_VALUE, Err(error)),
        }
    }
}
