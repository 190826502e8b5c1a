//! Validation of volume drivers and their options.

use std::collections::BTreeMap;

use crate::parse::parse_bytes;

/// Options of the local driver, each with the options that it requires (Docker's rules).
const LOCAL_OPTIONS: [(&str, &[&str]); 3] = [("device", &["type"]), ("o", &["device", "type"]), ("type", &["device"])];

/// Option of the local driver that limits the size of a volume.
pub const SIZE_OPTION: &str = "size";

/// Returns the problems with a volume driver and its options.
#[must_use]
pub fn volume_driver(driver: &str, options: &BTreeMap<String, String>) -> Vec<String> {
    if !matches!(driver, "" | crate::parse::mount::LOCAL_DRIVER) {
        return driver_problem(driver).into_iter().collect();
    }
    let mut problems = Vec::new();
    for name in options.keys() {
        match LOCAL_OPTIONS.iter().find(|(known, _)| known == name) {
            Some((_, needed)) => {
                for other in needed.iter().filter(|other| options.get(**other).is_none_or(String::is_empty)) {
                    problems.push(format!("option \"{name}\" of the local driver also needs option \"{other}\""));
                }
            }
            None if name == SIZE_OPTION => problems.extend(size_problem(options)),
            None => {
                problems
                    .push(format!("unknown option \"{name}\" of the local driver; must be type, device, o or size"));
            }
        }
    }
    problems
}

fn size_problem(options: &BTreeMap<String, String>) -> Option<String> {
    if options.contains_key("device") {
        let text = "option \"size\" cannot limit what \"device\" mounts; for a tmpfs, use o=size=SIZE";
        return Some(text.into());
    }
    let text = options.get(SIZE_OPTION).map(String::as_str).unwrap_or_default();
    match parse_bytes(text) {
        Ok(size) if size.0 > 0 => None,
        _ => Some(format!("option \"size\" is \"{text}\"; must be a size such as 500m or 10g")),
    }
}

/// Returns the problem with the name of a volume plugin, if any. The name becomes a file name, so it must not lead out
/// of the plugins' folder.
fn driver_problem(driver: &str) -> Option<String> {
    let is_good = driver.split('/').all(|part| part.starts_with(|c: char| c.is_ascii_alphanumeric()))
        && driver.bytes().all(|b| b.is_ascii_alphanumeric() || b"_.-/:".contains(&b));
    (!is_good).then(|| {
        format!("volume driver is \"{driver}\"; must be local or the name of a plugin, e.g. rexray or vieux/sshfs")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn problems(driver: &str, options: &[(&str, &str)]) -> String {
        let options = options.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        volume_driver(driver, &options).join("; ")
    }

    #[test]
    fn the_local_driver_accepts_dockers_combinations_of_options() {
        let nfs = [("type", "nfs"), ("o", "addr=nas,rw"), ("device", ":/srv")];
        assert_eq!(problems("", &nfs), "");
        assert_eq!(problems("local", &nfs), "");
        assert_eq!(problems("", &[]), "");
        assert_eq!(
            problems("", &nfs[..2]),
            "option \"o\" of the local driver also needs option \"device\"; option \"type\" of the local driver also needs option \"device\""
        );
        assert_eq!(problems("", &[("size", "10g")]), "");
        assert!(problems("", &[("size", "big")]).starts_with("option \"size\" is \"big\"; must be a size"));
        assert!(problems("", &[nfs[0], nfs[2], ("size", "1g")]).contains("cannot limit what \"device\" mounts"));
        assert_eq!(
            problems("", &[("uid", "1")]),
            "unknown option \"uid\" of the local driver; must be type, device, o or size"
        );
    }

    #[test]
    fn plugins_accept_any_options_and_their_names_cannot_be_paths() {
        assert_eq!(problems("vieux/sshfs:latest", &[("anything", "")]), "");
        for driver in ["../run", "a/../../b", "/etc", "a b", "a//b"] {
            assert!(problems(driver, &[]).starts_with("volume driver is"), "{driver}");
        }
    }
}
