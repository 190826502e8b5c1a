//! JSON values whose keys keep their order, as in Docker's output.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};

use gtmpl_ng::Value;
use rswarm_types::sort::CollectExt;
use serde::ser::{Serialize, SerializeMap, Serializer};

/// A JSON value.
#[derive(Clone, Debug, PartialEq)]
pub enum Json {
    Null,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    /// A floating-point number.
    Decimal(f64),
    Text(String),
    List(Vec<Json>),
    Object(Object),
}

/// Returns a list of names, or null if it is empty, as Docker does after a prune.
pub fn some_or_null(names: &[String]) -> Json {
    if names.is_empty() { Json::Null } else { names.into() }
}

/// A JSON object. Keys that begin with `_` are only available to templates and never printed.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Object(Vec<Field>);

/// A field of an object. Large lists have hundreds of thousands of them, so constant keys are not copied.
#[derive(Clone, Debug, PartialEq)]
struct Field {
    key: Cow<'static, str>,
    value: Json,
    /// If true, templates can use the field, but it is never printed. An example is an optional field without a value,
    /// which templates see as Go's zero value.
    is_silent: bool,
}

impl Field {
    fn new(key: impl Into<Cow<'static, str>>, value: Json) -> Self {
        Self { key: key.into(), value, is_silent: false }
    }

    fn is_printed(&self) -> bool {
        !self.is_silent && !self.key.starts_with('_')
    }
}

impl FromIterator<(String, Json)> for Object {
    fn from_iter<T: IntoIterator<Item = (String, Json)>>(fields: T) -> Self {
        Self(fields.into_iter().map(|(key, value)| Field::new(key, value)).collect())
    }
}

impl Object {
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a field.
    #[must_use]
    pub fn with(mut self, key: impl Into<Cow<'static, str>>, value: impl Into<Json>) -> Self {
        self.push(Field::new(key, value.into()));
        self
    }

    fn push(&mut self, field: Field) {
        if self.0.is_empty() {
            self.0.reserve_exact(USUAL_FIELDS_MAX);
        }
        self.0.push(field);
    }

    fn write(&self, out: &mut Vec<u8>, replaced: Option<(&str, &[u8])>) {
        out.push(b'{');
        for (at, field) in self.0.iter().filter(|field| field.is_printed()).enumerate() {
            if at > 0 {
                out.push(b',');
            }
            write_text(&field.key, out);
            out.push(b':');
            match replaced {
                Some((key, written)) if field.key == key => out.extend_from_slice(written),
                _ => field.value.write(out),
            }
        }
        out.push(b'}');
    }

    /// Adds a field, unless the value is empty (Go's `omitempty`).
    #[must_use]
    pub fn with_some(self, key: impl Into<Cow<'static, str>>, value: impl Into<Json>) -> Self {
        let value = value.into();
        if !value.is_empty() {
            return self.with(key, value);
        }
        // A struct without any set fields counts as missing, and a map as empty.
        let zero = match value {
            Json::Object(object) if !object.0.is_empty() => Json::Null,
            zero => zero,
        };
        self.with_silent(key, zero)
    }

    /// Adds a field that is never printed. Templates prefer it to an earlier field with the same name.
    #[must_use]
    pub fn with_silent(mut self, key: impl Into<Cow<'static, str>>, value: impl Into<Json>) -> Self {
        self.push(Field { is_silent: true, ..Field::new(key, value.into()) });
        self
    }

    /// Adds a field if there is a value, even if it is zero (like a pointer in Go).
    #[must_use]
    pub fn with_given(self, key: impl Into<Cow<'static, str>>, value: Option<impl Into<Json>>) -> Self {
        match value {
            Some(value) => self.with(key, value),
            None => self.with_some(key, Json::Null),
        }
    }

    /// Changes all texts in the object, but not its keys.
    #[must_use]
    pub fn map_texts(self, change: &dyn Fn(String) -> String) -> Self {
        let changed = |field: Field| Field { value: field.value.map_texts(change), ..field };
        Self(self.0.into_iter().map(changed).collect())
    }

    /// Returns a field, if it exists.
    pub fn get(&self, key: &str) -> Option<&Json> {
        self.find(key, false)
    }

    /// Returns a field that is never printed, if it exists.
    pub fn get_silent(&self, key: &str) -> Option<&Json> {
        self.find(key, true)
    }

