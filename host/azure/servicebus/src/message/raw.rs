//! An AMQP value that the library passes on undecoded.

use std::fmt;

use fe2o3_amqp_types::primitives::LazyValue;
use serde::{Deserialize, Deserializer, Serialize, de};
use serde_amqp::read::SliceReader;

/// The name by which `serde_amqp` recognises a [`LazyValue`]. Its own constant is private.
const LAZY_VALUE: &str = "__LAZY_VALUE";

/// Use this to receive. `LazyValue` itself fails on a transfer of several frames, whose reader only lends its bytes.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub(crate) struct RawValue(pub(crate) LazyValue);

impl<'de> Deserialize<'de> for RawValue {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_newtype_struct(LAZY_VALUE, RawVisitor)
    }
}

struct RawVisitor;

impl de::Visitor<'_> for RawVisitor {
    type Value = RawValue;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an encoded AMQP value")
    }

    fn visit_bytes<E: de::Error>(self, bytes: &[u8]) -> Result<RawValue, E> {
        LazyValue::from_reader(&mut SliceReader::new(bytes)).map(RawValue).map_err(E::custom)
    }
}
