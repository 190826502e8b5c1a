//! Password hashes in the formats of Apache's htpasswd.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use subtle::ConstantTimeEq as _;

/// Highest accepted cost of bcrypt, as in htpasswd. Each step doubles the time of a check.
const BCRYPT_COST_MAX: u32 = 17;
/// Maximum length of a password, as in htpasswd.
const PASSWORD_BYTES_MAX: usize = 255;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hash {
    Bcrypt(String),
    Apr1 { salt: String, hash: String },
    Sha1(String),
}

/// Returns the users in a file. An error never contains text of the file.
pub fn parse(file: &[u8]) -> Result<Vec<(String, Hash)>, String> {
    let file = String::from_utf8_lossy(file);
    let lines = file.lines().map(str::trim).zip(1..).filter(|(line, _)| !line.is_empty() && !line.starts_with('#'));
    let user = |(line, number): (&str, u32)| {
        let mut fields = line.split(':');
        let user = fields.next().map(str::to_owned).zip(fields.next().and_then(Hash::parse));
        user.ok_or_else(|| {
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
        let parts: bcrypt::HashParts = text.parse().ok()?;
        (parts.get_cost() <= BCRYPT_COST_MAX).then(|| Self::Bcrypt(text.into()))
    }

    /// Returns whether this is the hash of the password. Blocks the thread.
    pub fn is_of(&self, password: &[u8]) -> bool {
        let same = |a: String, b: &str| a.as_bytes().ct_eq(b.as_bytes()).into();
        match self {
            _ if password.len() > PASSWORD_BYTES_MAX => false,
            Self::Bcrypt(hash) => bcrypt::verify(password, hash).unwrap_or(false),
            Self::Apr1 { salt, hash } => same(apr1(password, salt.as_bytes()), hash),
            Self::Sha1(hash) => same(STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, password)), hash),
        }
    }
}

/// Computes Apache's variant of md5crypt.
fn apr1(password: &[u8], salt: &[u8]) -> String {
    const DIGITS: &[u8; 64] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    let md5 = |parts: &[&[u8]]| md5::compute(parts.concat()).0;
    let repeated: Vec<u8> = md5(&[password, salt, password]).into_iter().cycle().take(password.len()).collect();
    let bits = (0..usize::BITS).map(|shift| password.len() >> shift).take_while(|rest| *rest > 0);
    let of_bits: Vec<u8> = bits.map(|rest| if rest % 2 == 1 { 0 } else { password[0] }).collect();
    let mut hash = md5(&[password, b"$apr1$", salt, &repeated, &of_bits]);
    for round in 0..1_000 {
        let (first, last) = if round % 2 == 1 { (password, &hash[..]) } else { (&hash[..], password) };
        let unless = |divisor, part| if round % divisor == 0 { &[][..] } else { part };
        hash = md5(&[first, unless(3, salt), unless(7, password), last]);
    }
    let mut text = String::new();
    for group in [&[0, 6, 12][..], &[1, 7, 13], &[2, 8, 14], &[3, 9, 15], &[4, 10, 5], &[11]] {
        let value = group.iter().fold(0, |value, position| value << 8 | usize::from(hash[*position]));
        text.extend((0..=group.len()).map(|digit| char::from(DIGITS[value >> (6 * digit) & 63])));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_examples_of_apaches_manual_are_understood() {
        let file = "# users\n\
            a:$2y$05$c4WoMPo3SXsafkva.HHa6uXQZWr7oboPiC2bT/r7q1BB8I2s0BRqC\r\n\n\
            b:$apr1$r31.....$HqJZimcKQFAMYayBlzkrA/\n\
            c:{SHA}VBPuJHI7uixaa6LQGWx4s+5GKNE=:comment";
        let users = parse(file.as_bytes()).unwrap();
        assert_eq!(users.len(), 3);
        for (name, hash) in users {
            assert!(hash.is_of(b"myPassword") && !hash.is_of(b"mypassword") && !hash.is_of(b""), "{name}");
        }
    }

    #[test]
    fn a_plain_password_is_refused_and_not_shown() {
        let error = parse(b"\nadmin:hunter2").unwrap_err();
        assert!(error.starts_with("line 2 of the users") && !error.contains("hunter2"), "{error}");
    }

    proptest::proptest! {
        #[test]
        fn no_file_causes_a_panic(file in "a:(\\$2y\\$04\\$|\\$apr1\\$|\\{SHA\\})?[a-z.$é]{0,54}") {
            assert!(parse(file.as_bytes()).iter().flatten().all(|(_, hash)| !hash.is_of(b"x")));
        }
    }
}
