//! Devices of a node in containers, given by CDI name (Container Device Interface) or by path.

use crate::parse::ParseError;
use crate::parse::csv::split_csv;
use crate::spec::TaskSpec;

/// Name for all devices of a class.
pub const ALL: &str = "all";
/// Class of GPUs, the second part of a CDI class such as `nvidia.com/gpu`.
const GPU: &str = "gpu";
/// Values of Docker's `driver` with the CDI vendor of their GPUs.
const VENDORS: [(&str, &str); 3] = [("", "nvidia.com"), ("nvidia", "nvidia.com"), ("amd", "amd.com")];
const ALLOWED: &str =
    "VENDOR/CLASS=NAME, e.g. nvidia.com/gpu=0, or a path on the node, e.g. /dev/fuse[:/dev/fuse[:rwm]]";

/// Value of `--device`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Device<'a> {
    /// CDI device. `class` is `VENDOR/CLASS`, and `name` may be [`ALL`].
    Cdi { class: &'a str, name: &'a str },
    /// Device node. `access` contains the allowed operations: `r`, `w` and `m`.
    Path { source: &'a str, target: &'a str, access: &'a str },
}

impl<'a> Device<'a> {
    /// Parses `VENDOR/CLASS=NAME` or `PATH[:PATH][:ACCESS]`.
    ///
    /// # Errors
    /// Returns an error if the text has neither format.
    pub fn read(text: &'a str) -> Result<Self, ParseError> {
        let wrong = |why: &str| ParseError::new(text, why, ALLOWED);
        if !text.starts_with('/') {
            let (class, name) =
                text.split_once('=').ok_or_else(|| wrong("it is neither a path nor VENDOR/CLASS=NAME"))?;
            if !is_class(class) {
                return Err(wrong("the part before \"=\" is not VENDOR/CLASS"));
            }
            return if is_name(name) {
                Ok(Self::Cdi { class, name })
            } else {
                Err(wrong("the part after \"=\" is not a device name"))
            };
        }
        let is_access = |word: &str| !word.is_empty() && word.bytes().all(|b| b"rwm".contains(&b));
        let words: Vec<&str> = text.split(':').collect();
        let (source, target, access) = match words[..] {
            [path] => (path, path, "rwm"),
            [path, access] if is_access(access) => (path, path, access),
            [source, target] => (source, target, "rwm"),
            [source, target, access] if is_access(access) => (source, target, access),
            _ => return Err(wrong("it has too many parts, or access other than r, w and m")),
        };
        let is_plain = |path: &str| !path.split('/').any(|part| part == "..");
        if !target.starts_with("/dev/") || !is_plain(target) || !is_plain(source) {
            return Err(wrong("the path in the container must be below /dev, without \"..\""));
        }
        Ok(Self::Path { source, target, access })
    }
}

/// Returns whether the text is a CDI class, e.g. `vendor.com/class`.
#[must_use]
pub fn is_class(text: &str) -> bool {
    let is_word = |word: &str| {
        let is_inner = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.');
        word.starts_with(|c: char| c.is_ascii_alphabetic())
            && word.ends_with(|c: char| c.is_ascii_alphanumeric())
            && word.bytes().all(is_inner)
    };
    text.split_once('/').is_some_and(|(vendor, class)| is_word(vendor) && is_word(class))
}

/// Returns whether the text is a valid name of a CDI device.
#[must_use]
pub fn is_name(text: &str) -> bool {
    let is_inner = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.' | b':');
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text.ends_with(|c: char| c.is_ascii_alphanumeric())
        && text.bytes().all(is_inner)
}

/// Request for devices of one class, in the format of Docker's API.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DeviceRequest {
    /// `nvidia`, `amd`, `cdi` or a CDI vendor; empty = `nvidia`.
    pub driver: String,
    pub wanted: Wanted,
}

/// Which or how many devices of a class a container needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Wanted {
    #[default]
    All,
    /// Number of devices that the container uses exclusively.
    Count(u64),
    /// Names of devices. With the driver `cdi`, they include the class.
    Named(Vec<String>),
}

impl DeviceRequest {
    /// Adds the devices to a task. Named devices can be shared, and counted devices are reserved for the task.
    ///
    /// # Errors
    /// Returns a description of the problem if the request is invalid.
    pub fn add_to(&self, task: &mut TaskSpec) -> Result<(), String> {
        let vendor = VENDORS.iter().find(|(driver, _)| *driver == self.driver).map(|(_, vendor)| *vendor);
        let class = match vendor.or_else(|| self.driver.contains('.').then_some(self.driver.as_str())) {
            Some(vendor) => format!("{vendor}/{GPU}"),
            None if self.driver == "cdi" => String::new(),
            None => return Err(format!("driver \"{}\" is not known; must be nvidia, amd or cdi", self.driver)),
        };
        let whole = |name: &String| if class.is_empty() { name.clone() } else { format!("{class}={name}") };
        let names = match &self.wanted {
            Wanted::Count(0) => return Err("the count is 0; must be \"all\" or a number of at least 1".into()),
            Wanted::All | Wanted::Count(_) if class.is_empty() => {
                return Err("driver \"cdi\" needs device names, e.g. vendor.com/class=name".into());
            }
            Wanted::Count(count) => {
                task.generic_resources.insert(class, *count);
                return Ok(());
            }
            Wanted::All => vec![format!("{class}={ALL}")],
            Wanted::Named(names) => names.iter().map(whole).collect(),
        };
        for name in names {
            Device::read(&name).map_err(|error| error.to_string())?;
            if !task.container.devices.contains(&name) {
                task.container.devices.push(name);
            }
        }
        Ok(())
    }
}

