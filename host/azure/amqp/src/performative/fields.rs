//! Decodes and encodes the fields of the protocol's list types. [`composite!`] declares such a type.
//!
//! Decoding accepts what real clients send: a missing trailing field is null, symbols and strings are interchangeable,
//! an integer may have any width, and unknown trailing fields are skipped. Encoding writes every field in its own type.

use bytes::Bytes;

use super::descriptors;
use crate::{
    codes,
    decode::{DecodeError, Problem, Reader, Result},
    encode,
    value::{Array, Descriptor, Map, Symbol, Value},
};

/// Declares a struct whose fields are those of a described list, in wire order, with `read_fields` and `write`.
///
/// Each field has its name in the standard, which errors quote. A null field takes the value after `=`, or else
/// [`Field::absent`].
macro_rules! composite {
    (@read $fields:ident, $wire:literal) => { $fields.read($wire)? };
    (@read $fields:ident, $wire:literal, $default:expr) => { $fields.optional($wire)?.unwrap_or($default) };
    (
        $(#[$attribute:meta])*
        pub struct $name:ident as $descriptor:ident {
            $($(#[$doc:meta])* pub $field:ident as $wire:literal : $kind:ty $(= $default:expr)?,)+
        }
    ) => {
        $(#[$attribute])*
        pub struct $name {
            $($(#[$doc])* pub $field: $kind,)+
        }

        impl $name {
            pub(crate) fn read_fields(
                fields: &mut $crate::performative::fields::Fields<'_, '_>,
            ) -> $crate::decode::Result<Self> {
                Ok(Self { $($field: composite!(@read fields, $wire $(, $default)?),)+ })
            }

            pub fn write(&self, out: &mut Vec<u8>) {
                $crate::encode::descriptor(out, $crate::performative::descriptors::$descriptor);
                $crate::encode::list(out, [$($wire),+].len(), |out| {
                    $($crate::performative::fields::Field::encode(&self.$field, out);)+
                });
            }
        }
    };
}
pub(crate) use composite;

/// The type of a field in a list.
pub(crate) trait Field {
    /// Decodes a value that is not null. `name` is for errors.
    fn decode(reader: &mut Reader<'_>, name: &'static str) -> Result<Self>
    where
        Self: Sized;

    /// The value of a null or missing field. `None` makes the field required.
    fn absent() -> Option<Self>
    where
        Self: Sized,
    {
        None
    }

    fn encode(&self, out: &mut Vec<u8>);
}

/// The fields of a list that have not been read yet.
#[derive(Debug)]
pub(crate) struct Fields<'r, 'a> {
    reader: &'r mut Reader<'a>,
    left: usize,
}

impl Fields<'_, '_> {
    /// Reads the next field. `None` if it is null or missing.
    pub(crate) fn optional<T: Field>(&mut self, name: &'static str) -> Result<Option<T>> {
        if self.left == 0 {
            return Ok(None);
        }
        self.left -= 1;
        nullable(self.reader, name)
    }

    /// Reads the next field, with [`Field::absent`] for null.
    pub(crate) fn read<T: Field>(&mut self, name: &'static str) -> Result<T> {
        match self.optional::<T>(name)?.or_else(T::absent) {
            Some(value) => Ok(value),
            None => self.reader.error(Problem::Missing { field: name }),
        }
    }
}

/// Reads a list by its fields and moves to its end.
pub(crate) fn list<'a, T>(
    reader: &mut Reader<'a>,
    what: &'static str,
    read: impl FnOnce(&mut Fields<'_, 'a>) -> Result<T>,
) -> Result<T> {
    let code = reader.byte()?;
    let compound = match code {
        codes::LIST0 | codes::LIST8 | codes::LIST32 => reader.enter(code)?,
        // Some clients write an outcome without fields as a described null.
        codes::NULL => reader.enter(codes::LIST0)?,
        found => return unexpected(reader, what, "a list", found),
    };
    let outer = reader.narrow(compound.end);
    let mut fields = Fields { reader, left: compound.count };
    let read = read(&mut fields);
    reader.leave(outer);
    read
}

/// Writes a described list that has no struct of its own.
pub(crate) fn write(out: &mut Vec<u8>, code: u64, fields: &[&dyn Field]) {
    encode::descriptor(out, code);
    encode::list(out, fields.len(), |out| fields.iter().for_each(|field| field.encode(out)));
}

/// Reads a descriptor, given as a number or as the standard's name, and returns its number.
pub(crate) fn code_of(reader: &mut Reader<'_>, what: &'static str) -> Result<u64> {
    let at = reader.position();
    match reader.descriptor()? {
        Descriptor::Code(code) => Ok(code),
        Descriptor::Name(name) => descriptors::by_name(name.as_str()).ok_or(unknown_descriptor(at, what)),
    }
}

pub(crate) fn unknown_descriptor(at: usize, what: &'static str) -> DecodeError {
    DecodeError { at, problem: Problem::UnknownDescriptor { what } }
}

pub(crate) fn nullable<T: Field>(reader: &mut Reader<'_>, name: &'static str) -> Result<Option<T>> {
    if reader.peek()? == codes::NULL {
        reader.byte()?;
        return Ok(None);
    }
    T::decode(reader, name).map(Some)
}

/// Decodes an enum whose number on the wire is its position in `choices`.
pub(super) fn choice<T: Copy>(reader: &mut Reader<'_>, field: &'static str, choices: &[T]) -> Result<T> {
    let number = u8::decode(reader, field)?;
    match choices.get(usize::from(number)) {
        Some(choice) => Ok(*choice),
        None => reader.error(Problem::NoSuchChoice { field, value: number.into() }),
    }
}

fn unexpected<T>(reader: &Reader<'_>, field: &'static str, expected: &'static str, found: u8) -> Result<T> {
    reader.error(Problem::Unexpected { field, expected, found })
}

impl<T: Field> Field for Option<T> {
    fn decode(reader: &mut Reader<'_>, name: &'static str) -> Result<Self> {
        T::decode(reader, name).map(Some)
    }

    fn absent() -> Option<Self> {
        Some(None)
    }

    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Some(value) => value.encode(out),
            None => encode::null(out),
        }
    }
}

/// A field that is skipped whatever its type, and written as null.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ignored;

impl Field for Ignored {
    fn decode(reader: &mut Reader<'_>, _: &'static str) -> Result<Self> {
        reader.skip().map(|()| Self)
    }

    fn encode(&self, out: &mut Vec<u8>) {
        encode::null(out);
    }
}

macro_rules! integer_fields {
    ($($integer:ty => $encode:ident),+) => {$(
        impl Field for $integer {
            fn decode(reader: &mut Reader<'_>, field: &'static str) -> Result<Self> {
                let code = reader.byte()?;
                match reader.integer(code)? {
                    Some(number) => Self::try_from(number).or_else(|_| reader.error(Problem::OutOfRange { field })),
                    None => unexpected(reader, field, "an integer", code),
                }
            }

            fn encode(&self, out: &mut Vec<u8>) {
                encode::$encode(out, *self);
            }
        }
    )+};
}

// The protocol's only signed fields are timestamps.
integer_fields!(u8 => ubyte, u16 => ushort, u32 => uint, u64 => ulong, i64 => timestamp);

impl Field for bool {
    fn decode(reader: &mut Reader<'_>, name: &'static str) -> Result<Self> {
        match reader.byte()? {
            codes::TRUE => Ok(true),
            codes::FALSE => Ok(false),
            codes::BOOLEAN => Ok(reader.byte()? != 0),
            found => unexpected(reader, name, "a boolean", found),
        }
    }

    fn absent() -> Option<Self> {
        Some(false)
    }

    fn encode(&self, out: &mut Vec<u8>) {
        encode::boolean(out, *self);
    }
}

impl Field for String {
    fn decode(reader: &mut Reader<'_>, name: &'static str) -> Result<Self> {
        match reader.byte()? {
            code @ (codes::STRING8 | codes::STRING32 | codes::SYMBOL8 | codes::SYMBOL32) => {
                reader.text(code).map(str::to_owned)
            }
            found => unexpected(reader, name, "a string or a symbol", found),
        }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        encode::string(out, self);
    }
}

impl Field for Symbol {
    fn decode(reader: &mut Reader<'_>, name: &'static str) -> Result<Self> {
        String::decode(reader, name).map(Self::from)
    }

    fn encode(&self, out: &mut Vec<u8>) {
        encode::symbol(out, self);
    }
}

/// Text is accepted as its bytes. The result shares the input's memory.
impl Field for Bytes {
    fn decode(reader: &mut Reader<'_>, name: &'static str) -> Result<Self> {
        let code = reader.byte()?;
        match codes::widest(code) {
            codes::BINARY32 | codes::STRING32 | codes::SYMBOL32 => reader.binary(code),
            _ => unexpected(reader, name, "a binary", code),
        }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        encode::binary(out, self);
    }
}

/// An empty map and null mean the same everywhere in the protocol. Null is shorter, so it is written.
impl Field for Map {
    fn decode(reader: &mut Reader<'_>, name: &'static str) -> Result<Self> {
        let found = reader.peek()?;
        match reader.value()? {
            Value::Map(map) => Ok(map),
            // Some clients write an empty list for an empty map.
            Value::List(items) if items.is_empty() => Ok(Self::new()),
            _ => unexpected(reader, name, "a map", found),
        }
    }

    fn absent() -> Option<Self> {
        Some(Self::new())
    }

    fn encode(&self, out: &mut Vec<u8>) {
        if self.is_empty() { encode::null(out) } else { encode::map(out, self) }
    }
}

/// One symbol, or an array or a list of them.
impl Field for Vec<Symbol> {
    fn decode(reader: &mut Reader<'_>, name: &'static str) -> Result<Self> {
        let found = reader.peek()?;
        let value = reader.value()?;
        let items = value.as_items().unwrap_or(std::slice::from_ref(&value));
        match items.iter().map(|item| item.as_str().map(Symbol::from)).collect() {
            Some(symbols) => Ok(symbols),
            None => unexpected(reader, name, "symbols", found),
        }
    }

    fn absent() -> Option<Self> {
        Some(Self::new())
    }

    fn encode(&self, out: &mut Vec<u8>) {
        if self.is_empty() { encode::null(out) } else { encode::value(out, &Array::symbols(self.iter().cloned())) }
    }
}
