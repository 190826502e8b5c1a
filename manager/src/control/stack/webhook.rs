//! Checks that a Git server's webhook knows the stack's secret.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::hmac;
use rswarm_api::pb;
use rswarm_types::TimestampMs;
use subtle::ConstantTimeEq as _;

/// Maximum age in seconds of a message with a signed time, so that nobody can replay it later.
const AGE_MAX_S: u64 = 300;

pub(in crate::control) fn is_signed(hook: &pb::Webhook, secret: &[u8], wall: TimestampMs) -> bool {
    let signs = |content: &[u8]| {
        let expected = hex::encode(sign(secret, content));
        is_equal(expected.as_bytes(), hook.signature.trim_start_matches("sha256="))
    };
    // Gitea signs only this field of a form.
    let mut fields = form_urlencoded::parse(&hook.body).filter(|(name, _)| name == "payload");
    !secret.is_empty()
        && (is_equal(secret, &hook.token)
            || signs(&hook.body)
            || fields.next().is_some_and(|(_, payload)| signs(payload.as_bytes()))
            || has_standard_signature(hook, secret, wall))
}

/// Checks the headers of the Standard Webhooks specification, which GitLab sends with a signing token.
fn has_standard_signature(hook: &pb::Webhook, secret: &[u8], wall: TimestampMs) -> bool {
    let decoded = secret.strip_prefix(b"whsec_").and_then(|key| STANDARD.decode(key).ok());
    let key = decoded.as_deref().unwrap_or(secret);
    let content = [hook.id.as_bytes(), b".", hook.timestamp.as_bytes(), b".", &hook.body].concat();
    let expected = format!("v1,{}", STANDARD.encode(sign(key, &content)));
    !key.is_empty()
        && hook.timestamp.parse().is_ok_and(|sent: u64| sent.abs_diff(wall.0 / 1_000) <= AGE_MAX_S)
        && hook.signatures.split(' ').any(|given| is_equal(expected.as_bytes(), given))
}

fn sign(key: &[u8], content: &[u8]) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), content)
}

fn is_equal(expected: &[u8], given: &str) -> bool {
    expected.ct_eq(given.as_bytes()).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: TimestampMs = TimestampMs(1_000_000);

    #[test]
    fn a_webhook_needs_the_signature_or_the_token() {
        // Test case 2 of RFC 4231.
        let signature = "sha256=5bdcc146bf60754e6a042426089575c75a003f089d2739839dec58b964ec3843".to_owned();
        let hook = pb::Webhook { body: "what do ya want for nothing?".into(), signature, ..Default::default() };
        assert_eq!([&b"Jefe"[..], b"other", b""].map(|secret| is_signed(&hook, secret, NOW)), [true, false, false]);
        let form = pb::Webhook { body: "payload=what+do+ya+want+for+nothing%3F".into(), ..hook.clone() };
        assert_eq!([&b"Jefe"[..], b"other"].map(|secret| is_signed(&form, secret, NOW)), [true, false]);
        assert!(is_signed(&pb::Webhook { token: "other".into(), ..hook }, b"other", NOW));
    }

    #[test]
    fn a_standard_signature_covers_the_time_and_expires() {
        let signatures = format!("v1,old v1,{}", STANDARD.encode(sign(b"key", b"a.1000.{}")));
        let (id, timestamp) = ("a".into(), "1000".into());
        let hook = pb::Webhook { body: "{}".into(), id, timestamp, signatures, ..Default::default() };
        assert!(is_signed(&hook, b"whsec_a2V5", NOW));
        assert!(!is_signed(&hook, b"whsec_a2V5", TimestampMs(1_301_000)));
        assert!(!is_signed(&pb::Webhook { timestamp: "1001".into(), ..hook }, b"whsec_a2V5", NOW));
    }
}
