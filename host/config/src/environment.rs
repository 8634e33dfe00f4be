//! Writes environment overrides into the TOML tree before it is validated, so they follow the same rules as the file.

#[cfg(test)]
mod tests;

use std::ops::Range;

use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

use crate::{
    document::{BAD_VALUE, DUPLICATE, Document, RESERVED_KEY, SYNTAX, UNKNOWN_KEY, UNKNOWN_NAME, nearest},
    file::root_key,
    posted_services,
    schema::{Kind, SchemaKey},
    secrets::is_reference,
    variables::{PREFIX, SEPARATOR, Variable, variable_part},
};

/// The error code and message for a variable that cannot be applied.
struct OverrideError(&'static str, String);

type Applied = Result<(), OverrideError>;

/// Writes the values of the selected variables into the tree.
pub(crate) fn overlay<'i>(document: &Document<'i>, root: &mut DeTable<'i>, is_selected: impl Fn(&Variable) -> bool) {
    for (index, variable) in document.variables.iter().enumerate().filter(|(_, variable)| is_selected(variable)) {
        let span = document.span_of_variable(index);
        let applied = match &variable.value {
            None => Err(OverrideError(BAD_VALUE, "it is not UTF-8".to_owned())),
            Some(value) => {
                // An environment file with Windows line endings leaves a carriage return on each value.
                let value = value.trim_end_matches('\r');
                let path: Vec<&str> = variable.name[PREFIX.len()..].split(SEPARATOR).collect();
                Override { name: &variable.name, value, span: span.clone() }.set(root, root_key(), PREFIX, &path)
            }
        };
        if let Err(OverrideError(code, text)) = applied {
            document.report(span.clone(), code, text);
        }
    }
}

/// One variable, and the position that its values have in the tree.
struct Override<'i> {
    name: &'i str,
    value: &'i str,
    span: Range<usize>,
}

impl<'i> Override<'i> {
    /// `before` is the part of the variable's name that led here.
    fn set(&self, table: &mut DeTable<'i>, section: SchemaKey, before: &str, path: &[&str]) -> Applied {
        let (first, rest) = path.split_first().expect("a split gives one part at least");
        let Some(key) = section.keys().find(|key| variable_part(key.name) == **first) else {
            return Err(unknown_key(section, before, first, rest));
        };
        let prefix = format!("{before}{first}{SEPARATOR}");
        match (key.kind(), rest) {
            (_, []) => {
                let value = self.value(key)?;
                table.insert(self.spanned(key.name.into()), self.spanned(value));
                Ok(())
            }
            (Kind::Table | Kind::TextOrTable, rest) => match self.table_of(table, key) {
                Some(table) => self.set(table, key, &prefix, rest),
                None => Ok(()),
            },
            (Kind::Map | Kind::List, [name, rest @ ..]) if key.element().kind() == Kind::Table => {
                if key.kind() == Kind::List && !key.element().keys().any(|key| key.name == "name") {
                    let fix = format!("set the whole list: {}='{}'", prefix.trim_end_matches('_'), key.example());
                    return Err(OverrideError(
                        UNKNOWN_KEY,
                        format!("the entries of `{}` have no names; {fix}", key.name),
                    ));
                }
                let (known, mut entries): (Vec<_>, Vec<_>) = match table.get_mut(key.name).map(Spanned::get_mut) {
                    Some(DeValue::Table(map)) => map.iter_mut().map(|(name, it)| (name.to_string(), it)).unzip(),
                    Some(DeValue::Array(list)) => list.iter_mut().map(|it| (name_of(it), it)).unzip(),
                    _ => Default::default(),
                };
                let index = self.find_entry(&known, key, &prefix, name, rest)?;
                match entries[index].get_mut() {
                    DeValue::Table(table) => self.set_in_entry(table, key.element(), &prefix, &known[index], rest),
                    // Validation reports it.
                    _ => Ok(()),
                }
            }
            (Kind::Map, parts) if key.name == "env" => self.set_in_map(table, key, &parts.join(SEPARATOR)),
            (Kind::Map, [name]) => self.set_in_map(table, key, name),
            (_, _) => {
                let text = format!("`{}` has no nested keys; did you mean {}?", key.name, prefix.trim_end_matches('_'));
                Err(OverrideError(UNKNOWN_KEY, text))
            }
        }
    }