    /// Returns a field at any depth, if it is printed. `path` contains the names, separated by slashes.
    pub fn printed(&self, path: &str) -> Option<&Json> {
        let (name, rest) = path.split_once('/').unwrap_or((path, ""));
        match self.get(name)? {
            Json::Object(inner) if !rest.is_empty() => inner.printed(rest),
            value => rest.is_empty().then_some(value),
        }
    }

    /// Replaces a field at any depth, or hides it from the output if `value` is `None`. `path` contains the names,
    /// separated by slashes. Does nothing if there is no such field.
    pub fn replace(&mut self, path: &str, value: Option<Json>) {
        let (name, rest) = path.split_once('/').unwrap_or((path, ""));
        let Some(field) = self.0.iter_mut().find(|field| field.key == name) else { return };
        match (&mut field.value, value) {
            (Json::Object(inner), value) if !rest.is_empty() => inner.replace(rest, value),
            // The path does not exist.
            _ if !rest.is_empty() => {}
            (_, Some(value)) => (field.value, field.is_silent) = (value, false),
            (_, None) => field.is_silent = true,
        }
    }

    fn find(&self, key: &str, is_silent: bool) -> Option<&Json> {
        self.0.iter().find(|field| field.is_silent == is_silent && field.key == key).map(|field| &field.value)
    }

    /// Returns the fields for templates, and a list of those that are never printed.
    fn to_template(&self) -> HashMap<String, Value> {
        let told = |field: &Field| (field.key.clone().into_owned(), field.value.to_template_inner());
        let mut fields: HashMap<String, Value> = self.0.iter().map(told).collect();
        let absent: Vec<Value> = self.0.iter().filter(|f| f.is_silent).map(|f| Value::from(&*f.key)).collect();
        if !absent.is_empty() {
            fields.insert(ABSENT.into(), Value::Array(absent));
        }
        fields
    }
}

/// Number of fields for which a new object has room. Most objects have no more, and so never grow.
const USUAL_FIELDS_MAX: usize = 8;

fn write_text(text: &str, out: &mut Vec<u8>) {
    if text.bytes().any(|byte| byte < b' ' || byte == b'"' || byte == b'\\') {
        // Serializing a string to memory cannot fail.
        let _ = serde_json::to_writer(out, text);
        return;
    }
    out.push(b'"');
    out.extend_from_slice(text.as_bytes());
    out.push(b'"');
}

/// Hidden key in the values for templates. It contains the names of fields that are not part of the JSON output.
const ABSENT: &str = "_absent";

impl Json {
    fn is_empty(&self) -> bool {
        match self {
            Self::Null => true,
            Self::Bool(value) => !value,
            Self::Unsigned(value) => *value == 0,
            Self::Signed(value) => *value == 0,
            Self::Decimal(value) => *value == 0.0,
            Self::Text(value) => value.is_empty(),
            Self::List(value) => value.is_empty(),
            Self::Object(value) => !value.0.iter().any(Field::is_printed),
        }
    }

    /// Merges two objects. If both have the same field, templates use the second one.
    #[must_use]
    pub fn and(self, more: Self) -> Self {
        match (self, more) {
            (Self::Object(Object(one)), Self::Object(Object(other))) => {
                Self::Object(Object(one.into_iter().chain(other).collect()))
            }
            (one, _) => one,
        }
    }

    /// Hides a field of a nested object from the output, but not from templates.
    #[must_use]
    pub fn hiding(mut self, outer: &str, key: &str) -> Self {
        if let Self::Object(Object(fields)) = &mut self
            && let Some(Self::Object(Object(inner))) = fields.iter_mut().find(|f| f.key == outer).map(|f| &mut f.value)
        {
            inner.iter_mut().filter(|field| field.key == key).for_each(|field| field.is_silent = true);
        }
        self
    }

    /// Returns the field at a path through nested objects, if it exists and is printed.
    fn at(&mut self, path: &[&str]) -> Option<&mut Self> {
        let Some((first, rest)) = path.split_first() else { return Some(self) };
        let Self::Object(Object(fields)) = self else { return None };
        fields.iter_mut().find(|field| field.is_printed() && field.key == *first)?.value.at(rest)
    }

    /// Changes the text at a path through nested objects, if it exists.
    #[must_use]
    pub fn changing(mut self, path: &[&str], change: impl FnOnce(&str) -> String) -> Self {
        if let Some(Self::Text(text)) = self.at(path) {
            *text = change(text);
        }
        self
    }

