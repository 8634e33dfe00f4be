//! Derives a JSON Schema from the structs of a section, and reads it back as keys.
//!
//! A key is a struct field. Its doc comment is the user documentation, and its `schemars` attribute holds the range
//! and the default or example. Validation, environment overrides and the sample all follow the schema.

use schemars::{JsonSchema, Schema, generate::SchemaSettings};
use serde_json::{Value, json};

/// The schema of the TOML table that `T` is read from.
pub(crate) fn derive<T: JsonSchema>() -> Value {
    // JSON objects are unordered, but under this contract `required` lists every field in declaration order.
    let settings = SchemaSettings::draft07().for_serialize().with(|settings| settings.inline_subschemas = true);
    let mut schema = settings.into_generator().into_root_schema_for::<T>().to_value();
    adapt_to_toml(&mut schema);
    schema
}

/// Applies the rules that hold for every key. Returns whether the key may be omitted.
fn adapt_to_toml(schema: &mut Value) -> bool {
    let Some(object) = schema.as_object_mut() else { return true };
    // Rust's number formats are unknown to validators, and TOML has no null.
    object.remove("format");
    let is_option = object["type"].as_array().is_some_and(|types| types.contains(&json!("null")));
    if is_option {
        object.remove("default");
    }
    for (keyword, value) in object {
        match (keyword.as_str(), &mut *value) {
            ("type", Value::Array(types)) if is_option && types.len() == 2 => *value = types[0].take(),
            ("type" | "enum", Value::Array(values)) => values.retain(|value| !value.is_null() && value != "null"),
            ("description", Value::String(text)) => *text = text.replace('\n', " "),
            ("items" | "additionalProperties", Value::Object(element)) => {
                element.remove("description");
                adapt_to_toml(value);
            }
            _ => {}
        }
    }
    if let Some(order) = schema["required"].as_array().cloned() {
        let properties = &mut schema["properties"];
        let names = order.iter().filter_map(Value::as_str);
        let required: Value = names.filter(|name| !adapt_to_toml(&mut properties[*name])).collect();
        schema["required"] = required;
        schema["x-order"] = order.into();
        schema["additionalProperties"] = json!(false);
    }
    if schema["items"]["type"] == "string" {
        schema["uniqueItems"] = json!(true);
    }
    // A list or table that may be empty defaults to empty.
    if !is_option && ["default", "minItems", "minProperties"].iter().all(|keyword| schema[keyword].is_null()) {
        match schema["type"].as_str() {
            Some("array") => schema["default"] = json!([]),
            Some("object") if schema["required"][0].is_null() => schema["default"] = json!({}),
            _ => {}
        }
    }
    is_option || !schema["default"].is_null()
}

/// Describes a field, or the elements of a list or map, as strings with these keywords.
fn string_with(schema: &mut Schema, keywords: &[(&str, Value)]) {
    let pointer = ["/items", "/additionalProperties"].into_iter().find(|pointer| schema.pointer(pointer).is_some());
    let Some(Value::Object(target)) = schema.pointer_mut(pointer.unwrap_or_default()) else { return };
    target["type"] = if target["type"].is_array() { json!(["string", "null"]) } else { json!("string") };
    target.retain(|keyword, _| !["properties", "required", "minimum"].contains(&keyword.as_str()));
    target.extend(keywords.iter().map(|(keyword, value)| ((*keyword).to_owned(), value.clone())));
}

pub(crate) fn name(schema: &mut Schema) {
    string_with(schema, &[("x-kind", json!("name")), ("minLength", json!(1))]);
}

pub(crate) fn secret(schema: &mut Schema) {
    string_with(schema, &[("x-kind", json!("secret")), ("pattern", json!("^(env|file):"))]);
}

/// Lets a list of strings also be written as one string.
pub(crate) fn one_or_more(schema: &mut Schema) {
    let is_option = schema.get("type").is_some_and(Value::is_array);
    schema
        .insert("type".into(), if is_option { json!(["string", "array", "null"]) } else { json!(["string", "array"]) });
    schema.insert("x-kind".into(), json!("one-or-more"));
    if let Some(pattern) = schema.pointer("/items/pattern").cloned() {
        schema.insert("pattern".into(), pattern);
    }
}

