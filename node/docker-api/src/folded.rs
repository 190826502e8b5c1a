//! Parses JSON objects like Go, which ignores the case of field names. Clients rely on this.

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{DeserializeOwned, Deserializer, IntoDeserializer, Visitor};
use serde::forward_to_deserialize_any;
use serde_json::{Error, Map, Value};

/// Converts a JSON value to a type.
///
/// # Errors
///
/// If the value does not match the type.
pub fn read<T: DeserializeOwned>(value: Value) -> Result<T, Error> {
    T::deserialize(Folded(value))
}

/// Returns a field of an object, ignoring case.
pub fn field<'a>(object: &'a Value, name: &str) -> Option<&'a Value> {
    let object = object.as_object()?;
    object.get(name).or_else(|| object.iter().find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value))
}

/// Deserializes a value with case-insensitive field names.
struct Folded(Value);

/// Renames the keys to the field names of the type. If two keys match the same field, the exact one wins.
fn renamed(object: Map<String, Value>, fields: &'static [&'static str]) -> Map<String, Value> {
    let (exact, others): (Vec<_>, Vec<_>) = object.into_iter().partition(|(key, _)| fields.contains(&key.as_str()));
    let mut named: Map<String, Value> = exact.into_iter().collect();
    for (key, value) in others {
        if let Some(field) = fields.iter().find(|field| field.eq_ignore_ascii_case(&key)) {
            named.entry(*field).or_insert(value);
        }
    }
    named
}

impl<'de> IntoDeserializer<'de, Error> for Folded {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

impl<'de> Deserializer<'de> for Folded {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Array(all) => visitor.visit_seq(SeqDeserializer::new(all.into_iter().map(Self))),
            Value::Object(all) => visitor.visit_map(MapDeserializer::new(all.into_iter().map(|(k, v)| (k, Self(v))))),
            plain => plain.deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.0.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let value = if let Value::Object(object) = self.0 { renamed(object, fields).into() } else { self.0 };
        Self(value).deserialize_any(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.0.deserialize_enum(name, variants, visitor)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple
        tuple_struct map identifier ignored_any
    }
}

#[cfg(test)]
mod tests {
    use bollard_stubs::models::{ContainerCreateBody, SecretSpec, ServiceSpec};
    use serde_json::json;

    use super::*;

    #[test]
    fn field_names_ignore_case_and_user_keys_do_not() {
        let given = json!({ "mode": {"replicated": {"replicas": 2}}, "RollbackConfig": {"order": "start-first"},
            "LABELS": {"Aa": "1", "aa": "2"} });
        let spec: ServiceSpec = read(given).unwrap();
        assert_eq!(spec.mode.unwrap().replicated.unwrap().replicas, Some(2));
        assert_eq!(spec.rollback_config.unwrap().order.unwrap().to_string(), "start-first");
        assert_eq!(spec.labels.unwrap().len(), 2);
        let secret: SecretSpec = read(json!({ "Name": "a", "name": "b", "templating": {"name": "golang"} })).unwrap();
        assert_eq!((secret.name.as_deref(), secret.templating.unwrap().name.as_str()), (Some("a"), "golang"));
    }

    #[test]
    fn a_value_of_the_wrong_type_is_refused() {
        for wrong in [json!({ "Env": "A=1" }), json!({ "HostConfig": [1] }), json!({ "Tty": 3 }), json!([])] {
            read::<ContainerCreateBody>(wrong.clone()).expect_err(&wrong.to_string());
        }
        let given =
            json!({ "Env": null, "ExposedPorts": {"80/tcp": {}}, "HostConfig": {"Memory": 5, "NoSuch": [{}] } });
        let body: ContainerCreateBody = read(given).unwrap();
        assert_eq!(
            (body.exposed_ports.unwrap(), body.host_config.unwrap().memory),
            (vec!["80/tcp".to_owned()], Some(5))
        );
    }
}
