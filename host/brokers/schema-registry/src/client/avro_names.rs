//! Makes the Avro library accept every name. Java's rules are looser than the specification's, and its checks optional.

use std::sync::Once;

use apache_avro::{
    AvroResult,
    validator::{
        self, EnumSymbolNameValidator, RecordFieldNameValidator, SchemaNameValidator, SchemaNamespaceValidator,
    },
};

struct AnyName;

/// Must precede the first use of the library.
pub(super) fn accept_any_name() {
    static ONCE: Once = Once::new();
    ONCE.call_once(|| {
        let is_set = validator::set_schema_name_validator(Box::new(AnyName)).is_ok()
            && validator::set_schema_namespace_validator(Box::new(AnyName)).is_ok()
            && validator::set_enum_symbol_name_validator(Box::new(AnyName)).is_ok()
            && validator::set_record_field_name_validator(Box::new(AnyName)).is_ok();
        assert!(is_set, "the Avro library was used before");
    });
}

impl SchemaNameValidator for AnyName {
    /// Returns where the name begins after its namespace.
    fn validate(&self, full_name: &str) -> AvroResult<usize> {
        Ok(full_name.rfind('.').map_or(0, |dot| dot + 1))
    }
}

impl SchemaNamespaceValidator for AnyName {
    fn validate(&self, _namespace: &str) -> AvroResult<()> {
        Ok(())
    }
}

impl EnumSymbolNameValidator for AnyName {
    fn validate(&self, _symbol: &str) -> AvroResult<()> {
        Ok(())
    }
}

impl RecordFieldNameValidator for AnyName {
    fn validate(&self, _field: &str) -> AvroResult<()> {
        Ok(())
    }
}