    /// The key's table, which is created if necessary. None if the file has another type, which validation reports.
    fn table_of<'t>(&self, table: &'t mut DeTable<'i>, key: SchemaKey) -> Option<&'t mut DeTable<'i>> {
        let is_replaced = match table.get(key.name).map(Spanned::get_ref) {
            None => true,
            Some(DeValue::String(_)) => key.kind() == Kind::TextOrTable,
            Some(DeValue::Boolean(_)) => key.accepts_bool(),
            Some(_) => false,
        };
        if is_replaced {
            table.insert(self.spanned(key.name.into()), self.spanned(DeValue::Table(DeTable::new())));
        }
        match table.get_mut(key.name).map(Spanned::get_mut) {
            Some(DeValue::Table(table)) => Some(table),
            _ => None,
        }
    }

    fn set_in_entry(
        &self,
        table: &mut DeTable<'i>,
        section: SchemaKey,
        before: &str,
        name: &str,
        rest: &[&str],
    ) -> Applied {
        let prefix = format!("{before}{}{SEPARATOR}", variable_part(name));
        if rest.is_empty() {
            let example = section.keys().find(|key| key.name != "name").map_or("KEY", |key| key.name);
            let text = format!("a key is missing after {name:?}, as in {prefix}{}", variable_part(example));
            return Err(OverrideError(UNKNOWN_KEY, text));
        }
        if rest == ["NAME"] && section.keys().any(|key| key.name == "name") {
            let text = format!("{name:?} cannot be renamed by a variable; change its name in the file");
            return Err(OverrideError(BAD_VALUE, text));
        }
        self.set(table, section, &prefix, rest)
    }

    /// The index of the entry that `name` selects. A variable cannot add an entry, so a typo creates no endpoint.
    fn find_entry(
        &self,
        known: &[String],
        key: SchemaKey,
        before: &str,
        name: &str,
        rest: &[&str],
    ) -> Result<usize, OverrideError> {
        let matching: Vec<usize> = (0..known.len()).filter(|at| variable_part(&known[*at]) == name).collect();
        match matching[..] {
            [one] => Ok(one),
            [] => {
                let names: Vec<String> = known.iter().map(|name| variable_part(name)).collect();
                let advice = match nearest(name, names.iter().map(String::as_str)) {
                    Some(near) => format!("did you mean {before}{near}{}?", suffix(rest)),
                    None if known.is_empty() => "declare it in the configuration file first".to_owned(),
                    None => format!("the file has {}", known.join(", ")),
                };
                Err(OverrideError(UNKNOWN_NAME, format!("no `{}` is called {name}; {advice}", key.name)))
            }
            _ => {
                let names: Vec<&str> = matching.iter().map(|at| known[*at].as_str()).collect();
                let text = format!("{name} matches both {}; set the value in the file", names.join(" and "));
                Err(OverrideError(DUPLICATE, text))
            }
        }
    }

    /// Sets a key that the user chooses. If the file has a matching key, its spelling is kept.
    fn set_in_map(&self, table: &mut DeTable<'i>, key: SchemaKey, name: &str) -> Applied {
        let Some(map) = self.table_of(table, key) else { return Ok(()) };
        let known: Vec<String> = map.keys().map(|name| name.get_ref().to_string()).collect();
        let is_exact = known.iter().any(|known| known == name);
        let matching = match !is_exact && known.iter().any(|known| variable_part(known) == name) {
            true => known[self.find_entry(&known, key, "", name, &[])?].clone(),
            false if is_exact || key.name == "env" => name.to_owned(),
            false => name.to_lowercase(),
        };
        // A number in the file stays a number, except that a variable has only text.
        let value = match map.get(matching.as_str()).map(Spanned::get_ref) {
            None | Some(DeValue::String(_)) => DeValue::String(self.value.into()),
            Some(_) if key.name == "env" => DeValue::String(self.value.into()),
            Some(_) => self.parse_toml("a TOML value of the same type as in the file")?,
        };
        map.insert(self.spanned(matching.into()), self.spanned(value));
        Ok(())
    }

    /// Converts the variable's text to the key's TOML type. Validation checks the value later.
    fn value(&self, key: SchemaKey) -> Result<DeValue<'i>, OverrideError> {
        let text = self.value.trim();
        let is_list = text.starts_with('[');
        Ok(match key.kind() {
            Kind::Secret if is_reference(text) => DeValue::String(text.into()),
            // The tree holds a reference to the variable, never the secret.
            Kind::Secret => DeValue::String(format!("env:{}", self.name).into()),
            Kind::Bool if key.accepts_both() && text == "both" => DeValue::String(text.into()),
            Kind::Text if key.accepts_false() && text.eq_ignore_ascii_case("false") => DeValue::Boolean(false),
            Kind::Bool => DeValue::Boolean(text.to_ascii_lowercase().parse().map_err(|_| self.invalid(key))?),
            Kind::Duration | Kind::Size | Kind::Choice | Kind::Address | Kind::AddressOrOff => {
                // Docker's environment files keep the quotes around a value.
                DeValue::String(text.trim_matches(['"', '\'']).into())
            }
            Kind::List if key.element().kind() == Kind::Table => self.parse_toml("a TOML array of inline tables")?,
            Kind::List if !is_list && key.accepts_one() => self.value(key.element())?,
            Kind::List if !is_list => {
                let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
                DeValue::Array(items.map(|item| self.spanned(DeValue::String(item.into()))).collect())
            }
            Kind::List => self.parse_toml("a list")?,
            Kind::Table if key.accepts_bool() && !text.starts_with('{') => {
                DeValue::Boolean(text.to_ascii_lowercase().parse().map_err(|_| self.invalid(key))?)
            }
            Kind::Table | Kind::Map => self.parse_toml("a TOML inline table")?,
            Kind::TextOrTable if text.starts_with('{') => self.parse_toml("a TOML inline table")?,
            Kind::Integer if key.accepts_auto() && text == "auto" => DeValue::String(text.into()),
            Kind::Integer | Kind::Ratio => match DeValue::parse(text).map(Spanned::into_inner) {
                Ok(DeValue::Array(_) | DeValue::Table(_)) | Err(_) => return Err(self.invalid(key)),
                Ok(value) => value,
            },
            Kind::Text | Kind::Name | Kind::TextOrTable | Kind::Any => DeValue::String(self.value.into()),
        })
    }

    fn invalid(&self, key: SchemaKey) -> OverrideError {
        let text = format!("`{}`: expected a value such as {}, not {:?}", key.name, key.example(), self.value);
        OverrideError(BAD_VALUE, text)
    }

    /// Parses a list or table. The error does not quote it, because it can contain secrets.
    fn parse_toml(&self, expected: &str) -> Result<DeValue<'i>, OverrideError> {
        match DeValue::parse(self.value.trim()) {
            Ok(value) => Ok(self.relocate(value.into_inner())),
            Err(error) => Err(OverrideError(SYNTAX, format!("expected {expected}: {}", error.message()))),
        }
    }

    /// Gives every nested value the variable's position.
    fn relocate(&self, value: DeValue<'i>) -> DeValue<'i> {
        match value {
            DeValue::Array(items) => {
                DeValue::Array(items.into_iter().map(|item| self.spanned(self.relocate(item.into_inner()))).collect())
            }
            DeValue::Table(entries) => {
                let entries =
                    entries.into_iter().map(|(name, value)| (name.into_inner(), self.relocate(value.into_inner())));
                DeValue::Table(entries.map(|(name, value)| (self.spanned(name), self.spanned(value))).collect())
            }
            other => other,
        }
    }

    fn spanned<T>(&self, value: T) -> Spanned<T> {
        Spanned::new(self.span.clone(), value)
    }
}