    /// Changes the keys of the object at a path through nested objects, if it exists.
    #[must_use]
    pub fn renaming(mut self, path: &[&str], change: impl Fn(&str) -> String) -> Self {
        if let Some(Self::Object(Object(fields))) = self.at(path) {
            fields.iter_mut().for_each(|field| field.key = change(&field.key).into());
        }
        self
    }

    fn map_texts(self, change: &dyn Fn(String) -> String) -> Self {
        match self {
            Self::Text(text) => Self::Text(change(text)),
            Self::List(values) => Self::List(values.into_iter().map(|value| value.map_texts(change)).collect()),
            Self::Object(object) => Self::Object(object.map_texts(change)),
            other => other,
        }
    }

    /// Returns the names of fields that templates can use.
    pub fn fields(&self) -> Vec<&str> {
        let Self::Object(object) = self else { return Vec::new() };
        object.0.iter().map(|field| &*field.key).filter(|key| !key.starts_with('_')).collect()
    }

    /// Returns the value as one line of JSON.
    pub fn compact(&self) -> String {
        serde_json::to_string(self).unwrap_or_default()
    }

    /// Appends the same text as [`Self::compact`]. Long lists use this, because it avoids serde's calls for each field.
    pub fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Text(text) => write_text(text, out),
            Self::Object(object) => object.write(out, None),
            Self::List(values) => {
                out.push(b'[');
                for (at, value) in values.iter().enumerate() {
                    if at > 0 {
                        out.push(b',');
                    }
                    value.write(out);
                }
                out.push(b']');
            }
            // Serializing numbers to memory cannot fail.
            plain => drop(serde_json::to_writer(out, plain)),
        }
    }

    /// Like [`Self::write`], but the field `key` of this object gets a value that is already written.
    pub fn write_with(&self, key: &str, written: &[u8], out: &mut Vec<u8>) {
        match self {
            Self::Object(object) => object.write(out, Some((key, written))),
            other => other.write(out),
        }
    }

    /// Returns whether the printed form of this value equals the other one.
    pub fn is_printed_as(&self, other: &serde_json::Value) -> bool {
        use serde_json::Value as Other;
        match (self, other) {
            (Self::Text(text), Other::String(other)) => text == other,
            (Self::List(values), Other::Array(others)) => {
                values.len() == others.len() && values.iter().zip(others).all(|(one, other)| one.is_printed_as(other))
            }
            (Self::Object(object), Other::Object(others)) => {
                let fields = || object.0.iter().filter(|field| field.is_printed());
                let is_there = |field: &Field| others.get(&*field.key).is_some_and(|it| field.value.is_printed_as(it));
                fields().count() == others.len() && fields().all(is_there)
            }
            (Self::Text(_) | Self::List(_) | Self::Object(_), _) => false,
            (plain, other) => serde_json::to_value(plain).is_ok_and(|value| value == *other),
        }
    }

    /// Returns the value with an indentation of four spaces, as printed by `docker inspect`.
    pub fn pretty(&self) -> String {
        let mut out = Vec::new();
        let formatter = serde_json::ser::PrettyFormatter::with_indent(b"    ");
        let mut serializer = serde_json::Serializer::with_formatter(&mut out, formatter);
        // Serializing strings and numbers to memory cannot fail.
        let _ = self.serialize(&mut serializer);
        String::from_utf8(out).unwrap_or_default()
    }

    /// Returns the value for a template. In the outermost object, an unknown field is an error. In nested objects, a
    /// missing key is empty.
    pub fn to_template(&self) -> Value {
        match self {
            Self::Object(object) => Value::Object(object.to_template()),
            other => other.to_template_inner(),
        }
    }

    fn to_template_inner(&self) -> Value {
        match self {
            Self::Null => Value::Nil,
            Self::Bool(value) => Value::Bool(*value),
            Self::Unsigned(value) => Value::from(*value),
            Self::Signed(value) => Value::from(*value),
            Self::Decimal(value) => Value::from(*value),
            Self::Text(value) => Value::String(value.clone()),
            Self::List(values) => Value::Array(values.iter().map(Self::to_template_inner).collect()),
            Self::Object(object) => Value::Map(object.to_template()),
        }
    }

    /// Returns a value of a template without its hidden keys, for printing.
    pub fn printable(value: &Value) -> Value {
        let fields = |all: &HashMap<String, Value>| {
            all.iter().filter(|(key, _)| *key != ABSENT).map(|(key, own)| (key.clone(), Self::printable(own))).collect()
        };
        match value {
            Value::Array(values) => Value::Array(values.iter().map(Self::printable).collect()),
            Value::Map(all) => Value::Map(fields(all)),
            Value::Object(all) => Value::Object(fields(all)),
            other => other.clone(),
        }
    }

    /// Converts the argument of a template's `json` function, with sorted keys.
    pub fn from_template(value: &Value) -> Self {
        match value {
            Value::NoValue | Value::Nil | Value::Function(_) => Self::Null,
            Value::Bool(value) => Self::Bool(*value),
            Value::String(value) => Self::Text(value.clone()),
            Value::Number(number) => match (number.as_u64(), number.as_i64()) {
                (Some(value), _) => Self::Unsigned(value),
                (None, Some(value)) => Self::Signed(value),
                (None, None) => number.as_f64().map_or(Self::Null, Self::Decimal),
            },
            Value::Array(values) => Self::List(values.iter().map(Self::from_template).collect()),
            Value::Object(map) | Value::Map(map) => {
                let absent = match map.get(ABSENT) {
                    Some(Value::Array(names)) => names.as_slice(),
                    _ => &[],
                };
                let is_there = |key: &str| key != ABSENT && !absent.iter().any(|name| *name == Value::from(key));
                let sorted: BTreeMap<&String, &Value> = map.iter().filter(|(key, _)| is_there(key)).collect_tree();
                Self::Object(sorted.into_iter().map(|(k, v)| (k.clone(), Self::from_template(v))).collect())
            }
        }
    }
}

