//! Converts stored values to PostgreSQL's input syntax.

use rusqlite::types::ValueRef;

use super::{
    convert,
    types::{Kind, Type},
};

/// Returns a function that reads a value as a typed statement would from a column of `target_type`. Types that the
/// embedded engine lacks, such as enums, are passed on as text for the server to check.
pub(crate) fn literal_converter(target_type: &str) -> impl Fn(ValueRef<'_>) -> Result<Option<String>, String> + use<> {
    let text = Type { is_array: target_type.ends_with("[]"), ..Kind::Text.into() };
    let ty = Type::parse(target_type).filter(|ty| ty.kind != Kind::Interval).unwrap_or(text);
    move |stored| {
        let is_binary = ty.scalar() == Some(Kind::Bytes) && matches!(stored, ValueRef::Blob(_));
        // `load` would replace the invalid bytes.
        if let ValueRef::Text(bytes) | ValueRef::Blob(bytes) = stored
            && !is_binary
            && str::from_utf8(bytes).is_err()
        {
            return Err("it is not valid UTF-8".to_owned());
        }
        let value = convert::load(stored, ty).map_err(|error| error.to_string())?;
        // The server would refuse most of these too, but only after the whole table has been sent.
        let value = convert::constrain(value, ty, false).map_err(|error| error.to_string())?;
        match value.to_literal() {
            Some(literal) if literal.contains('\0') => Err("PostgreSQL cannot store the character U+0000".to_owned()),
            literal => Ok(literal.map(std::borrow::Cow::into_owned)),
        }
    }
}