/// Lets a table also be `true`, for its defaults, or `false`, for none.
pub(crate) fn table_or_bool(schema: &mut Schema) {
    schema.insert("type".into(), json!(["object", "boolean"]));
    schema.insert("x-kind".into(), json!("table-or-bool"));
}

/// Lets an optional string also be `false`, which is read as `None`.
pub(crate) fn text_or_false(schema: &mut Schema) {
    schema.insert("type".into(), json!(["string", "boolean", "null"]));
    schema.insert("not".into(), json!({ "const": true }));
    schema.insert("x-kind".into(), json!("text-or-false"));
}

/// Lets an optional boolean also be `"both"`, which is read as `None`.
pub(crate) fn bool_or_both(schema: &mut Schema) {
    schema.insert("type".into(), json!(["boolean", "string", "null"]));
    schema.insert("pattern".into(), json!("^both$"));
    schema.insert("x-kind".into(), json!("bool-or-both"));
}

/// Lets an optional integer also be `"auto"`.
pub(crate) fn integer_or_auto(schema: &mut Schema) {
    schema.insert("type".into(), json!(["integer", "string", "null"]));
    schema.insert("pattern".into(), json!("^auto$"));
    schema.insert("x-kind".into(), json!("integer-or-auto"));
}

pub(crate) fn duration(min: &'static str, max: &'static str) -> impl FnMut(&mut Schema) {
    move |schema| string_with(schema, &[("x-kind", json!("duration")), ("x-range", json!([min, max]))])
}

pub(crate) fn size(min: &'static str, max: &'static str) -> impl FnMut(&mut Schema) {
    move |schema| string_with(schema, &[("x-kind", json!("size")), ("x-range", json!([min, max]))])
}

pub(crate) fn one_of(choices: &[&str]) -> impl FnMut(&mut Schema) {
    move |schema| string_with(schema, &[("enum", json!(choices))])
}

/// Declares the configuration's copy of another crate's enum.
macro_rules! mirror_enum {
    ($name:ident => $target:ty: $($variant:ident),*) => {
        #[derive(Clone, Copy, serde::Deserialize, schemars::JsonSchema)]
        #[serde(rename_all = "kebab-case")]
        enum $name { $($variant),* }

        impl From<$name> for $target {
            fn from(value: $name) -> Self {
                match value { $($name::$variant => Self::$variant),* }
            }
        }
    };
}
pub(crate) use mirror_enum;

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Kind {
    Text,
    Name,
    Secret,
    Choice,
    Duration,
    Size,
    Address,
    AddressOrOff,
    Bool,
    Integer,
    Ratio,
    List,
    /// Has fixed keys.
    Table,
    TextOrTable,
    /// A table whose keys the user chooses.
    Map,
    /// A value that its section reads from the TOML tree.
    Any,
}

/// A key and its part of the schema.
#[derive(Clone, Copy)]
pub(crate) struct SchemaKey {
    pub name: &'static str,
    pub schema: &'static Value,
    pub is_required: bool,
    /// The schema of the whole file.
    root: &'static Value,
}

impl SchemaKey {
    /// The table that a result of [`derive`] describes.
    pub(crate) fn root(schema: &'static Value) -> Self {
        Self { name: "", schema, is_required: true, root: schema }
    }

    /// A top-level key of the same file.
    pub(crate) fn section(self, name: &str) -> Option<Self> {
        Self::root(self.root).keys().find(|key| key.name == name)
    }