impl Serialize for Json {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Null => serializer.serialize_unit(),
            Self::Bool(value) => serializer.serialize_bool(*value),
            Self::Unsigned(value) => serializer.serialize_u64(*value),
            Self::Signed(value) => serializer.serialize_i64(*value),
            Self::Decimal(value) => serializer.serialize_f64(*value),
            Self::Text(value) => serializer.serialize_str(value),
            Self::List(values) => serializer.collect_seq(values),
            Self::Object(object) => {
                let mut map = serializer.serialize_map(None)?;
                for field in object.0.iter().filter(|field| field.is_printed()) {
                    map.serialize_entry(&field.key, &field.value)?;
                }
                map.end()
            }
        }
    }
}

macro_rules! from {
    ($($t:ty => |$value:ident| $made:expr),+ $(,)?) => {$(
        impl From<$t> for Json {
            fn from($value: $t) -> Self { $made }
        }
    )+};
}
from! {
    bool => |v| Self::Bool(v),
    u16 => |v| Self::Unsigned(v.into()),
    u32 => |v| Self::Unsigned(v.into()),
    u64 => |v| Self::Unsigned(v),
    i32 => |v| Self::Signed(v.into()),
    i64 => |v| Self::Signed(v),
    &str => |v| Self::Text(v.into()),
    String => |v| Self::Text(v),
    &String => |v| Self::Text(v.clone()),
    Object => |v| Self::Object(v),
    &[String] => |v| Self::List(v.iter().map(Self::from).collect()),
    &Vec<String> => |v| Self::from(v.as_slice()),
    Vec<Json> => |v| Self::List(v),
    &BTreeMap<String, String> => |v| Self::Object(v.iter().map(|(k, v)| (k.clone(), v.into())).collect()),
}

impl From<serde_json::Value> for Json {
    fn from(value: serde_json::Value) -> Self {
        match value {
            serde_json::Value::Null => Self::Null,
            serde_json::Value::Bool(value) => Self::Bool(value),
            serde_json::Value::String(value) => Self::Text(value),
            serde_json::Value::Number(number) => match (number.as_u64(), number.as_i64()) {
                (Some(value), _) => Self::Unsigned(value),
                (None, Some(value)) => Self::Signed(value),
                (None, None) => number.as_f64().map_or(Self::Null, Self::Decimal),
            },
            serde_json::Value::Array(values) => Self::List(values.into_iter().map(Self::from).collect()),
            serde_json::Value::Object(fields) => {
                Self::Object(fields.into_iter().map(|(key, value)| (key, value.into())).collect())
            }
        }
    }
}

