//! Parses JSON documents with the error messages of Go, because clients look for them.

use serde_json::{Deserializer, Error, Value};

use crate::answer::ApiError;

/// Parses the body of a request. An empty one counts as null.
///
/// # Errors
///
/// If the body is not a single JSON document.
pub fn parse(bytes: &[u8]) -> Result<Value, ApiError> {
    let mut documents = Deserializer::from_slice(bytes).into_iter::<Value>();
    let document = documents.next().unwrap_or(Ok(Value::Null));
    let document =
        document.map_err(|error| ApiError::invalid(format!("invalid JSON: {}", explained(bytes, &error))))?;
    let rest = bytes.get(documents.byte_offset()..).unwrap_or_default();
    match rest.trim_ascii() {
        [] => Ok(document),
        _ => Err(ApiError::invalid("unexpected content after JSON")),
    }
}

/// Returns Go's message for a character with which no key or value can start, and the parser's own message otherwise.
fn explained(bytes: &[u8], error: &Error) -> String {
    let lines = bytes.split_inclusive(|byte| *byte == b'\n').take(error.line().saturating_sub(1));
    let at = lines.map(<[u8]>::len).sum::<usize>() + error.column().saturating_sub(1);
    let (before, from) = bytes.split_at(at.min(bytes.len()));
    let wanted = match before.trim_ascii_end().last() {
        Some(b'{') => "object key string",
        None | Some(b'[' | b':') => "value",
        _ => return error.to_string(),
    };
    match String::from_utf8_lossy(from).chars().next() {
        Some(found) if error.is_syntax() => format!("invalid character '{found}' looking for beginning of {wanted}"),
        _ => error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_document_is_read_as_go_reads_it() {
        assert_eq!(parse(b" {\"a\": [1]}\r\n"), Ok(json!({ "a": [1] })));
        assert_eq!(parse(b"\n"), Ok(Value::Null));
        for (text, expected) in [
            ("{invalid json", "invalid JSON: invalid character 'i' looking for beginning of object key string"),
            ("oops", "invalid JSON: invalid character 'o' looking for beginning of value"),
            ("{\n  \"a\": }", "invalid JSON: invalid character '}' looking for beginning of value"),
            ("{} trailing content", "unexpected content after JSON"),
            ("{}{}", "unexpected content after JSON"),
            ("{\"a\": 1", "invalid JSON: EOF while parsing an object at line 1 column 7"),
        ] {
            assert_eq!(parse(text.as_bytes()).unwrap_err().text, expected, "{text}");
        }
    }
}
