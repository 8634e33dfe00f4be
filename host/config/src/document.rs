//! The parsed TOML file and the errors found in it, with their positions.

use std::{
    cell::RefCell,
    fmt::Display,
    ops::Range,
    path::{Path, PathBuf},
};

use sprag_core::typography::annotate;
use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

use crate::{
    error::ConfigFinding,
    secrets::{self, SecretError, SecretFile},
    variables::Variable,
};

pub(crate) const SYNTAX: &str = "SPR0101";
pub(crate) const UNKNOWN_KEY: &str = "SPR0102";
pub(crate) const RESERVED_KEY: &str = "SPR0103";
pub(crate) const BAD_VALUE: &str = "SPR0104";
pub(crate) const MISSING: &str = "SPR0105";
pub(crate) const UNKNOWN_NAME: &str = "SPR0106";
pub(crate) const DUPLICATE: &str = "SPR0107";
pub(crate) const SECRET: &str = "SPR0108";

pub(crate) struct Document<'a> {
    pub text: &'a str,
    /// The directory that relative paths start from.
    pub base: &'a Path,
    pub variables: &'a [Variable],
    /// Leave `env:` and `file:` references unresolved.
    pub is_offline: bool,
    /// Accept an endpoint that lacks `publish_format`, and the services of 0.6.0. The upgrade's report has the changes.
    pub is_for_upgrade: bool,
    pub findings: RefCell<Vec<ConfigFinding>>,
    pub warnings: RefCell<Vec<String>>,
}

impl<'a> Document<'a> {
    pub(crate) fn new(text: &'a str, base: &'a Path, variables: &'a [Variable]) -> Self {
        Self {
            text,
            base,
            variables,
            is_offline: false,
            is_for_upgrade: false,
            findings: RefCell::default(),
            warnings: RefCell::default(),
        }
    }

    /// Each variable has an offset past the end of the text, so its values can be traced like those of the file.
    pub(crate) fn span_of_variable(&self, index: usize) -> Range<usize> {
        self.text.len() + 1 + index..self.text.len() + 2 + index
    }

    pub(crate) fn report(&self, span: Range<usize>, code: &'static str, text: impl Display) {
        self.report_verbatim(span.start, code, annotate(self.text, span, &text.to_string()));
    }

    pub(crate) fn report_verbatim(&self, offset: usize, code: &'static str, text: String) {
        let variable = offset.checked_sub(self.text.len() + 1).and_then(|index| self.variables.get(index));
        let mut lines = self.text.get(..offset).unwrap_or(self.text).split('\n');
        let column = lines.next_back().unwrap_or_default().chars().count() + 1;
        let at = variable.is_none().then(|| (lines.count() + 1, column));
        let variable = variable.map(|variable| variable.name.clone());
        self.findings.borrow_mut().push(ConfigFinding { at, variable, code, text });
    }

    pub(crate) fn warn(&self, text: String) {
        self.warnings.borrow_mut().push(text);
    }

    /// Reads the target of `env:NAME` or `file:PATH`. Other text is returned unchanged.
    pub(crate) fn dereference(&self, text: &str) -> Result<String, SecretError> {
        let target = if self.is_offline { None } else { secrets::read_reference(text, self.base) };
        target.unwrap_or_else(|| Ok(text.to_owned()))
    }

    pub(crate) fn paths(&self, files: &[PathBuf]) -> Vec<PathBuf> {
        files.iter().map(|file| self.base.join(file)).collect()
    }
}

/// A position in the TOML tree. An omitted key has the offset of its table.
#[derive(Clone)]
pub(crate) struct Node<'a> {
    pub document: &'a Document<'a>,
    pub value: Option<&'a DeValue<'a>>,
    pub span: Range<usize>,
    pub depth: usize,
    /// How messages name it as a table: `[[queue]] "orders"`.
    pub label: String,
    /// How messages name it as a value: `` `ttl` in [[queue]] "orders" ``.
    pub subject: String,
}

impl<'a> Node<'a> {
    pub(crate) fn root(document: &'a Document<'a>, tree: &'a DeValue<'a>) -> Self {
        Self { document, value: Some(tree), span: 0..0, depth: 0, label: "the file".into(), subject: "the file".into() }
    }

    fn child(&self, value: Option<&'a Spanned<DeValue<'a>>>, label: String, subject: String) -> Self {
        let span = value.map_or(self.span.clone(), Spanned::span);
        Self { value: value.map(Spanned::get_ref), span, depth: self.depth + 1, label, subject, ..*self }
    }

