//! Checks passwords against hashes in the formats of Apache's htpasswd.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use rswarm_types::edge::htpasswd::Hash;
use subtle::ConstantTimeEq as _;

/// Maximum length of a password, as in htpasswd.
const PASSWORD_BYTES_MAX: usize = 255;

/// Returns whether a password has this hash. Blocks the thread.
pub fn verify(hash: &Hash, password: &[u8]) -> bool {
    let same = |a: String, b: &str| a.as_bytes().ct_eq(b.as_bytes()).into();
    match hash {
        _ if password.len() > PASSWORD_BYTES_MAX => false,
        Hash::Bcrypt(hash) => bcrypt::verify(password, hash).unwrap_or(false),
        Hash::Apr1 { salt, hash } => same(apr1(password, salt.as_bytes()), hash),
        Hash::Sha1(hash) => same(STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, password)), hash),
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
    use rswarm_types::edge::htpasswd::parse;

    use super::*;

    #[test]
    fn the_examples_of_apaches_manual_are_accepted() {
        let file = "# users\n\
            a:$2y$05$c4WoMPo3SXsafkva.HHa6uXQZWr7oboPiC2bT/r7q1BB8I2s0BRqC\r\n\n\
            b:$apr1$r31.....$HqJZimcKQFAMYayBlzkrA/\n\
            c:{SHA}VBPuJHI7uixaa6LQGWx4s+5GKNE=:comment";
        let users = parse(file.as_bytes()).unwrap();
        assert_eq!(users.len(), 3);
        for (name, hash) in users {
            assert!(verify(&hash, b"myPassword") && !verify(&hash, b"mypassword") && !verify(&hash, b""), "{name}");
            assert!(!hash.is_damaged(), "{name}");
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
            assert!(parse(file.as_bytes()).iter().flatten().all(|(_, hash)| !verify(hash, b"x")));
        }
    }
}
