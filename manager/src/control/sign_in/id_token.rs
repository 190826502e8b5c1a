//! Verifies an ID token (OpenID Connect Core 1.0, section 3.1.3.7), and reads the user from its claims. Pure.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{self, RsaParameters, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm};
use rswarm_types::TimestampMs;
use serde_json::Value;

/// Allowed difference between the clocks of the provider and the manager, in seconds.
const CLOCK_SKEW_S: f64 = 60.0;

/// The claims that an ID token must have.
pub struct Expected<'a> {
    pub issuer: &'a str,
    pub client_id: &'a str,
    pub nonce: &'a str,
    pub now: TimestampMs,
}

/// Returns the claims of a valid token. `keys` is the provider's key set. An error continues "the ID token".
pub fn verify(token: &str, keys: &Value, expected: &Expected<'_>) -> Result<Value, String> {
    let json = |part: &str| serde_json::from_slice::<Value>(&decode(part)?).ok();
    let parts = token.rsplit_once('.').and_then(|(signed, signature)| {
        let (header, claims) = signed.split_once('.')?;
        Some((signed, json(header)?, json(claims)?, decode(signature)?))
    });
    let (signed, header, claims, signature) = parts.ok_or("is not a signed JWT")?;
    if !header["crit"].is_null() {
        return Err("needs an extension that rswarm does not support".into());
    }
    let algorithm = header["alg"].as_str().unwrap_or_default();
    let Some(family) = Family::of(algorithm) else {
        return Err(format!("is signed with {algorithm:?}; let the provider use RS256, PS256, ES256 or EdDSA"));
    };
    let fits = |key: &&Value| {
        let allows = |name: &str, value: &Value| key[name].is_null() || value.is_null() || key[name] == *value;
        allows("kid", &header["kid"]) && allows("use", &Value::from("sig"))
    };
    let mut keys = keys["keys"].as_array().into_iter().flatten().filter(fits);
    if !keys.any(|key| family.verify(key, signed.as_bytes(), &signature).is_some()) {
        return Err("has no valid signature of the provider".into());
    }
    check_claims(&claims, expected).map(|()| claims)
}

fn check_claims(claims: &Value, expected: &Expected<'_>) -> Result<(), String> {
    let Expected { issuer, client_id, nonce, now } = *expected;
    if claims["iss"] != issuer {
        return Err(format!("has the issuer {}, not {issuer:?}", claims["iss"]));
    }
    let audience = texts(&claims["aud"]);
    // With several audiences, another one of them may have asked for the token.
    let is_ours = claims["azp"] == client_id || claims["azp"].is_null() && audience.len() == 1;
    if !is_ours || !audience.contains(&client_id) {
        return Err(format!("is for another audience than {client_id:?}"));
    }
    if nonce.is_empty() || claims["nonce"] != nonce {
        return Err("has the nonce of another sign-in".into());
    }
    let now_s = now.0 as f64 / 1_000.0;
    let has_begun = claims["nbf"].as_f64().is_none_or(|start| start <= now_s + CLOCK_SKEW_S);
    if !has_begun || claims["exp"].as_f64().is_none_or(|end| end + CLOCK_SKEW_S <= now_s) {
        return Err("has expired or is not valid yet; compare the clocks of the provider and the managers".into());
    }
    claims["sub"].as_str().filter(|subject| !subject.is_empty()).map(drop).ok_or_else(|| "names no user".into())
}

/// The reason why claims give no groups. A later variant explains more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum NoGroups {
    Missing,
    /// The claim is only a link (OpenID Connect Core 1.0, section 5.6.2), as for Entra's users with many groups.
    Elsewhere,
    Unverified,
}

impl NoGroups {
    pub fn words(self, claim: &str) -> String {
        match self {
            Self::Missing => {
                format!("the provider sent no claim {claim:?}: check --oidc-scope and --oidc-groups-claim")
            }
            Self::Elsewhere => {
                format!("the provider left out the claim {claim:?}, probably because the user has too many groups")
            }
            Self::Unverified => format!("the provider has not verified the user's {claim}"),
        }
    }
}

