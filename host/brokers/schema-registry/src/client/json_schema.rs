//! JSON Schema. The payload is JSON already, so the schema only names its type.

use sprag_kafka::{
    json,
    registry::{ClientError, Document, RecordPart, Schema},
};

pub(super) struct JsonSchema {
    title: Option<String>,
}

impl JsonSchema {
    pub(super) fn compile(text: &str) -> Result<Self, serde_json::Error> {
        let schema: serde_json::Value = serde_json::from_str(text)?;
        Ok(Self { title: schema["title"].as_str().filter(|title| !title.trim().is_empty()).map(str::to_owned) })
    }
}

impl Schema for JsonSchema {
    fn decode(&self, payload: &[u8], _: RecordPart) -> Result<Document, ClientError> {
        let json = json::parse(payload).ok_or("the payload is not JSON")?;
        Ok(Document { json: json.to_owned(), session_json: None, type_name: self.title.clone() })
    }
}
