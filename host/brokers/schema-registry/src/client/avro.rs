//! Avro as JSON.

use std::collections::BTreeMap;

use apache_avro::{
    Schema as Type,
    reader::datum::GenericDatumReader,
    schema::{NamesRef, ResolvedSchema},
    types::Value,
    util,
};
use serde_json::{Value as JsonValue, json};
use sprag_kafka::{
    json::{self, Json},
    registry::{ClientError, Document, RecordPart, Schema},
};

use super::{api::References, avro_names::accept_any_name};

/// Each record, array, map, union and reference is a level.
const MAX_DEPTH: usize = 100;
const VARIABLE_SCALE_DECIMAL: &str = "io.debezium.data.VariableScaleDecimal";
/// Names a record in a union of several named types. No valid field has such a name.
const TYPE_MEMBER: &str = "$type";

pub(super) struct AvroSchema {
    /// A record with a field for each referenced schema and for the root, so that it defines every name.
    definitions: Type,
    root: Type,
}

impl AvroSchema {
    pub(super) fn compile(root: &str, references: &References) -> Result<Self, ClientError> {
        accept_any_name();
        util::max_allocation_bytes(json::MAX_DECODED_BYTES);
        util::max_decode_recursion_depth(MAX_DEPTH);
        // A schema can also repeat the definitions that it refers to.
        let all = references.iter().map(|(_, text)| text.as_str()).chain([root]);
        Self::parse(&[root]).or_else(|_| Self::parse(&Vec::from_iter(all)))
    }

    fn parse(texts: &[&str]) -> Result<Self, ClientError> {
        let mut fields = Vec::new();
        for (index, text) in texts.iter().enumerate() {
            let mut schema = serde_json::from_str(text)?;
            remove_annotations(&mut schema);
            fields.push(json!({ "name": format!("schema{index}"), "type": schema }));
        }
        let record = json!({ "type": "record", "name": "SpragDefinitions", "fields": fields });
        let definitions = Type::parse(record)?;
        ResolvedSchema::new(&definitions)?;
        let Type::Record(record) = &definitions else { unreachable!("it was written as a record") };
        Ok(Self { root: record.fields[texts.len() - 1].schema.clone(), definitions })
    }
}

/// Decoding does not need these, and the library rejects some that registries and producers accept, such as a default
/// of the wrong type or an empty string as a UUID.
fn remove_annotations(schema: &mut JsonValue) {
    match schema {
        JsonValue::Array(items) => items.iter_mut().for_each(remove_annotations),
        JsonValue::Object(members) => {
            members.retain(|name, _| !["default", "aliases", "doc", "order"].contains(&name.as_str()));
            if members.get("type").is_some_and(|name| name != "bytes" && name != "fixed")
                || members.get("logicalType").is_some_and(|name| !name.is_string())
            {
                members.remove("logicalType");
            }
            // An error of a protocol is encoded as a record.
            if members.contains_key("fields") && members.get("type").is_some_and(|name| name == "error") {
                members.insert("type".to_owned(), "record".into());
            }
            members.values_mut().for_each(remove_annotations);
        }
        _ => {}
    }
}

impl Schema for AvroSchema {
    fn decode(&self, mut payload: &[u8], part: RecordPart) -> Result<Document, ClientError> {
        // Confluent's serializers write this one schema without a length.
        if matches!(self.root, Type::Bytes) {
            return Ok(Document { json: json::bytes(payload), session_json: None, type_name: None });
        }
        let resolved = ResolvedSchema::new(&self.definitions)?;
        let names = resolved.get_names().clone();
        let reader = GenericDatumReader::builder(&self.root).resolved_writer_schemata(resolved).build();
        let value = reader.and_then(|reader| reader.read_value(&mut payload)).map_err(ReadError)?;
        if !payload.is_empty() {
            return Err(format!("{} bytes follow the end of the value", payload.len()).into());
        }
        // The record of a union at the root gives the message its type, and so needs no member for that.
        let (value, root) = resolve(&value, &self.root, &names)?;
        let type_name = match root {
            Type::Record(record) => Some(record.name.fullname(None)),
            _ => None,
        };
        Ok(Document { json: to_json(value, root, &names, part)?, session_json: None, type_name })
    }
}

#[derive(Debug, thiserror::Error)]
#[error("{}", describe(.0))]
struct ReadError(#[source] apache_avro::Error);

/// Omits the library's advice for programmers.
fn describe(error: &apache_avro::Error) -> String {
    error.to_string().split(". Change the limit").next().unwrap_or_default().to_owned()
}

/// Follows a union to its branch, and a name to its definition.
fn resolve<'a>(value: &'a Value, schema: &'a Type, names: &NamesRef<'a>) -> Result<(&'a Value, &'a Type), String> {
    match (value, schema) {
        (Value::Union(index, value), Type::Union(union)) => resolve(value, &union.variants()[*index as usize], names),
        (_, Type::Ref { name }) => Ok((value, *names.get(name).ok_or_else(|| format!("{name} is not defined"))?)),
        _ => Ok((value, schema)),
    }
}

fn has_several_named_types(schema: &Type) -> bool {
    matches!(schema, Type::Union(union) if union.variants().iter().filter(|it| it.name().is_some()).count() > 1)
}

fn to_json(value: &Value, schema: &Type, names: &NamesRef<'_>, part: RecordPart) -> Json<ClientError> {
    match resolve(value, schema, names)? {
        (Value::Record(values), Type::Record(record)) => {
            if let [(_, Value::Int(scale)), (_, Value::Bytes(unscaled))] = &values[..]
                && record.name.fullname(None) == VARIABLE_SCALE_DECIMAL
            {
                return Ok(json::decimal(unscaled, (*scale).into())?);
            }
            let fields = values.iter().zip(&record.fields);
            let fields =
                fields.map(|((name, value), field)| (name.as_str(), to_json(value, &field.schema, names, part)));
            // A key names its session, which a further member would change.
            let needs_name = part == RecordPart::Value && has_several_named_types(schema);
            let name = needs_name.then(|| (TYPE_MEMBER, Ok(json::string(&record.name.fullname(None)))));
            json::object(name.into_iter().chain(fields))
        }
        (Value::Array(items), Type::Array(array)) => {
            json::array(items.iter().map(|item| to_json(item, &array.items, names, part)))
        }
        (Value::Map(entries), Type::Map(map)) => {
            let sorted = BTreeMap::from_iter(entries);
            json::object(sorted.into_iter().map(|(key, value)| (key, to_json(value, &map.types, names, part))))
        }
        (Value::Decimal(number), Type::Decimal(decimal)) => {
            let unscaled = Vec::<u8>::try_from(number)?;
            Ok(json::decimal(&unscaled, i64::try_from(decimal.scale)?)?)
        }
        (Value::BigDecimal(number), _) => {
            let (unscaled, scale) = number.as_bigint_and_exponent();
            Ok(json::decimal(&unscaled.to_signed_bytes_be(), scale)?)
        }
        (Value::Duration(time), _) => {
            let parts: [(_, u32); 3] =
                [("months", time.months().into()), ("days", time.days().into()), ("millis", time.millis().into())];
            json::object(parts.map(|(name, count)| (name, Ok(count.to_string()))))
        }
        (Value::Bytes(bytes) | Value::Fixed(_, bytes), _) => Ok(json::bytes(bytes)),
        (Value::Float(number), _) => Ok(json::float(*number)),
        (Value::Double(number), _) => Ok(json::float(*number)),
        (scalar, _) => Ok(JsonValue::try_from(scalar.clone())?.to_string()),
    }
}
