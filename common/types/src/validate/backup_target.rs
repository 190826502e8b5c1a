//! Validation of backup targets and their credentials.

use super::Violation;
use super::name::{check_name, image_reference};
use crate::parse::parse_env_file;
use crate::volume::{BackupTarget, RECOVERY_KEY_DIGITS};

/// Maximum length of a target's address, in bytes.
const URL_BYTES_MAX: usize = 1_024;
/// Variables that credentials must have. Without them, restic would look for other credentials on the node.
const REQUIRED: [&str; 2] = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"];
/// Other variables that credentials may have. Arbitrary ones could make restic run programs as root.
const OPTIONAL: [&str; 2] = ["AWS_DEFAULT_REGION", "AWS_SESSION_TOKEN"];

/// Returns all violations in a backup target.
pub fn backup_target(target: &BackupTarget) -> Vec<Violation> {
    let mut found: Vec<Violation> = check_name("name", &target.name).into_iter().collect();
    let mut say = |field: &str, message: &str| found.push(Violation { field: field.into(), message: message.into() });
    // The message does not repeat the address, which may contain a password.
    if let Some(problem) = url_problem(&target.url) {
        say("address", problem);
    } else if target.is_folder() && !target.credentials.is_empty() {
        say("--credentials", "a folder needs no credentials");
    } else if !target.is_folder() && target.credentials.is_empty() {
        say("--credentials", "S3 needs a secret with the lines AWS_ACCESS_KEY_ID=… and AWS_SECRET_ACCESS_KEY=…");
    } else if !target.is_folder() && target.node.is_some() {
        say("--node", "only a folder is on a node");
    }
    let key = &target.recovery_key.bytes;
    if key.len() != RECOVERY_KEY_DIGITS || !key.iter().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f')) {
        say("recovery key", &format!("must be {RECOVERY_KEY_DIGITS} characters, each 0-9 or a-f"));
    }
    if !target.image.is_empty() {
        found.extend(image_reference(&target.image));
    }
    found
}

fn url_problem(url: &str) -> Option<&'static str> {
    const FORMS: &str = "must be s3:HOST/BUCKET[/PREFIX], s3:http://HOST:PORT/BUCKET[/PREFIX] or an absolute path";
    if url.len() > URL_BYTES_MAX || url.contains(char::is_control) {
        return Some("is too long, or contains a control character");
    }
    let is_plain = |path: &str| path.split('/').all(|part| !["", ".", ".."].contains(&part));
    if let Some(path) = url.strip_prefix('/') {
        return (!is_plain(path)).then_some("must be a folder below \"/\", without \".\", \"..\" and \"//\"");
    }
    let Some(rest) = url.strip_prefix("s3:") else { return Some(FORMS) };
    let rest = rest.strip_prefix("https://").or_else(|| rest.strip_prefix("http://")).unwrap_or(rest);
    if rest.contains('@') {
        return Some("must not contain a user or password; use --credentials");
    }
    (!rest.contains('/') || !is_plain(rest) || rest.contains([' ', '?', '#'])).then_some(FORMS)
}

/// Returns the variables in the secret with a target's credentials, as `KEY=VALUE`.
///
/// # Errors
/// Returns what is wrong. The text never contains a part of the secret.
pub fn backup_credentials(content: &[u8]) -> Result<Vec<String>, String> {
    let allowed = format!("allowed: lines KEY=VALUE with the keys {}", [REQUIRED, OPTIONAL].concat().join(", "));
    let text = std::str::from_utf8(content).map_err(|_| format!("it is not text; {allowed}"))?;
    let variables =
        parse_env_file(text, &|_| None).map_err(|error| format!("line {} is invalid; {allowed}", error.line))?;
    let is_for = |variable: &str, key: &str| variable.split_once('=').is_some_and(|(own, _)| own == key);
    if variables.iter().any(|variable| !REQUIRED.iter().chain(&OPTIONAL).any(|key| is_for(variable, key))) {
        return Err(format!("it has an unknown key; {allowed}"));
    }
    // As in an env file, these would be part of the value, and S3 would only say that the key is wrong.
    let is_wrapped = |variable: &&String| {
        let value = variable.split_once('=').map_or("", |(_, value)| value);
        value.contains(" #")
            || value.contains("\t#")
            || value != value.trim()
            || ['"', '\''].iter().any(|quote| value.starts_with(*quote) && value.ends_with(*quote))
    };
    if let Some((key, _)) = variables.iter().find(is_wrapped).and_then(|variable| variable.split_once('=')) {
        return Err(format!("the value of {key} has quotes or spaces around it, or a comment after it; remove them"));
    }
    // If a key is repeated, its last value counts.
    let last = |key: &str| variables.iter().rfind(|variable| is_for(variable, key));
    match REQUIRED.into_iter().find(|key| last(key).is_none_or(|variable| variable.len() == key.len() + 1)) {
        Some(key) => Err(format!("it has no value for {key}; {allowed}")),
        None => Ok(variables),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_a_bucket_or_an_absolute_folder() {
        for good in ["s3:s3.example.org/bucket", "s3:http://[fd00::1]:9000/bucket/a/b", "/srv/my backups"] {
            assert_eq!(url_problem(good), None, "{good}");
        }
        for bad in ["", "/", "srv", "/srv/../etc", "s3:host", "s3://host/b", "s3:a:b@host/b", "sftp:host:/b", "/a\n"] {
            assert!(url_problem(bad).is_some(), "{bad:?}");
        }
    }

    #[test]
    fn credentials_need_both_keys_and_errors_do_not_show_them() {
        let good = "# offsite\nAWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b=\n";
        assert_eq!(backup_credentials(good.as_bytes()).unwrap(), ["AWS_ACCESS_KEY_ID=a", "AWS_SECRET_ACCESS_KEY=b="]);
        for (bad, expected) in [
            ("AWS_ACCESS_KEY_ID=hidden".to_owned(), "no value for AWS_SECRET_ACCESS_KEY"),
            (format!("{good}AWS_ACCESS_KEY_ID="), "no value for AWS_ACCESS_KEY_ID"),
            (format!("{good}RESTIC_PASSWORD_COMMAND=hidden"), "unknown key"),
            (format!("{good}AWS_SESSION_TOKEN=\"hidden\""), "AWS_SESSION_TOKEN has quotes or spaces"),
            (format!("{good}AWS_SESSION_TOKEN=hidden "), "AWS_SESSION_TOKEN has quotes or spaces"),
            (format!("{good}AWS_SESSION_TOKEN=hidden # of the NAS"), "or a comment"),
            ("hidden words=1".to_owned(), "line 1"),
        ] {
            let error = backup_credentials(bad.as_bytes()).unwrap_err();
            assert!(error.contains(expected) && !error.contains("hidden"), "{error}");
        }
    }
}
