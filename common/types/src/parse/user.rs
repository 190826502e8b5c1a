//! Values of `--user`.

use super::ParseError;

const ALLOWED: &str = "NAME|UID[:GROUP|GID], e.g. nobody or 1000:1000";

/// Checks `NAME|UID[:GROUP|GID]`. Names are looked up in the image when the task starts.
///
/// # Errors
/// Returns an error if the text is empty, if a number is above 2^31 - 1, or if a character is not allowed in account
/// names.
pub fn parse_user(text: &str) -> Result<String, ParseError> {
    match check_user(text) {
        Some(problem) => Err(ParseError::new(text, problem, ALLOWED)),
        None => Ok(text.into()),
    }
}

/// Returns the problem with a user, if any. A value without a user, such as `:1000` or `:`, means root, as in Docker.
pub fn check_user(text: &str) -> Option<String> {
    let (user, group) = match text.split_once(':') {
        Some((user, group)) => (user, Some(group)),
        None => (text, None),
    };
    let problem = |part: &str, what: &str| {
        let is_number = !part.is_empty() && part.bytes().all(|b| b.is_ascii_digit());
        if is_number && part.parse::<i32>().is_err() {
            Some(format!("{what} is \"{part}\", above {}", i32::MAX))
        } else if part.contains(|c: char| c.is_whitespace() || c.is_control() || c == ':' || c == '/') {
            Some(format!("{what} is \"{part}\""))
        } else {
            None
        }
    };
    if text.is_empty() {
        return Some("no user".into());
    }
    problem(user, "user").or_else(|| group.and_then(|g| problem(g, "group")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_names_or_numbers() {
        for text in ["root", "0", "1000:1000", "www-data:www-data", "nobody:65534", ":5", "a:", ":"] {
            assert_eq!(parse_user(text).as_deref(), Ok(text));
        }
        for (text, problem) in [
            ("", "no user"),
            ("a:b:c", "group is \"b:c\""),
            ("a b", "user is \"a b\""),
            ("4294967295", "user is \"4294967295\", above 2147483647"),
        ] {
            assert_eq!(parse_user(text).unwrap_err().problem, problem, "{text}");
        }
    }
}
