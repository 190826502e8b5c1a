//! Values of `--secret` and `--config`.

use super::ParseError;
use super::csv::split_csv;
use crate::payload::PayloadKind;
use crate::spec::FileRef;

const ALLOWED: &str = "NAME, or source=NAME[,target=PATH][,uid=N][,gid=N][,mode=OCTAL][,env=NAME][,on-update=restart|exchange|SIGNAL|keep]";

/// Parses `NAME` or `source=NAME,target=PATH,uid=0,gid=0,mode=0444`.
///
/// # Errors
/// Returns an error if the format or a key is unknown, or if a value is invalid.
pub fn parse_file(kind: PayloadKind, text: &str) -> Result<FileRef, ParseError> {
    let error = |problem: String| ParseError::new(text, problem, ALLOWED);
    let fields = split_csv(text).map_err(error)?;
    if let [name] = &fields[..]
        && !name.contains('=')
    {
        return if name.is_empty() { Err(error("no source".into())) } else { Ok(FileRef::new(kind, name)) };
    }
    let mut file = FileRef::new(kind, "");
    for field in &fields {
        let Some((key, value)) = field.split_once('=') else {
            return Err(error(format!("\"{field}\" is not KEY=VALUE")));
        };
        let number = || value.parse().map_err(|_| error(format!("{key} is \"{value}\", not a number")));
        match key.trim().to_ascii_lowercase().as_str() {
            "source" | "src" => file.source = value.into(),
            "target" => file.target = value.into(),
            "uid" => file.uid = number()?,
            "gid" => file.gid = number()?,
            "mode" => {
                let mode = u32::from_str_radix(value.strip_prefix("0o").unwrap_or(value), 8).ok();
                let mode = mode.filter(|mode| *mode <= 0o7777);
                file.mode = mode.ok_or_else(|| error(format!("mode is \"{value}\", not an octal mode")))?;
            }
            "env" => {
                let env = value.parse().map_err(|e: ParseError| error(format!("env is \"{value}\": {}", e.problem)))?;
                file.env = Some(env);
            }
            "on-update" => {
                file.on_update =
                    value.parse().map_err(|e: ParseError| error(format!("on-update is \"{value}\": {}", e.problem)))?;
            }
            _ => return Err(error(format!("unknown key \"{key}\""))),
        }
    }
    if file.source.is_empty() {
        return Err(error("no source".into()));
    }
    if file.target.is_empty() {
        file.target.clone_from(&file.source);
    }
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::OnUpdate;

    #[test]
    fn both_forms_are_read_with_dockers_defaults() {
        let read = |kind, text| parse_file(kind, text).unwrap();
        let short = read(PayloadKind::Secret, "db-password");
        assert_eq!(
            (short.path().as_str(), short.uid, short.gid, short.mode),
            ("/run/secrets/db-password", 0, 0, 0o444)
        );
        assert_eq!(read(PayloadKind::Config, "nginx.conf").path(), "/nginx.conf");
        let long = read(PayloadKind::Config, "source=a,target=/etc/a.conf,uid=33,gid=34,mode=0400,on-update=hup");
        assert_eq!((long.source.as_str(), long.path().as_str()), ("a", "/etc/a.conf"));
        assert_eq!((long.uid, long.gid, long.mode), (33, 34, 0o400));
        assert_eq!(long.on_update, OnUpdate::Exchange { signal: Some(1) });
        assert_eq!(read(PayloadKind::Secret, "src=a,target=b").path(), "/run/secrets/b");
        assert_eq!(read(PayloadKind::Secret, "source=a").target, "a");
    }

    #[test]
    fn invalid_file_references_name_the_problem() {
        for (text, problem) in [
            ("", "no source"),
            ("target=/a", "no source"),
            ("source=a,b", "\"b\" is not KEY=VALUE"),
            ("source=a,uid=root", "uid is \"root\", not a number"),
            ("source=a,mode=999", "mode is \"999\", not an octal mode"),
            ("source=a,colour=red", "unknown key \"colour\""),
            ("source=a,on-update=never", "on-update is \"never\": unknown value"),
        ] {
            assert_eq!(parse_file(PayloadKind::Secret, text).unwrap_err().problem, problem, "{text}");
        }
    }

    #[test]
    fn on_update_values_survive_print_and_parse() {
        for text in ["restart", "exchange", "keep", "SIGHUP", "signal 40"] {
            assert_eq!(text.parse::<OnUpdate>().unwrap().to_string(), text);
        }
    }
}
