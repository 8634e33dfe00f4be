//! Writes a step's arguments as text that does not depend on the order of fields, map entries or hash set members.
//!
//! Journals store a digest of this text, so its format must not change.

use std::any::type_name;

use serde::ser::{self, Error as _, Serialize, Serializer};
use serde_json::{Error, Result, to_string};

pub(super) fn to_canonical(value: &(impl Serialize + ?Sized)) -> Result<String> {
    value.serialize(Canonical)
}

struct Canonical;

/// A list, or a collection whose items are sorted.
struct Items {
    /// Empty unless the items are the content of an enum's variant.
    variant: &'static str,
    is_sorted: bool,
    items: Vec<String>,
}

impl Items {
    fn list(variant: &'static str) -> Self {
        Self { variant, is_sorted: false, items: Vec::new() }
    }

    fn sorted(variant: &'static str) -> Self {
        Self { variant, is_sorted: true, items: Vec::new() }
    }

    fn push(&mut self, value: &(impl Serialize + ?Sized)) -> Result<()> {
        self.items.push(to_canonical(value)?);
        Ok(())
    }

    /// Completes the entry whose key is the last item.
    fn push_value(&mut self, value: &(impl Serialize + ?Sized)) -> Result<()> {
        let entry = self.items.last_mut().ok_or_else(|| Error::custom("a map has a value without a key"))?;
        entry.push(':');
        entry.push_str(&to_canonical(value)?);
        Ok(())
    }

    fn finish(mut self) -> String {
        if !self.is_sorted {
            return format!("{}[{}]", self.variant, self.items.join(","));
        }
        self.items.sort_unstable();
        format!("{}{{{}}}", self.variant, self.items.join(","))
    }
}

macro_rules! scalars {
    ($($method:ident($type:ty),)*) => {$(
        fn $method(self, value: $type) -> Result<String> {
            to_string(&value)
        }
    )*};
}

impl Serializer for Canonical {
    type Ok = String;
    type Error = Error;
    type SerializeSeq = Items;
    type SerializeTuple = Items;
    type SerializeTupleStruct = Items;
    type SerializeTupleVariant = Items;
    type SerializeMap = Items;
    type SerializeStruct = Items;
    type SerializeStructVariant = Items;

    scalars! {
        serialize_bool(bool), serialize_char(char), serialize_str(&str), serialize_bytes(&[u8]),
        serialize_i8(i8), serialize_i16(i16), serialize_i32(i32), serialize_i64(i64), serialize_i128(i128),
        serialize_u8(u8), serialize_u16(u16), serialize_u32(u32), serialize_u64(u64), serialize_u128(u128),
    }

    fn serialize_f32(self, number: f32) -> Result<String> {
        self.serialize_f64(number.into())
    }

    fn serialize_f64(self, number: f64) -> Result<String> {
        Ok(number.to_string())
    }

    fn serialize_unit(self) -> Result<String> {
        Ok("null".to_owned())
    }

    fn serialize_none(self) -> Result<String> {
        self.serialize_unit()
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result<String> {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _: &'static str, _: u32, variant: &'static str) -> Result<String> {
        to_string(variant)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<String> {
        to_canonical(value)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, value: &T) -> Result<String> {
        to_canonical(value)
    }

    fn serialize_newtype_variant<T>(self, _: &'static str, _: u32, variant: &'static str, value: &T) -> Result<String>
    where
        T: Serialize + ?Sized,
    {
        Ok(format!("{variant}[{}]", to_canonical(value)?))
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Items> {
        Ok(Items::list(""))
    }

    fn serialize_tuple(self, _: usize) -> Result<Items> {
        Ok(Items::list(""))
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<Items> {
        Ok(Items::list(""))
    }

    fn serialize_tuple_variant(self, _: &'static str, _: u32, variant: &'static str, _: usize) -> Result<Items> {
        Ok(Items::list(variant))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Items> {
        Ok(Items::sorted(""))
    }

    fn serialize_struct(self, _: &'static str, _: usize) -> Result<Items> {
        Ok(Items::sorted(""))
    }

    fn serialize_struct_variant(self, _: &'static str, _: u32, variant: &'static str, _: usize) -> Result<Items> {
        Ok(Items::sorted(variant))
    }

    /// Serde's data model has no sets, so only the collection's type tells one from a list.
    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, collection: I) -> Result<String> {
        let name = type_name::<I>().split('<').next().unwrap_or_default();
        let is_set = !name.contains('[') && (name.ends_with("::HashSet") || name.ends_with("::BTreeSet"));
        let mut items = if is_set { Items::sorted("") } else { Items::list("") };
        for item in collection {
            items.push(&item)?;
        }
        Ok(items.finish())
    }
}

macro_rules! compound {
    ($($name:ident: $($method:ident($($field:ident)?) => $push:ident),*;)*) => {$(
        impl ser::$name for Items {
            type Ok = String;
            type Error = Error;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $($field: &'static str,)? value: &T) -> Result<()> {
                $(self.push($field)?;)?
                self.$push(value)
            })*

            fn end(self) -> Result<String> {
                Ok(self.finish())
            }
        }
    )*};
}

compound! {
    SerializeSeq: serialize_element() => push;
    SerializeTuple: serialize_element() => push;
    SerializeTupleStruct: serialize_field() => push;
    SerializeTupleVariant: serialize_field() => push;
    SerializeMap: serialize_key() => push, serialize_value() => push_value;
    SerializeStruct: serialize_field(name) => push_value;
    SerializeStructVariant: serialize_field(name) => push_value;
}

#[cfg(test)]
mod tests {
    use std::collections::{HashMap, HashSet};

    use super::to_canonical;

    #[test]
    fn fields_maps_and_sets_are_sorted_and_lists_are_not() {
        #[derive(serde::Serialize)]
        struct Payout {
            sellers: Box<[HashSet<u8>]>,
            amounts: HashMap<(u8, char), Result<f64, ()>>,
        }

        let payout = Payout {
            sellers: Box::new([HashSet::from([9]), HashSet::from_iter(1..9)]),
            amounts: HashMap::from([((2, 'b'), Ok(0.5)), ((1, 'a'), Err(()))]),
        };
        let expected = r#"{"amounts":{[1,"a"]:Err[null],[2,"b"]:Ok[0.5]},"sellers":[{9},{1,2,3,4,5,6,7,8}]}"#;
        assert_eq!(to_canonical(&payout).unwrap(), expected);
    }
}
