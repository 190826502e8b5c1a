//! Finds the fields of a type by deserializing it. This includes fields that a later version of the type adds.

use std::any::type_name;
use std::vec::IntoIter;

use serde::de::value::Error;
use serde::de::{DeserializeOwned, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde::forward_to_deserialize_any;
use serde::ser::{Impossible, Serialize, SerializeStruct, Serializer};
use serde_json::{Value, json};

/// Path components that stand for an item of a list and for a value of a map.
pub const ITEM: &str = "0";
pub const VALUE: &str = "k";

/// A field without fields of its own. Contains its path, e.g. `HostConfig/Mounts/0/Target` or `Labels/k`, and a value
/// that is not the default.
pub type Field = (String, Value);

/// Returns all fields that a type can read.
pub fn fields<T: DeserializeOwned>() -> Vec<Field> {
    let mut found = Vec::new();
    if let Err(error) = T::deserialize(Probe { path: String::new(), found: &mut found }) {
        panic!("{}: {error}", type_name::<T>());
    }
    found
}

/// Returns the names of all fields that a type can write.
pub fn names<T: Default + Serialize>() -> Vec<&'static str> {
    T::default().serialize(Names(Vec::new())).unwrap_or_else(|error| panic!("{}: {error}", type_name::<T>()))
}

/// A deserializer that records which fields a type asks for.
struct Probe<'a> {
    path: String,
    found: &'a mut Vec<Field>,
}

impl<'a> Probe<'a> {
    fn note(&mut self, value: impl Into<Value>) {
        self.found.push((self.path.clone(), value.into()));
    }

    fn parts(self, names: &[&'static str]) -> Parts<'a> {
        let slash = if self.path.is_empty() { "" } else { "/" };
        let all: Vec<_> = names.iter().map(|name| (*name, format!("{}{slash}{name}", self.path))).collect();
        Parts { found: self.found, rest: all.into_iter(), path: String::new() }
    }
}

macro_rules! scalars {
    ($($name:ident: $value:literal $visit:ident),+ $(,)?) => {$(
        fn $name<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
            self.note($value);
            visitor.$visit($value)
        }
    )+};
}

impl<'de> Deserializer<'de> for Probe<'_> {
    type Error = Error;

    scalars! {
        deserialize_bool: true visit_bool,
        deserialize_i8: 7 visit_i64, deserialize_i16: 7 visit_i64, deserialize_i32: 7 visit_i64, deserialize_i64: 7 visit_i64,
        deserialize_u8: 7 visit_u64, deserialize_u16: 7 visit_u64, deserialize_u32: 7 visit_u64, deserialize_u64: 7 visit_u64,
        deserialize_f32: 0.5 visit_f64, deserialize_f64: 0.5 visit_f64,
        deserialize_str: "x" visit_str, deserialize_string: "x" visit_str,
    }

    fn deserialize_any<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        self.note(json!({ VALUE: "x" }));
        visitor.visit_unit()
    }

    /// Handles the value in a `HashMap<(), ()>`, which stands for an empty object. The field is the map itself.
    fn deserialize_unit<V: Visitor<'de>>(mut self, visitor: V) -> Result<V::Value, Error> {
        self.path.truncate(self.path.rfind('/').unwrap_or_default());
        self.note(json!({}));
        visitor.visit_unit()
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(self.parts(&[ITEM]))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_map(self.parts(&[VALUE]))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_map(self.parts(names))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        mut self,
        _: &'static str,
        words: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let word = words.iter().rfind(|word| !word.is_empty()).copied().unwrap_or_default();
        self.note(word);
        visitor.visit_enum(serde::de::value::StrDeserializer::new(word))
    }

    forward_to_deserialize_any! {
        i128 u128 char bytes byte_buf unit_struct tuple tuple_struct identifier ignored_any
    }
}

/// The keys and paths of the values in a list, a map or an object.
struct Parts<'a> {
    found: &'a mut Vec<Field>,
    rest: IntoIter<(&'static str, String)>,
    /// Path of the value that belongs to the current key.
    path: String,
}

