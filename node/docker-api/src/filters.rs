//! Parses the filters of a request.

pub use rswarm_client::filters::Filters;
use serde_json::Value;

use crate::answer::ApiError;

/// Parses `{"label":{"a=b":true}}` or `{"label":["a=b"]}`. `allowed` lists the valid keys.
///
/// # Errors
///
/// If the text is not valid or a key is unknown.
pub(crate) fn parse_filters(text: &str, allowed: &[&str]) -> Result<Filters, ApiError> {
    if text.is_empty() {
        return Ok(Filters::default());
    }
    let wrong = || ApiError::invalid("invalid filter");
    let Ok(Value::Object(given)) = serde_json::from_str(text) else { return Err(wrong()) };
    let mut filters = Filters::default();
    for (key, values) in given {
        let values: Vec<String> = match values {
            Value::Object(values) => {
                values.into_iter().filter(|(_, is)| *is != Value::Bool(false)).map(|(v, _)| v).collect()
            }
            Value::Array(values) => values
                .into_iter()
                .map(|value| match value {
                    Value::String(text) => Ok(text),
                    Value::Bool(_) | Value::Number(_) => Ok(value.to_string()),
                    _ => Err(wrong()),
                })
                .collect::<Result<_, _>>()?,
            _ => return Err(wrong()),
        };
        if !allowed.contains(&key.as_str()) {
            return Err(ApiError::invalid(format!("invalid filter '{key}'")));
        }
        values.iter().for_each(|value| filters.add(&key, value));
    }
    Ok(filters)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    const KEYS: [&str; 3] = ["name", "label", "dangling"];

    #[test]
    fn both_filter_formats_are_parsed() {
        let maps = parse_filters(r#"{"label":{"a=b":true},"name":{"web":true,"db":true}}"#, &KEYS).unwrap();
        let lists = parse_filters(r#"{"label":["a=b"],"name":["db","web"]}"#, &KEYS).unwrap();
        assert_eq!(maps, lists);
        assert!(maps.prefix("name", "web-1") && !maps.prefix("name", "cache") && maps.prefix("id", "x"));
        let labels = |value: &str| BTreeMap::from([("a".to_owned(), value.to_owned())]);
        assert!(maps.labels("label", &labels("b")) && !maps.labels("label", &labels("c")));
        assert_eq!(parse_filters("", &KEYS), Ok(Filters::default()));
        assert_eq!(parse_filters(r#"{"dangling":["true"]}"#, &KEYS).unwrap().is("dangling"), Ok(Some(true)));
    }

    #[test]
    fn an_invalid_filter_is_named_in_the_error() {
        for (text, words) in [
            (r#"{"bogus":{"x":true}}"#, "invalid filter 'bogus'"),
            ("[]", "invalid filter"),
            (r#"{"name":3}"#, "invalid filter"),
        ] {
            assert_eq!(parse_filters(text, &KEYS).unwrap_err(), ApiError::invalid(words), "{text}");
        }
        let error =
            parse_filters(r#"{"status":["up"]}"#, &["status"]).unwrap().check("status", &["running"]).unwrap_err();
        assert_eq!(ApiError::from(error), ApiError::invalid("invalid filter 'status=up'"));
    }
}
