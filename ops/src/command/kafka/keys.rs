//! Reads a provider's public keys (JWKS), in the encodings that providers use beside RFC 7518's.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use jsonwebtoken::{Algorithm, DecodingKey};
use serde_json::Value;

const RSA_SIZE_MIN: usize = 2048 / 8;

#[derive(Debug)]
pub(super) struct Key {
    pub(super) id: Option<String>,
    pub(super) algorithm: Option<Algorithm>,
    pub(super) key: DecodingKey,
}

/// Skips the keys that are for other purposes, secret, too short, or of unknown kinds. `None` unless it is a key set.
pub(super) fn parse(document: &Value) -> Option<Vec<Key>> {
    match document.get("keys")? {
        // Go writes an empty list that way.
        Value::Null => Some(Vec::new()),
        keys => Some(keys.as_array()?.iter().filter_map(key).collect()),
    }
}

/// Takes both alphabets of base64, with or without padding.
fn bytes(field: &Value) -> Option<Vec<u8>> {
    let text = field.as_str()?.replace('+', "-").replace('/', "_");
    BASE64.decode(text.replace(['=', '\r', '\n'], "")).ok()
}

/// Without leading zeros, such as a sign byte.
fn number(field: &Value) -> Option<Vec<u8>> {
    Some(bytes(field)?.into_iter().skip_while(|it| *it == 0).collect())
}

fn key(entry: &Value) -> Option<Key> {
    let text = |name: &str| entry[name].as_str().filter(|it| !it.is_empty());
    let encrypts = text("alg")
        .is_some_and(|it| ["RSA-OAEP", "RSA1_5", "ECDH"].iter().any(|start| it.starts_with(start)));
    let operations = entry["key_ops"].as_array().filter(|it| !it.is_empty());
    let verifies = operations.is_none_or(|it| it.iter().any(|it| it == "verify" || it == "sign"));
    (text("use").is_none_or(|it| it == "sig") && verifies && !encrypts).then_some(())?;
    let point = |size: usize| {
        let mut point = vec![4];
        for coordinate in [number(&entry["x"])?, number(&entry["y"])?] {
            point.resize(point.len() + size.checked_sub(coordinate.len())?, 0);
            point.extend(coordinate);
        }
        Some(DecodingKey::from_ec_der(&point))
    };
    let key = match (text("kty")?, text("crv")) {
        ("RSA", _) => {
            let modulus = number(&entry["n"]).filter(|it| it.len() >= RSA_SIZE_MIN)?;
            DecodingKey::from_rsa_raw_components(&modulus, &number(&entry["e"])?)
        }
        ("EC", Some("P-256")) => point(32)?,
        ("EC", Some("P-384")) => point(48)?,
        ("OKP", Some("Ed25519")) => DecodingKey::from_ed_der(&bytes(&entry["x"])?),
        _ => return None,
    };
    Some(Key {
        id: text("kid").map(Into::into),
        algorithm: text("alg").and_then(|it| it.parse().ok()),
        key,
    })
}