impl<'de> MapAccess<'de> for Parts<'_> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        let Some((key, path)) = self.rest.next() else { return Ok(None) };
        self.path = path;
        seed.deserialize(Key(key)).map(Some)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        seed.deserialize(Probe { path: self.path.clone(), found: self.found })
    }
}

impl<'de> SeqAccess<'de> for Parts<'_> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        let Some((_, path)) = self.rest.next() else { return Ok(None) };
        seed.deserialize(Probe { path, found: self.found }).map(Some)
    }
}

struct Key(&'static str);

impl<'de> Deserializer<'de> for Key {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_str(self.0)
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit_struct newtype_struct seq
        tuple tuple_struct map struct enum identifier ignored_any
    }
}

/// A serializer that collects the names of a struct's fields, including those that it would skip.
struct Names(Vec<&'static str>);

impl SerializeStruct for Names {
    type Ok = Vec<&'static str>;
    type Error = Error;

    fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &'static str, _: &T) -> Result<(), Error> {
        self.0.push(name);
        Ok(())
    }

    fn skip_field(&mut self, name: &'static str) -> Result<(), Error> {
        self.0.push(name);
        Ok(())
    }

    fn end(self) -> Result<Self::Ok, Error> {
        Ok(self.0)
    }
}

fn no_struct<T>() -> Result<T, Error> {
    Err(serde::ser::Error::custom("it is no struct"))
}

macro_rules! no_structs {
    ($($name:ident($($kind:ty),*) -> $result:ty),+ $(,)?) => {$(
        fn $name(self, $(_: $kind),*) -> Result<$result, Error> {
            no_struct()
        }
    )+};
}

type No = Impossible<Vec<&'static str>, Error>;

impl Serializer for Names {
    type Ok = Vec<&'static str>;
    type Error = Error;
    type SerializeSeq = No;
    type SerializeTuple = No;
    type SerializeTupleStruct = No;
    type SerializeTupleVariant = No;
    type SerializeMap = No;
    type SerializeStruct = Self;
    type SerializeStructVariant = No;

    fn serialize_struct(self, _: &'static str, _: usize) -> Result<Self, Error> {
        Ok(self)
    }

    no_structs! {
        serialize_bool(bool) -> Self::Ok, serialize_i8(i8) -> Self::Ok, serialize_i16(i16) -> Self::Ok,
        serialize_i32(i32) -> Self::Ok, serialize_i64(i64) -> Self::Ok, serialize_u8(u8) -> Self::Ok,
        serialize_u16(u16) -> Self::Ok, serialize_u32(u32) -> Self::Ok, serialize_u64(u64) -> Self::Ok,
        serialize_f32(f32) -> Self::Ok, serialize_f64(f64) -> Self::Ok, serialize_char(char) -> Self::Ok,
        serialize_str(&str) -> Self::Ok, serialize_bytes(&[u8]) -> Self::Ok, serialize_none() -> Self::Ok,
        serialize_unit() -> Self::Ok, serialize_unit_struct(&'static str) -> Self::Ok,
        serialize_unit_variant(&'static str, u32, &'static str) -> Self::Ok,
        serialize_seq(Option<usize>) -> No, serialize_tuple(usize) -> No,
        serialize_tuple_struct(&'static str, usize) -> No, serialize_map(Option<usize>) -> No,
        serialize_tuple_variant(&'static str, u32, &'static str, usize) -> No,
        serialize_struct_variant(&'static str, u32, &'static str, usize) -> No,
    }

    fn serialize_some<T: Serialize + ?Sized>(self, _: &T) -> Result<Self::Ok, Error> {
        no_struct()
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, _: &T) -> Result<Self::Ok, Error> {
        no_struct()
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        _: &'static str,
        _: &T,
    ) -> Result<Self::Ok, Error> {
        no_struct()
    }
}