fn name_of(item: &Spanned<DeValue<'_>>) -> String {
    let name = item.get_ref().as_table().and_then(|table| table.get("name"));
    name.and_then(|name| name.get_ref().as_str()).unwrap_or_default().to_owned()
}

/// The remaining parts of a variable's name, for a suggestion.
fn suffix(rest: &[&str]) -> String {
    rest.iter().map(|part| format!("{SEPARATOR}{}", part.to_uppercase())).collect()
}

fn unknown_key(section: SchemaKey, before: &str, name: &str, rest: &[&str]) -> OverrideError {
    if let Some(key) = section.reserved().iter().find(|key| variable_part(key) == name) {
        return OverrideError(RESERVED_KEY, format!("`{key}` is not supported; remove the variable"));
    }
    if section.name == "handler" && posted_services::KEYS.iter().any(|key| variable_part(key) == name) {
        return OverrideError(RESERVED_KEY, format!("remove the variable, because {}", posted_services::REMEDY));
    }
    let known: Vec<String> = section.keys().map(|key| variable_part(key.name)).collect();
    let advice = match nearest(name, known.iter().map(String::as_str)) {
        Some(near) => format!("did you mean {before}{near}{}?", suffix(rest)),
        None => format!("{before} must be followed by one of {}", known.join(", ")),
    };
    OverrideError(UNKNOWN_KEY, format!("unknown key {name}; {advice}"))
}
