//! What a certificate says about its holder.

use ringwood_core::catalog::access::{
    Certificate, CertificateId, Principal, TOKEN_USER_PREFIX, is_valid_user_name,
};
use rustls::crypto::ring::cipher_suite::TLS13_AES_128_GCM_SHA256;
use x509_parser::asn1_rs::{Tag, ToDer};
use x509_parser::prelude::{
    AttributeTypeAndValue, X509Certificate, X509Version, parse_x509_certificate,
};

use crate::text::Wide;

/// The organisational unit (OU) that marks a node's certificate.
pub const NODE_UNIT: &str = "ringwood-node";

fn parse(der: &[u8]) -> Result<X509Certificate<'_>, String> {
    let parsed =
        parse_x509_certificate(der).map_err(|_| "the certificate is damaged; copy the file again");
    Ok(parsed?.1)
}

/// The node or user in the subject's common name (CN). A user without a usable CN is named by the whole subject.
pub(super) fn principal(der: &[u8]) -> Result<Principal, String> {
    let certificate = parse(der)?;
    let subject = certificate.subject();
    let names: Vec<_> = subject.iter_common_name().map(text).collect();
    let is_node =
        subject.iter_organizational_unit().any(|it| text(it).as_deref() == Some(NODE_UNIT));
    // A CA that fixes the other attributes must not vouch for another subject, or for a token's user.
    let poses = |name: &str| subject.iter_attributes().count() > 1 && is_derived(name);
    let principal = match &names[..] {
        [Some(name)] if is_node => is_valid_user_name(name).then(|| Principal::Node(name.into())),
        [Some(name)] if is_valid_user_name(name) && !poses(name) => {
            Some(Principal::User(name.into()))
        }
        _ => distinguished_name(der)
            .filter(|it| !is_node && is_valid_user_name(it))
            .map(Principal::User),
    };
    principal.ok_or_else(|| {
        "the certificate has no usable common name; its subject needs exactly one CN".into()
    })
}

/// Decodes the string types that Java reads. Like Java, it takes the 8-bit ones for Latin-1.
fn text(it: &AttributeTypeAndValue<'_>) -> Option<String> {
    let bytes = it.as_slice();
    let latin_1 = || bytes.iter().copied().map(char::from).collect();
    let (text, size) = match it.attr_value().tag() {
        Tag::BmpString => Wide::big_endian(2).decode(bytes),
        Tag::UniversalString => Wide::big_endian(4).decode(bytes),
        Tag::T61String | Tag::GeneralString | Tag::PrintableString | Tag::Ia5String => {
            return Some(it.as_str().map_or_else(|_| latin_1(), String::from));
        }
        _ => return it.as_str().ok().map(String::from),
    };
    (size == bytes.len()).then_some(text)
}

/// Whether a user's name has the form of a whole subject, or of a token's user.
fn is_derived(name: &str) -> bool {
    let is_keyword = |it: &str| {
        it.bytes().all(|it| it.is_ascii_uppercase() || it.is_ascii_digit() || it == b'.')
    };
    name.starts_with(TOKEN_USER_PREFIX) || name.split_once('=').is_some_and(|it| is_keyword(it.0))
}

/// Whom a certificate names, and how it is identified. It is not verified.
pub fn holder(der: &[u8]) -> Result<(Principal, Certificate), String> {
    let (principal, parsed) = (principal(der)?, parse(der)?);
    let certificate = Certificate {
        id: CertificateId(key_hash(&parsed)),
        expires_at: parsed.validity().not_after.timestamp(),
        is_node: matches!(principal, Principal::Node(_)),
        authority: 0,
    };
    Ok((principal, certificate))
}

/// Identifies a CA by its key, which a renewal keeps.
pub(super) fn authority(der: &[u8]) -> Result<u128, String> {
    Ok(key_hash(&parse(der)?))
}

fn key_hash(certificate: &X509Certificate<'_>) -> u128 {
    let suite = TLS13_AES_128_GCM_SHA256.tls13().expect("a TLS 1.3 suite");
    let hash = suite.common.hash_provider.hash(certificate.public_key().raw);
    u128::from_be_bytes(*hash.as_ref().first_chunk().expect("it has 32 bytes"))
}

/// The subject as Java writes it (RFC 2253), which is the name of a certificate's user in Kafka.
#[must_use]
pub fn distinguished_name(der: &[u8]) -> Option<String> {
    let mut parts = Vec::new();
    for part in parse(der).ok()?.subject().iter() {
        let attributes: Option<Vec<_>> = part.iter().map(attribute).collect();
        parts.insert(0, attributes?.join("+"));
    }
    Some(parts.join(","))
}

fn attribute(it: &AttributeTypeAndValue<'_>) -> Option<String> {
    let id = it.attr_type().to_id_string();
    let keyword = match &*id {
        "2.5.4.3" => "CN",
        "2.5.4.6" => "C",
        "2.5.4.7" => "L",
        "2.5.4.8" => "ST",
        "2.5.4.9" => "STREET",
        "2.5.4.10" => "O",
        "2.5.4.11" => "OU",
        "0.9.2342.19200300.100.1.1" => "UID",
        "0.9.2342.19200300.100.1.25" => "DC",
        _ => &id,
    };
    let is_text = keyword != id && it.attr_value().tag() != Tag::UniversalString;
    let Some(value) = text(it).filter(|_| is_text) else {
        let bytes = it.attr_value().to_der_vec().ok()?;
        let digits = bytes.iter().map(|it| format!("{it:02x}"));
        return Some(format!("{keyword}=#{}", String::from_iter(digits)));
    };
    let mut text = format!("{keyword}=");
    let inner =
        value.len() - value.trim_start_matches(' ').len()..value.trim_end_matches(' ').len();
    for (at, letter) in value.char_indices() {
        if ",=+<>#;\"\\".contains(letter) || !inner.contains(&at) {
            text.push('\\');
        }
        text.push(letter);
    }
    Some(text)
}

/// Catches the mistakes that a handshake would report only as a bad certificate.
pub fn check_leaf(der: &[u8]) -> Result<(), String> {
    let certificate = parse(der)?;
    if certificate.version() != X509Version::V3 {
        return Err("the certificate is not X.509 version 3; sign it with an extension, such as extendedKeyUsage in 'openssl x509 -extfile'".into());
    }
    if certificate.is_ca() {
        return Err("this is a CA's certificate; give one that the CA has issued to a node or user, with CA:FALSE".into());
    }
    Ok(())
}

pub(super) fn check_authority(der: &[u8]) -> Result<(), String> {
    let certificate = parse(der)?;
    // A version 1 root has no extensions.
    if certificate.is_ca() || certificate.subject() == certificate.issuer() {
        return Ok(());
    }
    Err("this is not a CA's certificate; give the one that signed the nodes' certificates".into())
}

/// The start and end of its validity, in seconds since 1970.
pub(super) fn validity(der: &[u8]) -> Result<(i64, i64), String> {
    let certificate = parse(der)?;
    let validity = certificate.validity();
    Ok((validity.not_before.timestamp(), validity.not_after.timestamp()))
}