    /// Whether an environment variable supplied the value.
    pub(crate) fn is_override(&self) -> bool {
        self.span.start > self.document.text.len()
    }

    pub(crate) fn table(&self) -> Option<&'a DeTable<'a>> {
        self.value?.as_table()
    }

    pub(crate) fn text(&self) -> Option<&'a str> {
        self.value?.as_str()
    }

    /// The file that a `file:PATH` value refers to.
    pub(crate) fn secret_file(&self) -> Option<SecretFile> {
        SecretFile::from_reference(self.text()?, self.document.base)
    }

    pub(crate) fn get(&self, key: &str) -> Self {
        let label = if self.depth == 0 { format!("[{key}]") } else { format!("`{key}` of {}", self.label) };
        self.child(self.table().and_then(|table| table.get(key)), label, format!("`{key}` in {}", self.label))
    }

    pub(crate) fn has(&self, key: &str) -> bool {
        self.get(key).value.is_some()
    }

    pub(crate) fn items(&self) -> Vec<Self> {
        let label = if self.depth == 1 { format!("[{}]", self.label) } else { self.label.clone() };
        let child = |item: &'a Spanned<DeValue<'a>>| {
            let name = item.get_ref().get("name").and_then(|name| name.get_ref().as_str());
            let label = name.map_or_else(|| label.clone(), |name| format!("{label} {name:?}"));
            self.child(Some(item), label, self.subject.clone())
        };
        self.value.and_then(DeValue::as_array).into_iter().flatten().map(child).collect()
    }

    /// The keys of a table as they are written.
    pub(crate) fn names(&self) -> Vec<&'a str> {
        self.table().into_iter().flatten().map(|(name, _)| name.get_ref().as_ref()).collect()
    }

    /// An entry of a table whose keys the user chooses, such as `[store.NAME]`.
    pub(crate) fn entry(&self, name: &str) -> Self {
        let label = format!("{}.{name}]", self.label.trim_end_matches(']'));
        self.child(self.table().and_then(|table| table.get(name)), label, format!("`{name}` in {}", self.label))
    }

    pub(crate) fn report(&self, code: &'static str, text: impl Display) {
        self.document.report(self.span.clone(), code, text);
    }

    pub(crate) fn reject(&self, key: &str, text: impl Display) {
        self.get(key).report(BAD_VALUE, text);
    }

    /// Reports those of `keys` that the table has.
    pub(crate) fn forbid(&self, keys: &[&str], message: impl Fn(&str) -> String) {
        for key in keys.iter().filter(|key| self.has(key)) {
            self.reject(key, message(key));
        }
    }

    /// Reports an error under the name of this value.
    pub(crate) fn check<T>(&self, code: &'static str, result: Result<T, impl Display>) -> Option<T> {
        result.map_err(|error| self.report(code, format_args!("{}: {error}", self.subject))).ok()
    }

    /// Reports `error` unless `name` is known, with the closest known name or else with `fix`.
    pub(crate) fn check_reference(&self, name: &str, known: &[&str], error: &str, fix: &str) {
        if !known.contains(&name) {
            self.report(UNKNOWN_NAME, format!("{error}; {}", suggest(name, known).as_deref().unwrap_or(fix)));
        }
    }

    /// Reports a reference to a missing `[kind.name]`.
    pub(crate) fn check_section(&self, root: &Node<'_>, kind: &str, name: &str) {
        let keys = match kind {
            "store" => "`kind` and `url`",
            "kafka" => "`brokers`",
            "rabbitmq" => "`url`",
            _ => "`connection`",
        };
        let fix = format!("add [{kind}.{name}] with {keys}");
        self.check_reference(name, &root.get(kind).names(), &format!("there is no [{kind}.{name}]"), &fix);
    }
}

pub(crate) fn suggest(word: &str, known: &[&str]) -> Option<String> {
    nearest(word, known.iter().copied()).map(|near| format!("did you mean {near:?}?"))
}

/// The known word that a mistyped one most likely meant.
pub fn nearest<'k>(word: &str, known: impl Iterator<Item = &'k str>) -> Option<&'k str> {
    known
        .map(|candidate| (strsim::damerau_levenshtein(&word.to_lowercase(), &candidate.to_lowercase()), candidate))
        .filter(|(distance, candidate)| *distance <= 1 + candidate.chars().count() / 4)
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, candidate)| candidate)
}