impl<T: Into<Json>> From<Option<T>> for Json {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Null, Into::into)
    }
}

/// Creates a JSON list from any items.
pub fn list<T, J: Into<Json>>(items: impl IntoIterator<Item = T>, make: impl Fn(T) -> J) -> Json {
    Json::List(items.into_iter().map(|item| make(item).into()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_keep_their_order_and_hidden_ones_are_not_printed() {
        let object = Object::new().with("b", 1u64).with("a", "x").with("_labels", "secret").with_some("c", "");
        assert_eq!(Json::from(object.clone()).compact(), r#"{"b":1,"a":"x"}"#);
        assert_eq!(Json::from(object).pretty(), "{\n    \"b\": 1,\n    \"a\": \"x\"\n}");
    }

    #[test]
    fn writing_and_comparing_agree_with_serde() {
        let texts = list(["", "a\"b", "a\\b", "a\n\u{1f}", "é\u{7f}/<"], |text| text);
        let plain =
            vec![Json::Null, true.into(), 7u64.into(), (-7i64).into(), Json::Decimal(0.5), Object::new().into()];
        let object = Object::new().with_some("none", "").with("k\"", texts).with("_hidden", 1u64).with("plain", plain);
        let (json, mut out) = (Json::from(object), Vec::new());
        json.write(&mut out);
        assert_eq!(String::from_utf8(out).unwrap(), json.compact());
        let value = serde_json::to_value(&json).unwrap();
        assert!(json.is_printed_as(&value));
        let (mut changed, mut longer) = (value.clone(), value);
        changed["plain"][2] = 8.into();
        longer["none"] = "".into();
        assert!(!json.is_printed_as(&changed) && !json.is_printed_as(&longer));
    }

    #[test]
    fn empty_lists_and_objects_print_as_docker_prints_them() {
        let object = Object::new().with("l", Json::List(vec![])).with("o", Object::new());
        assert_eq!(Json::from(object).pretty(), "{\n    \"l\": [],\n    \"o\": {}\n}");
    }

    #[test]
    fn a_field_without_a_value_is_zero_to_templates_and_not_printed() {
        let inner = Object::new().with_some("TTY", false).with_some("Retries", 0u64).with("Image", "a");
        let json: Json = Object::new()
            .with_some("Spec", inner)
            .with_some("Options", Object::new().with_some("NoCopy", false))
            .with_some("Args", Json::List(vec![]))
            .into();
        assert_eq!(json.compact(), r#"{"Spec":{"Image":"a"}}"#);
        assert_eq!(json.fields(), ["Spec", "Options", "Args"]);
        assert_eq!(Json::from_template(&json.to_template()).compact(), r#"{"Spec":{"Image":"a"}}"#);
    }

    #[test]
    fn a_nested_field_is_replaced_in_place_or_hidden() {
        let inner = Object::new().with_some("DNS", Object::new()).with("Image", "a");
        let mut object = Object::new().with("Spec", inner).with("Mode", "vip");
        assert_eq!((object.printed("Spec/Image"), object.printed("Spec/DNS")), (Some(&"a".into()), None));
        object.replace("Spec/DNS", Some(Object::new().into()));
        object.replace("Mode", None);
        object.replace("Mode/None", Some(Json::Null));
        assert_eq!(Json::from(object).compact(), r#"{"Spec":{"DNS":{},"Image":"a"}}"#);
    }

    #[test]
    fn a_nested_field_can_change() {
        let json = || Json::from(Object::new().with("a", Object::new().with("b", "x").with("c", 1u64)));
        assert_eq!(json().changing(&["a", "b"], |text| format!("{text}y")).compact(), r#"{"a":{"b":"xy","c":1}}"#);
        assert_eq!(json().renaming(&["a"], |key| format!("{key}z")).compact(), r#"{"a":{"bz":"x","cz":1}}"#);
        for path in [&["a", "c"][..], &["b"], &["a", "b", "c"]] {
            assert_eq!(json().changing(path, |_| "new".into()).renaming(path, |_| "new".into()), json(), "{path:?}");
        }
    }

    #[test]
    fn keys_are_sorted_after_passing_through_a_template() {
        let object: Json = Object::new().with("b", -1i64).with("a", true).into();
        assert_eq!(Json::from_template(&object.to_template()).compact(), r#"{"a":true,"b":-1}"#);
    }
}