/// Checks a GPU capability that a client requests, such as `compute`. CDI devices always provide all capabilities.
///
/// # Errors
/// Returns an error if the capability is unknown.
pub fn check_capability(name: &str) -> Result<(), String> {
    const KNOWN: [&str; 10] =
        ["gpu", "nvidia", "amd", "compute", "compat32", "display", "graphics", "ngx", "utility", "video"];
    let is_known = KNOWN.contains(&name);
    if is_known {
        Ok(())
    } else {
        Err(format!("no device has the capability \"{name}\"; known are {}", KNOWN.join(", ")))
    }
}

/// Parses `--gpus`: `all`, a number, or Docker's fields `device=`, `count=`, `driver=` and `capabilities=`.
///
/// # Errors
/// Returns an error for any other text.
pub fn parse_gpus(text: &str) -> Result<DeviceRequest, ParseError> {
    let wrong =
        |why: String| ParseError::new(text, why, "all, a number of at least 1, or device=NAME, e.g. '\"device=0,1\"'");
    let mut request = DeviceRequest::default();
    let count = |value: &str| match value {
        ALL | "-1" => Ok(Wanted::All),
        _ => value
            .parse::<u64>()
            .ok()
            .filter(|count| *count > 0)
            .map(Wanted::Count)
            .ok_or("the count is not a number of at least 1".to_owned()),
    };
    for field in split_csv(text).map_err(wrong)? {
        match field.split_once('=') {
            None | Some(("count", _)) => {
                let value = field.strip_prefix("count=").unwrap_or(&field);
                request.wanted = count(value).map_err(wrong)?;
            }
            Some(("device", names)) => {
                request.wanted = Wanted::Named(names.split(',').map(str::to_owned).collect());
            }
            Some(("driver", driver)) => request.driver = driver.to_owned(),
            Some(("capabilities", names)) => names.split(',').try_for_each(check_capability).map_err(wrong)?,
            Some(("options", _)) => return Err(wrong("options are not supported".into())),
            Some((key, _)) => return Err(wrong(format!("unknown field \"{key}\""))),
        }
    }
    Ok(request)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_device_is_named_or_a_path() {
        let path = |source, target, access| Device::Path { source, target, access };
        for (text, device) in [
            ("nvidia.com/gpu=0", Device::Cdi { class: "nvidia.com/gpu", name: "0" }),
            ("nvidia.com/gpu=GPU-1f:0", Device::Cdi { class: "nvidia.com/gpu", name: "GPU-1f:0" }),
            ("/dev/fuse", path("/dev/fuse", "/dev/fuse", "rwm")),
            ("/dev/fuse:r", path("/dev/fuse", "/dev/fuse", "r")),
            ("/dev/sda:/dev/xvda:rw", path("/dev/sda", "/dev/xvda", "rw")),
        ] {
            assert_eq!(Device::read(text), Ok(device), "{text}");
        }
        for text in ["gpu", "gpu=0", "nvidia.com/gpu=", "nvidia.com/=0", "/srv/x", "/dev/a:/dev/b:x", "/dev/../etc"] {
            let error = Device::read(text).unwrap_err().to_string();
            assert!(error.contains("allowed: VENDOR/CLASS=NAME"), "{text}: {error}");
        }
    }

    #[test]
    fn gpus_are_counted_or_named() {
        let task = |text: &str| {
            let mut task = TaskSpec::default();
            parse_gpus(text).map_err(|e| e.to_string())?.add_to(&mut task)?;
            Ok::<_, String>((task.container.devices.join(" "), task.generic_resources.into_iter().next()))
        };
        let counted = |class: &str, count| Ok((String::new(), Some((class.to_owned(), count))));
        assert_eq!(task("all"), Ok(("nvidia.com/gpu=all".into(), None)));
        assert_eq!(task("2"), counted("nvidia.com/gpu", 2));
        assert_eq!(task("driver=amd,count=1,capabilities=compute"), counted("amd.com/gpu", 1));
        assert_eq!(task("driver=example.com,count=1"), counted("example.com/gpu", 1));
        assert_eq!(task(r#""device=0,1""#), Ok(("nvidia.com/gpu=0 nvidia.com/gpu=1".into(), None)));
        assert_eq!(task("driver=cdi,device=a.com/b=c"), Ok(("a.com/b=c".into(), None)));
        for wrong in [
            "0",
            "some",
            "colour=red",
            "driver=cdi",
            "driver=other,count=1",
            "device=",
            "capabilities=tpu",
            "options=a",
        ] {
            assert!(task(wrong).is_err(), "{wrong}");
        }
    }
}
