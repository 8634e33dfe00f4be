//! Converts stored values to PostgreSQL's input syntax.

use rusqlite::types::ValueRef;
use sprag_core::sql::{StatementError, Value};

use super::{
    changes, convert,
    types::{Kind, Type},
};

/// Why a stored value cannot be converted to its column's PostgreSQL type.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ConvertError {
    #[error("PostgreSQL cannot store the character U+0000")]
    Nul,
    #[error("it is not valid UTF-8")]
    NotUtf8,
    #[error(transparent)]
    Value(#[from] StatementError),
    #[error(transparent)]
    Sqlite(#[from] rusqlite::Error),
}

/// Reads values as a typed statement would from a column of one PostgreSQL type.
pub(crate) struct Converter {
    ty: Type,
    is_known: bool,
}

impl Converter {
    /// Types that the embedded engine lacks, such as enums, are passed on as text for the server to check.
    pub(crate) fn new(target_type: &str) -> Self {
        let text = Type { is_array: target_type.ends_with("[]"), ..Kind::Text.into() };
        let known = Type::parse(target_type).filter(|ty| !matches!(ty.kind, Kind::Interval | Kind::TimeOfDay));
        Self { ty: known.unwrap_or(text), is_known: known.is_some() }
    }

    pub(crate) fn is_known(&self) -> bool {
        self.is_known
    }

    /// Whether the target's type is the declared one, or has more room for the same values.
    pub(crate) fn is_compatible(&self, declared_type: &str) -> bool {
        let target = self.ty;
        let Some(declared) = Type::parse(declared_type).filter(|it| self.is_known && it.is_array == target.is_array)
        else {
            return false;
        };
        let is_wider = match declared.kind {
            kind if kind.is_integer() => target.kind.is_integer() && target.kind >= kind,
            Kind::Real => target.kind == Kind::Double,
            Kind::Text => target.kind == Kind::Text && target.size.is_none(),
            _ => false,
        };
        declared == target || is_wider
    }

    pub(crate) fn literal(&self, stored: ValueRef<'_>) -> Result<Option<String>, ConvertError> {
        match self.convert(stored)?.to_literal() {
            Some(literal) if literal.contains('\0') => Err(ConvertError::Nul),
            literal => Ok(literal.map(std::borrow::Cow::into_owned)),
        }
    }

    /// The text that PostgreSQL would return, if it is not the stored value.
    pub(crate) fn changed(&self, stored: ValueRef<'_>) -> Result<Option<String>, ConvertError> {
        let value = self.convert(stored)?;
        if changes::is_kept(stored, &value, self.ty) {
            return Ok(None);
        }
        Ok(Some(convert::to_output(&value, self.ty)?))
    }

    fn convert(&self, stored: ValueRef<'_>) -> Result<Value, ConvertError> {
        let is_binary = self.ty.scalar() == Some(Kind::Bytes) && matches!(stored, ValueRef::Blob(_));
        // `load` would replace the invalid bytes.
        if let ValueRef::Text(bytes) | ValueRef::Blob(bytes) = stored
            && !is_binary
            && str::from_utf8(bytes).is_err()
        {
            return Err(ConvertError::NotUtf8);
        }
        let value = convert::load(stored, self.ty)?;
        // The server would refuse most of these too, but only after the whole table has been sent.
        Ok(convert::constrain(value, self.ty, false)?)
    }
}