/// Returns the groups in a claim. A name with dots may also be a path, as in Keycloak's `realm_access.roles`.
pub fn groups<'a>(claims: &'a Value, name: &str) -> Result<Vec<&'a str>, NoGroups> {
    let found = claims.get(name).or_else(|| name.split('.').try_fold(claims, |value, part| value.get(part)));
    let verified = &claims[format!("{name}_verified")];
    match found {
        None if claims["_claim_names"][name].is_null() && claims["hasgroups"].is_null() => Err(NoGroups::Missing),
        None => Err(NoGroups::Elsewhere),
        // Users can often enter any address.
        Some(_) if ["email", "phone_number"].contains(&name) && verified != true && verified != "true" => {
            Err(NoGroups::Unverified)
        }
        Some(value) => Ok(texts(value)),
    }
}

/// Returns the user's name for display.
pub fn name(claims: &Value) -> Option<&str> {
    ["preferred_username", "email", "name"].iter().filter_map(|claim| claims[*claim].as_str()).find(|n| !n.is_empty())
}

/// Reads a claim that is one text or a list of them.
fn texts(value: &Value) -> Vec<&str> {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice).iter().filter_map(Value::as_str).collect()
}

fn decode(text: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok()
}

/// A signature algorithm with public keys. `none` and those with shared secrets are missing on purpose.
#[derive(Clone, Copy)]
enum Family {
    Rsa(&'static RsaParameters),
    /// The name of the curve, and the algorithm.
    Curve(&'static str, &'static dyn VerificationAlgorithm),
}

impl Family {
    fn of(algorithm: &str) -> Option<Self> {
        Some(match algorithm {
            "RS256" => Self::Rsa(&signature::RSA_PKCS1_2048_8192_SHA256),
            "RS384" => Self::Rsa(&signature::RSA_PKCS1_2048_8192_SHA384),
            "RS512" => Self::Rsa(&signature::RSA_PKCS1_2048_8192_SHA512),
            "PS256" => Self::Rsa(&signature::RSA_PSS_2048_8192_SHA256),
            "PS384" => Self::Rsa(&signature::RSA_PSS_2048_8192_SHA384),
            "PS512" => Self::Rsa(&signature::RSA_PSS_2048_8192_SHA512),
            "ES256" => Self::Curve("P-256", &signature::ECDSA_P256_SHA256_FIXED),
            "ES384" => Self::Curve("P-384", &signature::ECDSA_P384_SHA384_FIXED),
            "EdDSA" | "Ed25519" => Self::Curve("Ed25519", &signature::ED25519),
            _ => return None,
        })
    }

