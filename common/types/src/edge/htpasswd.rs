//! Users and password hashes in the format of Apache's htpasswd. Managers and edges read them with this one parser.

/// Highest accepted cost of bcrypt, as in htpasswd. Each step doubles the time of a check.
const BCRYPT_COST_MAX: u32 = 17;

/// Hash of a password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hash {
    Bcrypt(String),
    Apr1 { salt: String, hash: String },
    Sha1(String),
}

/// Returns the users in a file.
///
/// # Errors
/// Names the first invalid line. The message never contains text of the file.
pub fn parse(file: &[u8]) -> Result<Vec<(String, Hash)>, String> {
    let file = String::from_utf8_lossy(file);
    let lines = file.lines().map(str::trim).zip(1..).filter(|(line, _)| !line.is_empty() && !line.starts_with('#'));
    let user = |(line, number): (&str, u32)| {
        let mut fields = line.split(':');
        let name = fields.next().filter(|name| !name.is_empty());
        name.map(str::to_owned).zip(fields.next().and_then(Hash::parse)).ok_or_else(|| {
            format!(
                "line {number} of the users is not NAME:HASH with bcrypt, apr1 or SHA-1; create it: htpasswd -nB NAME"
            )
        })
    };
    lines.map(user).collect()
}

impl Hash {
    fn parse(text: &str) -> Option<Self> {
        if let Some((salt, hash)) = text.strip_prefix("$apr1$").and_then(|rest| rest.split_once('$')) {
            return Some(Self::Apr1 { salt: salt.into(), hash: hash.into() });
        }
        if let Some(hash) = text.strip_prefix("{SHA}") {
            return Some(Self::Sha1(hash.into()));
        }
        let ["", "2a" | "2b" | "2y", cost, hash] = text.split('$').collect::<Vec<_>>()[..] else { return None };
        let has_cost = cost.len() == 2 && cost.parse().is_ok_and(|cost: u32| (4..=BCRYPT_COST_MAX).contains(&cost));
        (has_cost && has_digits(hash, 53, b"./")).then(|| Self::Bcrypt(text.into()))
    }

    /// Returns whether no password can have this hash, for example because it was cut off.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        match self {
            Self::Bcrypt(_) => false,
            Self::Apr1 { hash, .. } => !has_digits(hash, 22, b"./"),
            Self::Sha1(hash) => !hash.strip_suffix('=').is_some_and(|hash| has_digits(hash, 27, b"+/")),
        }
    }
}

fn has_digits(text: &str, count: usize, signs: &[u8]) -> bool {
    text.len() == count && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || signs.contains(&byte))
}
