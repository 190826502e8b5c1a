//! Values of `--generic-resource`: `KIND=COUNT`.

use super::ParseError;

/// Parses a number of user-defined resources, such as `gpu=2`.
///
/// # Errors
/// Returns an error for any other text. Services can only request a number; names of single resources exist only on
/// nodes.
pub fn parse_generic(text: &str) -> Result<(String, u64), ParseError> {
    let wrong = |why: &str| ParseError::new(text, why, "KIND=COUNT with a count of at least 1, e.g. gpu=2");
    let (kind, count) = text.split_once('=').ok_or_else(|| wrong("no count"))?;
    let count = count.parse().map_err(|_| wrong("the count is not a number"))?;
    if count == 0 { Err(wrong("the count is 0")) } else { Ok((kind.to_owned(), count)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generic_resources_are_parsed_as_kind_and_count() {
        assert_eq!(parse_generic("NVIDIA-GPU=2"), Ok(("NVIDIA-GPU".into(), 2)));
        for wrong in ["gpu", "gpu=", "gpu=UUID1", "gpu=0", "gpu=-1"] {
            assert!(parse_generic(wrong).is_err(), "{wrong}");
        }
    }
}
