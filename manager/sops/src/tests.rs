//! `manager/sops/examples/record` has made the files with the real `sops`.

use super::*;

macro_rules! recorded {
    ($name:literal) => {
        include_str!(concat!("../examples/", $name))
    };
}

fn key() -> StackKey {
    let identity = recorded!("key.txt").trim().to_owned();
    let recipient = identity.parse::<Identity>().unwrap().to_public().to_string();
    StackKey { recipient, identity, ..StackKey::default() }
}

fn decrypted(text: &str) -> Result<Vec<u8>, Error> {
    decrypt(text, &[&new_key(TimestampMs(0)), &key()])
}

#[test]
fn the_result_is_what_sops_prints() {
    for encrypted in [recorded!("dotenv.sops.env"), recorded!("partly.sops.env")] {
        assert_eq!(decrypted(encrypted).unwrap(), recorded!("plain.env").as_bytes());
    }
    assert_eq!(decrypted(recorded!("binary.sops")).unwrap(), b"pass\xffword\n");
}

#[test]
fn line_endings_and_a_byte_order_mark_change_nothing() {
    for clean in [recorded!("dotenv.sops.env"), recorded!("binary.sops")] {
        let saved = format!("\u{feff}{}", clean.replace('\n', "\r\n"));
        assert_eq!(decrypted(&saved).unwrap(), decrypted(clean).unwrap());
    }
}

#[test]
fn a_file_that_was_edited_without_sops_is_refused() {
    let whole = recorded!("dotenv.sops.env");
    let without_one = String::from_iter(whole.split_inclusive('\n').filter(|line| !line.starts_with("PLAIN=")));
    for edited in [
        without_one,
        format!("ADDED=1\n{whole}"),
        whole.replace("PLAIN=", "RENAMED="),
        whole.replace("=visible", "=other"),
        whole.replace("sops_lastmodified=2", "sops_lastmodified=3"),
        whole.replace("sops_version", "sops_mac_only_encrypted=true\nsops_version"),
        format!("<<<<<<< HEAD\n{whole}"),
    ] {
        assert!(matches!(decrypted(&edited), Err(Error::Damaged(_))), "{edited}");
    }
}

#[test]
fn other_keys_and_formats_are_refused_by_name() {
    assert_eq!(decrypt(recorded!("binary.sops"), &[&new_key(TimestampMs(0))]), Err(Error::OtherRecipients));
    let pgp = recorded!("dotenv.sops.env").replace("sops_age__", "sops_pgp__");
    assert_eq!(decrypted(&pgp), Err(Error::OtherKeys("PGP".into())));
    let kms = recorded!("binary.sops").replace("\"age\"", "\"kms\"");
    assert_eq!(decrypted(&kms), Err(Error::OtherKeys("AWS KMS".into())));
    assert_eq!(decrypted(recorded!("structured.sops.yaml")), Err(Error::Structured));
}