    /// Returns `Some` if the key (RFC 7517) has made the signature.
    fn verify(self, key: &Value, message: &[u8], signature: &[u8]) -> Option<()> {
        let part = |name: &str| decode(key[name].as_str()?);
        match self {
            Self::Rsa(parameters) => {
                // Some providers write a zero before the number, which ring refuses.
                let number =
                    |name: &str| Some(part(name)?.into_iter().skip_while(|byte| *byte == 0).collect::<Vec<u8>>());
                RsaPublicKeyComponents { n: number("n")?, e: number("e")? }.verify(parameters, message, signature).ok()
            }
            Self::Curve(curve, _) if key["crv"] != curve => None,
            Self::Curve(curve, algorithm) => {
                let point = if curve == "Ed25519" { part("x")? } else { [vec![4], part("x")?, part("y")?].concat() };
                UnparsedPublicKey::new(algorithm, point).verify(message, signature).ok()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use ring::rand::SystemRandom;
    use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair as _};
    use serde_json::json;

    use super::*;

    const EXPECTED: Expected<'static> =
        Expected { issuer: "https://id.test", client_id: "rswarm", nonce: "n", now: TimestampMs(1_000_000) };

    fn encode(bytes: impl AsRef<[u8]>) -> String {
        URL_SAFE_NO_PAD.encode(bytes)
    }

    fn unsigned(header: &Value, changes: &Value) -> String {
        let mut claims = json!({"iss": "https://id.test", "aud": "rswarm", "nonce": "n", "exp": 1_100, "sub": "7"});
        changes.as_object().unwrap().iter().for_each(|(name, value)| claims[name] = value.clone());
        format!("{}.{}", encode(header.to_string()), encode(claims.to_string()))
    }

    /// Signs a token with the key `seed`. The provider has key 1.
    fn problem(seed: u8, header: &Value, changes: &Value) -> String {
        let key = |seed| Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap();
        let keys = json!({"keys": [{"kty": "OKP", "crv": "Ed25519", "kid": "a", "x": encode(key(1).public_key())}]});
        let text = unsigned(header, changes);
        let token = format!("{text}.{}", encode(key(seed).sign(text.as_bytes())));
        verify(&token, &keys, &EXPECTED).err().unwrap_or_default()
    }

    #[test]
    fn an_address_is_a_group_only_if_the_provider_has_verified_it() {
        for (verified, is_group) in
            [(json!(true), true), (json!("true"), true), (json!(false), false), (json!(null), false)]
        {
            let claims = json!({ "email": "ops@example.org", "email_verified": verified });
            assert_eq!(groups(&claims, "email").err(), (!is_group).then_some(NoGroups::Unverified), "{claims}");
        }
        assert_eq!(groups(&json!({ "_claim_names": { "groups": "src1" } }), "groups"), Err(NoGroups::Elsewhere));
    }

    #[test]
    fn each_claim_is_checked() {
        for (changes, expected) in [
            (json!({}), ""),
            (json!({"aud": ["other", "rswarm"], "azp": "rswarm", "exp": 950, "nbf": 1_050}), ""),
            (json!({"iss": "https://id.test/"}), "has the issuer"),
            (json!({"aud": "other"}), "is for another audience"),
            (json!({"aud": "other", "azp": "rswarm"}), "is for another audience"),
            (json!({"aud": ["other", "rswarm"]}), "is for another audience"),
            (json!({"azp": "other"}), "is for another audience"),
            (json!({"nonce": null}), "has the nonce"),
            (json!({"exp": 940}), "has expired"),
            (json!({"exp": null}), "has expired"),
            (json!({"nbf": 1_061}), "has expired or is not valid yet"),
            (json!({"sub": ""}), "names no user"),
        ] {
            let found = problem(1, &json!({"alg": "EdDSA", "kid": "a"}), &changes);
            assert!(found.starts_with(expected) && found.is_empty() == expected.is_empty(), "{changes}: {found}");
        }
    }

    #[test]
    fn only_a_signature_with_a_key_of_the_provider_counts() {
        for (seed, header, expected) in [
            (2, json!({"alg": "EdDSA"}), "has no valid signature"),
            (1, json!({"alg": "EdDSA", "kid": "b"}), "has no valid signature"),
            (1, json!({"alg": "RS256"}), "has no valid signature"),
            (1, json!({"alg": "none"}), "is signed with \"none\""),
            (1, json!({"alg": "HS256"}), "is signed with \"HS256\""),
            (1, json!({"alg": "EdDSA", "crit": ["b64"]}), "needs an extension"),
        ] {
            assert!(problem(seed, &header, &json!({})).starts_with(expected), "{header}");
        }
        for token in ["", "a.b", "e30.e30.e30.e30.e30"] {
            assert_eq!(verify(token, &Value::Null, &EXPECTED), Err("is not a signed JWT".into()));
        }
    }

    #[test]
    fn a_key_on_a_nist_curve_is_read_from_its_coordinates() {
        let (algorithm, random) = (&ECDSA_P256_SHA256_FIXED_SIGNING, SystemRandom::new());
        let der = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
        let key = EcdsaKeyPair::from_pkcs8(algorithm, der.as_ref(), &random).unwrap();
        let (x, y) = key.public_key().as_ref()[1..].split_at(32);
        let keys = json!({"keys": [{"kty": "EC", "crv": "P-256", "x": encode(x), "y": encode(y)}]});
        let text = unsigned(&json!({"alg": "ES256"}), &json!({}));
        let token = format!("{text}.{}", encode(key.sign(&random, text.as_bytes()).unwrap()));
        assert_eq!(verify(&token, &keys, &EXPECTED).unwrap()["sub"], "7");
    }

    #[test]
    fn groups_are_a_list_or_one_text_and_may_be_nested() {
        let claims = json!({"groups": ["a", 1, "b"], "https://id.test/team": "c", "realm_access": {"roles": ["d"]}});
        assert_eq!(groups(&claims, "groups"), Ok(vec!["a", "b"]));
        assert_eq!(groups(&claims, "https://id.test/team"), Ok(vec!["c"]));
        assert_eq!(groups(&claims, "realm_access.roles"), Ok(vec!["d"]));
        assert_eq!(groups(&claims, "roles"), Err(NoGroups::Missing));
    }
}
