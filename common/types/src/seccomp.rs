//! A user's own filter for system calls, in the JSON format of Docker's profiles.

use serde_json::Value;

use crate::limits::SECCOMP_BYTES_MAX;

/// Number of arguments of a system call.
const ARGUMENTS: usize = 6;

/// A profile. Its actions are the kernel's `SECCOMP_RET_…` values.
#[derive(Debug)]
pub struct Profile {
    pub default: u32,
    pub rules: Vec<Rule>,
}

/// The action for some calls, if all conditions hold.
#[derive(Debug)]
pub struct Rule {
    pub names: Vec<String>,
    pub action: u32,
    pub conditions: Vec<Condition>,
    /// The rule as it was written.
    pub source: Value,
}

/// A comparison of the masked argument at `index` with `value`.
#[derive(Clone, Copy, Debug)]
pub struct Condition {
    pub index: u32,
    pub mask: u64,
    pub value: u64,
    /// The result for an argument that is less, equal and greater.
    pub holds: [bool; 3],
}

/// Returns the value of a `--security-opt` for seccomp.
#[must_use]
pub fn value_of(option: &str) -> Option<&str> {
    option.strip_prefix("seccomp")?.strip_prefix(['=', ':'])
}

/// Replaces the file in a `--security-opt` with its profile. Returns other options as they are.
///
/// # Errors
/// Returns the problem if the file cannot be read or has no valid profile.
pub fn with_content(option: &str, read: impl FnOnce(&str) -> std::io::Result<String>) -> Result<String, String> {
    let Some(path) = value_of(option).filter(|value| !["unconfined", "builtin"].contains(value)) else {
        return Ok(option.to_owned());
    };
    let text = json(&read(path).map_err(|error| format!("cannot read {path}: {error}"))?)?.to_string();
    Profile::parse(&text).map(|_| format!("seccomp={text}"))
}

fn json(text: &str) -> Result<Value, String> {
    serde_json::from_str(text).map_err(|error| format!("the seccomp profile is not JSON: {error}"))
}

impl Profile {
    /// # Errors
    /// Returns the first problem.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.len() > SECCOMP_BYTES_MAX {
            return Err(format!("the seccomp profile has {} bytes; the limit is {SECCOMP_BYTES_MAX}", text.len()));
        }
        let whole = json(text)?;
        let rules = list(&whole, "syscalls")?.iter().map(Rule::read).collect::<Result<_, _>>()?;
        Ok(Self { default: action(&whole, "defaultAction", "defaultErrnoRet")?, rules })
    }
}

impl Rule {
    fn read(source: &Value) -> Result<Self, String> {
        let names =
            list(source, "names")?.iter().chain(source.get("name")).map(|name| name.as_str().map(str::to_owned));
        let names = names.collect::<Option<Vec<_>>>().filter(|names| !names.is_empty());
        let conditions: Vec<Condition> = list(source, "args")?.iter().map(condition).collect::<Result<_, _>>()?;
        if conditions.len() > ARGUMENTS {
            return Err(format!("a seccomp rule has more than {ARGUMENTS} args"));
        }
        let names = names.ok_or("a seccomp rule needs names, a list of system calls")?;
        Ok(Self { names, action: action(source, "action", "errnoRet")?, conditions, source: source.clone() })
    }

    /// Returns whether `includes` and `excludes` select the rule. `arch` is Go's name, and capabilities have no `CAP_`.
    #[must_use]
    pub fn applies(&self, arch: &str, kernel: &str, capabilities: &[String]) -> bool {
        let version =
            |text: &str| text.split(['.', '-']).take(2).map(|part| part.parse::<u32>().ok()).collect::<Vec<_>>();
        let tests = |filter: &Value| {
            let texts = |key| list(filter, key).unwrap_or_default().iter().filter_map(Value::as_str);
            let has = |name: &str| capabilities.iter().any(|own| own == name.trim_start_matches("CAP_"));
            let of_arch = texts("arches").next().map(|_| texts("arches").any(|name| name == arch));
            let of_kernel = filter["minKernel"].as_str().map(|least| version(kernel) >= version(least));
            texts("caps").map(has).chain(of_arch).chain(of_kernel).collect::<Vec<bool>>()
        };
        !tests(&self.source["includes"]).contains(&false) && !tests(&self.source["excludes"]).contains(&true)
    }
}

fn list<'a>(parent: &'a Value, key: &str) -> Result<&'a [Value], String> {
    match &parent[key] {
        Value::Null => Ok(&[]),
        Value::Array(items) => Ok(items),
        _ => Err(format!("{key} in the seccomp profile must be a list")),
    }
}

fn action(parent: &Value, key: &str, of_errno: &str) -> Result<u32, String> {
    let errno = parent[of_errno].as_u64().and_then(|errno| u16::try_from(errno).ok()).map_or(1, u32::from);
    match parent[key].as_str().and_then(|name| name.strip_prefix("SCMP_ACT_")) {
        Some("KILL" | "KILL_THREAD") => Ok(0),
        Some("KILL_PROCESS") => Ok(0x8000_0000),
        Some("TRAP") => Ok(0x3_0000),
        Some("ERRNO") => Ok(0x5_0000 | errno),
        Some("TRACE") => Ok(0x7ff0_0000 | errno),
        Some("LOG") => Ok(0x7ffc_0000),
        Some("ALLOW") => Ok(0x7fff_0000),
        _ => Err(format!(
            "{key} in the seccomp profile is {}; must be SCMP_ACT_ with ALLOW, ERRNO, KILL, KILL_PROCESS, LOG, TRACE or TRAP",
            parent[key]
        )),
    }
}

fn condition(given: &Value) -> Result<Condition, String> {
    let wrong = || format!("the seccomp profile has an invalid item in args: {given}");
    let number = |key| given.get(key).map_or(Some(0), Value::as_u64).ok_or_else(wrong);
    let index = u32::try_from(number("index")?).ok().filter(|index| (*index as usize) < ARGUMENTS).ok_or_else(wrong)?;
    let (mut mask, mut value) = (u64::MAX, number("value")?);
    let holds = match given["op"].as_str().and_then(|name| name.strip_prefix("SCMP_CMP_")) {
        Some("LT") => [true, false, false],
        Some("LE") => [true, true, false],
        Some("EQ") => [false, true, false],
        Some("NE") => [true, false, true],
        Some("GE") => [false, true, true],
        Some("GT") => [false, false, true],
        Some("MASKED_EQ") => {
            (mask, value) = (value, number("valueTwo")? & value);
            [false, true, false]
        }
        _ => return Err(wrong()),
    };
    Ok(Condition { index, mask, value, holds })
}