    pub(crate) fn kind(self) -> Kind {
        let has = |keyword| self.schema.get(keyword).is_some();
        match self.schema["x-kind"].as_str().or(self.schema["type"].as_str()) {
            Some("string") if has("enum") => Kind::Choice,
            Some("string" | "text-or-false") => Kind::Text,
            Some("name") => Kind::Name,
            Some("secret") => Kind::Secret,
            Some("duration") => Kind::Duration,
            Some("size") => Kind::Size,
            Some("address") => Kind::Address,
            Some("address-or-off") => Kind::AddressOrOff,
            Some("boolean" | "bool-or-both") => Kind::Bool,
            Some("integer" | "integer-or-auto") => Kind::Integer,
            Some("number") => Kind::Ratio,
            Some("array" | "one-or-more") => Kind::List,
            Some("object" | "table-or-bool") if has("properties") => Kind::Table,
            Some("object") => Kind::Map,
            _ if has("properties") => Kind::TextOrTable,
            _ => Kind::Any,
        }
    }

    /// Whether a single element may stand for this list.
    pub(crate) fn accepts_one(self) -> bool {
        self.schema["x-kind"] == "one-or-more"
    }

    /// Whether `true` or `false` may stand for this table.
    pub(crate) fn accepts_bool(self) -> bool {
        self.schema["x-kind"] == "table-or-bool"
    }

    /// Whether `false` may stand for this string.
    pub(crate) fn accepts_false(self) -> bool {
        self.schema["x-kind"] == "text-or-false"
    }

    /// Whether `"both"` may stand for this boolean.
    pub(crate) fn accepts_both(self) -> bool {
        self.schema["x-kind"] == "bool-or-both"
    }

    /// Whether `"auto"` may stand for this integer.
    pub(crate) fn accepts_auto(self) -> bool {
        self.schema["x-kind"] == "integer-or-auto"
    }

    /// The keys of a table, in declaration order.
    pub(crate) fn keys(self) -> impl Iterator<Item = Self> {
        self.strings("x-order").into_iter().map(move |name| Self {
            name,
            schema: &self.schema["properties"][name],
            is_required: self.strings("required").contains(&name),
            root: self.root,
        })
    }

    /// Keys of this table that name an unsupported feature. They have their own error code.
    pub(crate) fn reserved(self) -> &'static [&'static str] {
        match self.name {
            "" => &["tokens"],
            "host" => &["tls", "backup"],
            "oidc" => &["client_id"],
            "embedded" => &["websockets"],
            "queue" | "topic" => &["auto_delete_on_idle", "partitioned"],
            "subscriptions" => &["auto_delete_on_idle"],
            _ => &[],
        }
    }

    /// The element of a list or map; otherwise the key itself.
    pub(crate) fn element(self) -> Self {
        match self.kind() {
            Kind::List => Self { schema: &self.schema["items"], ..self },
            Kind::Map => Self { schema: &self.schema["additionalProperties"], ..self },
            _ => self,
        }
    }

    pub(crate) fn strings(self, keyword: &str) -> Vec<&'static str> {
        self.schema[keyword].as_array().into_iter().flatten().filter_map(Value::as_str).collect()
    }

    /// Inclusive bounds, as users write them.
    pub(crate) fn range(self) -> Option<(String, String)> {
        match self.strings("x-range")[..] {
            [min, max] => Some((min.to_owned(), max.to_owned())),
            _ => Some((self.schema.get("minimum")?.to_string(), self.schema.get("maximum")?.to_string())),
        }
    }

    /// The example, or else the default, as TOML.
    pub(crate) fn example(self) -> String {
        self.to_toml(self.schema["examples"].get(0).unwrap_or(&self.schema["default"]))
    }

    pub(crate) fn to_toml(self, value: &Value) -> String {
        let parts: Vec<String> = match value {
            Value::Array(items) => items.iter().map(|item| self.element().to_toml(item)).collect(),
            Value::Object(map) if matches!(self.kind(), Kind::Map | Kind::Any) => {
                let quote = |name: &String| if name.contains('.') { format!("{name:?}") } else { name.clone() };
                map.iter().map(|(name, value)| format!("{} = {value}", quote(name))).collect()
            }
            Value::Object(table) => {
                self.keys().filter_map(|key| Some(format!("{} = {}", key.name, table.get(key.name)?))).collect()
            }
            _ => return value.to_string(),
        };
        if value.is_array() { format!("[{}]", parts.join(", ")) } else { format!("{{ {} }}", parts.join(", ")) }
    }
}
