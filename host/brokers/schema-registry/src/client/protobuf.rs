//! Protobuf as JSON. Unlike Protobuf's own mapping, it keeps field names, and writes 64-bit integers as numbers.

use std::collections::BTreeMap;

use prost_reflect::{
    DynamicMessage, FieldDescriptor, FileDescriptor, Kind, MapKey, MessageDescriptor, ReflectMessage as _, Value,
    prost::encoding::decode_varint,
};
use sprag_kafka::{
    json::{self, Json},
    registry::{ClientError, Document, RecordPart, Schema},
};

use super::{api::References, proto_files::ProtoFiles};

const ROOT: &str = "sprag/root.proto";

pub(super) struct ProtobufSchema(FileDescriptor);

impl ProtobufSchema {
    pub(super) fn compile(root: &str, references: References) -> Result<Self, protox::Error> {
        let files = references.into_iter().chain([(ROOT.to_owned(), root.to_owned())]);
        let mut compiler = protox::Compiler::with_file_resolver(ProtoFiles(files.collect()));
        compiler.open_file(ROOT)?;
        let mut file = compiler.descriptor_pool().get_file_by_name(ROOT).expect("the file was compiled");
        // Confluent's indexes pass through a file that has nothing but one public import.
        while file.messages().len() == 0
            && let Ok([imported]) = <[_; 1]>::try_from(Vec::from_iter(file.public_dependencies()))
        {
            file = imported;
        }
        Ok(Self(file))
    }

    /// Reads the path to a message in the file: a count and that many indexes. An empty path is the first message.
    fn read_message_type(&self, payload: &mut &[u8]) -> Option<MessageDescriptor> {
        let mut read_zigzag = || {
            let number = decode_varint(payload).ok().filter(|number| number.is_multiple_of(2))?;
            usize::try_from(number / 2).ok()
        };
        let count = read_zigzag()?;
        let mut message = self.0.messages().nth(if count == 0 { 0 } else { read_zigzag()? })?;
        for _ in 1..count {
            let child = message.child_messages().nth(read_zigzag()?)?;
            message = child;
        }
        Some(message)
    }
}

impl Schema for ProtobufSchema {
    fn decode(&self, mut payload: &[u8], part: RecordPart) -> Result<Document, ClientError> {
        let descriptor = self.read_message_type(&mut payload).ok_or("the payload names no message of the schema")?;
        let type_name = Some(descriptor.full_name().to_owned());
        let message = DynamicMessage::decode(descriptor, payload)?;
        let session_json = (part == RecordPart::Key).then(|| message_json(&message, part)).transpose()?;
        Ok(Document { json: message_json(&message, RecordPart::Value)?, session_json, type_name })
    }
}

fn message_json(message: &DynamicMessage, part: RecordPart) -> Json {
    let descriptor = message.descriptor();
    let is_decimal = descriptor.full_name() == "confluent.type.Decimal" || descriptor.name() == "VariableScaleDecimal";
    if is_decimal
        && let Some(Value::Bytes(unscaled)) = message.get_field_by_name("value").as_deref()
        && let Some(Value::I32(scale)) = message.get_field_by_name("scale").as_deref()
    {
        return json::decimal(unscaled, (*scale).into());
    }
    if descriptor.parent_file().name() == "google/protobuf/wrappers.proto"
        && let Some(field) = descriptor.get_field(1)
    {
        return value_json(&message.get_field(&field), &field.kind(), part);
    }
    // The library would unpack nested `Any` values without a depth limit.
    if descriptor.package_name() == "google.protobuf"
        && ["Timestamp", "Duration", "FieldMask", "Struct", "Value", "ListValue"].contains(&descriptor.name())
        && let Ok(standard) = serde_json::to_value(message)
    {
        return Ok(standard.to_string());
    }
    let field_json = |index, field: &FieldDescriptor| {
        // In a key, a field that a later schema has added must not change the session.
        let is_nullable = field.supports_presence() || (part == RecordPart::Key && index > 0);
        if is_nullable && !message.has_field(field) && field.field_descriptor_proto().default_value.is_none() {
            return Ok("null".to_owned());
        }
        value_json(&message.get_field(field), &field.kind(), part)
    };
    let fields = descriptor.fields().enumerate().map(|(index, it)| (it.name().to_owned(), field_json(index, &it)));
    let extensions =
        message.extensions().map(|(it, value)| (it.json_name().to_owned(), value_json(value, &it.kind(), part)));
    json::object(fields.chain(extensions))
}

fn value_json(value: &Value, kind: &Kind, part: RecordPart) -> Json {
    Ok(match value {
        Value::Bool(flag) => flag.to_string(),
        Value::I32(number) => number.to_string(),
        Value::I64(number) => number.to_string(),
        Value::U32(number) => number.to_string(),
        Value::U64(number) => number.to_string(),
        Value::F32(number) => json::float(*number),
        Value::F64(number) => json::float(*number),
        Value::String(text) => json::string(text),
        Value::Bytes(bytes) => json::bytes(bytes),
        Value::EnumNumber(number) => match kind.as_enum().and_then(|it| it.get_value(*number)) {
            Some(known) => json::string(known.name()),
            None => number.to_string(),
        },
        Value::Message(message) => message_json(message, part)?,
        Value::List(items) => json::array(items.iter().map(|item| value_json(item, kind, part)))?,
        Value::Map(entries) => {
            let kind = kind.as_message().expect("a map has an entry type").map_entry_value_field().kind();
            let sorted = BTreeMap::from_iter(entries);
            json::object(sorted.into_iter().map(|(key, value)| (key_text(key), value_json(value, &kind, part))))?
        }
    })
}

fn key_text(key: &MapKey) -> String {
    match key {
        MapKey::Bool(flag) => flag.to_string(),
        MapKey::I32(number) => number.to_string(),
        MapKey::I64(number) => number.to_string(),
        MapKey::U32(number) => number.to_string(),
        MapKey::U64(number) => number.to_string(),
        MapKey::String(text) => text.clone(),
    }
}
