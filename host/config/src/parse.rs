//! The steps from the text of a file to a [`Config`].

use serde::Deserialize as _;
use sprag_core::typography::explain_error;
use toml::de::{DeTable, DeValue};

use crate::{
    config::Config,
    document::{BAD_VALUE, Document, Node, SYNTAX},
    environment,
    error::ConfigFinding,
    file::{File, root_key},
    java_properties, posted_services, short_form,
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
        java_properties::explain(self.text, &mut findings);
        findings.sort_by_key(|finding| finding.at);
        config.filter(|_| findings.is_empty()).ok_or(findings)
    }

    fn read(&self) -> Option<Config> {
        let report = |error: toml::de::Error| {
            let offset = error.span().map_or(0, |span| span.start);
            self.report_verbatim(offset, SYNTAX, explain_error(self.text, offset, error.message()));
        };
        let mut tree = DeTable::parse(self.text).map_err(report).ok()?.into_inner();
        // A variable can give an endpoint its source, and can override a key of the queue that an endpoint implies.
        environment::overlay(self, &mut tree, Variable::is_for_endpoint);
        short_form::expand(self, &mut tree);
        environment::overlay(self, &mut tree, |variable| !variable.is_for_endpoint());
        let posted_services = posted_services::extract(self, &mut tree);
        let tree = DeValue::Table(tree);
        let root = Node::root(self, &tree);
        match File::deserialize(validate(&root, root_key())?) {
            Ok(file) => {
                let config = file.resolve(&root);
                Some(Config { posted_services, source_warnings: self.warnings.take(), ..config })
            }
            // A required key is missing or invalid, which validation has reported.
            Err(_) if !self.findings.borrow().is_empty() => None,
            Err(error) => root.check(BAD_VALUE, Err(error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first_error(text: &str) -> ConfigFinding {
        parse(text, std::path::Path::new(".")).expect_err("the text is invalid").remove(0)
    }

    #[test]
    fn an_invisible_or_typographic_character_is_named() {
        for (line, expected) in [
            ("data =\u{a0}'a'", "U+00A0, no-break space; outside a string, replace it with an ordinary space"),
            ("data\u{a0}= 'a'", "U+00A0, no-break space"),
            ("watch = true\u{2009}", "U+2009, typographic space"),
            ("\u{200b}watch = true", "U+200B, zero-width space; outside a string, delete it"),
            ("\u{feff}watch = true", "U+FEFF, byte order mark"),
            ("watch \u{ff1d} true", "U+FF1D, full-width character"),
            ("data = \u{201c}a\u{201d}", "U+201C, typographic quote; outside a string, replace it with \""),
            ("console_names = [\"a\u{201d}, \"b\"]", "U+201D, typographic quote"),
            ("stall_after = '3\u{200b}s'", "(the text contains U+200B, zero-width space)"),
            ("engine = 'a\u{2013}b'", "(the text contains U+2013, typographic dash)"),
        ] {
            let error = first_error(&format!("[host]\n{line}\n"));
            assert!(error.text.contains(expected), "{line:?}: {error:?}");
            assert_eq!(error.at.map(|(line, _)| line), Some(2), "{line:?}");
        }
    }

    #[test]
    fn characters_in_other_lines_are_not_blamed() {
        for valid in ["# it's\u{a0}", "a = \"\\\"\u{a0}\"", "a = \"\"\"\n\u{a0}\"\"\"\""] {
            let error = first_error(&format!("\u{feff}{valid}\nb = c\n{valid}\n"));
            assert!(!error.text.contains("U+"), "{valid:?}: {error:?}");
        }
    }
}
