//! Reads certificates and keys, in PEM or DER. Errors never quote their contents.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use rustls::pki_types::pem::{Error, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// Enough for a system's CA bundle. The path may name an endless device by mistake.
const READ_SIZE_MAX: u64 = 1 << 20;

/// Reads a file of certificates or keys.
pub fn read(path: &Path) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(READ_SIZE_MAX).read_to_end(&mut bytes))
        .map_err(|error| format!("{error}; check the path and its permissions"))?;
    // An archive has no key file beside it, whose absence would be reported first.
    container(&bytes).map_or(Ok(bytes), |cause| Err(cause.into()))
}

/// Whether a PEM file has a private key, usable or not. A pipe is left unread.
#[must_use]
pub fn has_private_key(path: &Path) -> bool {
    let has_key = |it| matches!(it, Contents::Pem(text) if text.contains("PRIVATE KEY-----"));
    path.is_file() && read(path).is_ok_and(|bytes| Contents::of(&bytes).is_ok_and(has_key))
}

/// Undoes what editors and pasting do: byte order marks, UTF-16, indentation, quotes, and line
/// endings that are of another kind, escaped or missing. A block in a comment stays unused.
fn normalise(bytes: &[u8]) -> String {
    let text: String = bytes
        .iter()
        .filter(|byte| (1..0x80).contains(*byte))
        .map(|byte| char::from(*byte))
        .collect();
    let lines = text.split(['\r', '\n']).map(str::trim);
    let lines = lines.filter(|line| !line.starts_with('#'));
    let text = lines.collect::<Vec<_>>().join("\n");
    let text = text.replace("\\r", "\n").replace("\\n", "\n");
    let mut normal = String::new();
    for line in text.lines() {
        let line = line.trim_matches([' ', '\t', '"', '\'']);
        // Only the end of a block may follow other text on its line.
        let first_marker = line.find("-----").map(|at| &line[at..]);
        let ends_block = first_marker.is_some_and(|it| it.starts_with("-----END "));
        if !line.starts_with("-----BEGIN ") && !ends_block {
            normal.extend([line, "\n"]);
            continue;
        }
        for part in line.split("-----").map(str::trim) {
            match part.starts_with("BEGIN ") || part.starts_with("END ") {
                true if line.contains(&format!("-----{part}-----")) => {
                    normal.extend(["-----", part, "-----\n"]);
                }
                _ => normal.extend([part, "\n"]),
            }
        }
    }
    normal
}

/// The contents of a file, without one layer of bare base64, as in a Kubernetes secret.
enum Contents {
    Pem(String),
    /// DER, or nothing that is known.
    Other(Vec<u8>),
}

impl Contents {
    fn of(bytes: &[u8]) -> Result<Self, &'static str> {
        let armoured =
            format!("-----BEGIN CERTIFICATE-----\n{}-----END CERTIFICATE-----\n", normalise(bytes));
        let is_base64 = armoured.matches("-----").count() == 4 && !is_der(bytes);
        let decoded = CertificateDer::from_pem_slice(armoured.as_bytes()).ok();
        let bytes = decoded.as_deref().filter(|_| is_base64).unwrap_or(bytes);
        let text = normalise(bytes);
        if text.contains("BEGIN ") && !is_der(bytes) {
            return Ok(Self::Pem(text));
        }
        match container(bytes) {
            Some(cause) => Err(cause),
            None => Ok(Self::Other(bytes.to_vec())),
        }
    }
}

/// Whether the bytes start like a DER sequence, and not like text with a leading `0`.
fn is_der(bytes: &[u8]) -> bool {
    matches!(bytes, [0x30, 0x80..=0xff, ..] | [0x30, _, 2, ..])
}

/// Names a binary format that must be converted first.
fn container(bytes: &[u8]) -> Option<&'static str> {
    /// 1.2.840.113549.1, the start of every PKCS object identifier.
    const PKCS: &[u8] = b"\x2a\x86\x48\x86\xf7\x0d\x01";
    /// The contents of the sequence at the start of `der`, and what follows it.
    fn enter(der: &[u8]) -> Option<&[u8]> {
        match der {
            [0x30, size @ 0x80..=0xff, rest @ ..] => rest.get(usize::from(size - 0x80)..),
            [0x30, _, rest @ ..] => Some(rest),
            _ => None,
        }
    }
    let is_pkcs = |der: &[u8]| matches!(der, [6, _, oid @ ..] if oid.starts_with(PKCS));
    if let [0xfe, 0xed, 0xfe, 0xed, ..] | [0xce, 0xce, 0xce, 0xce, ..] = bytes {
        return Some(
            "this is a Java keystore; convert it with 'keytool -importkeystore -deststoretype PKCS12', then 'openssl pkcs12 -nodes'",
        );
    }
    match enter(bytes)? {
        [2, 1, 3, 0x30, ..] => Some(
            "this is a PKCS #12 archive; convert it with 'openssl pkcs12 -in FILE -nodes -out FILE.pem'",
        ),
        fields if is_pkcs(fields) => Some(
            "this is a PKCS #7 bundle; convert it with 'openssl pkcs7 -inform DER -in FILE -print_certs'",
        ),
        // PKCS #5 and #12 define the encryption schemes.
        fields
            if enter(fields).is_some_and(|it| is_pkcs(it) && matches!(it.get(9), Some(5 | 12))) =>
        {
            Some(ENCRYPTED)
        }
        _ => None,
    }
}

const DAMAGED: &str = "the PEM data is damaged or incomplete; copy the file again";
const ENCRYPTED: &str = "the private key has a passphrase; remove it with 'openssl pkey'";
const IS_KEY: &str = "this is a private key; give a certificate";
const IS_CERTIFICATE: &str = "this is a certificate; give its private key";
const NO_CERTIFICATE: &str =
    "the file holds no PEM certificate; give a file with 'BEGIN CERTIFICATE'";
const NO_KEY: &str = "the file holds no PEM private key; give a file with 'BEGIN PRIVATE KEY'";

/// The labels of PEM blocks that are mistaken for a certificate or a key.
const OTHER_LABELS: [(&str, &str); 5] = [
    ("REQUEST-----", "this is a certificate request; give the signed certificate"),
    (
        "PKCS7-----",
        "this is a PKCS #7 bundle; convert it with 'openssl pkcs7 -in FILE -print_certs'",
    ),
    (
        "TRUSTED CERTIFICATE-----",
        "the certificate has OpenSSL trust settings; remove them with 'openssl x509 -in FILE'",
    ),
    ("OPENSSH PRIVATE KEY-----", "this is an OpenSSH key; give the TLS key or certificate"),
    ("PUBLIC KEY-----", "this is a public key; give the private key or the certificate"),
];

fn other_label(text: &str) -> Option<&'static str> {
    let found = OTHER_LABELS.iter().find(|(label, _)| text.contains(label));
    let is_altered = !text.lines().any(|it| it.starts_with("-----BEGIN "));
    let altered =
        "the BEGIN line has text before it, or lacks its five hyphens; copy the file again";
    found.map(|(_, cause)| *cause).or(is_altered.then_some(altered))
}

/// One or more certificates, back to back.
fn der_certificates(mut der: &[u8]) -> Option<Vec<CertificateDer<'static>>> {
    let mut all = Vec::new();
    while all.is_empty() || !der.trim_ascii().is_empty() {
        let (rest, _) = x509_parser::parse_x509_certificate(der).ok()?;
        all.push(der[..der.len() - rest.len()].to_vec().into());
        der = rest;
    }
    Some(all)
}

/// The certificates in a PEM or DER file; at least one.
///
/// # Errors
/// What the file holds instead, and the fix.
pub fn certificates(bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, &'static str> {
    let text = match Contents::of(bytes)? {
        Contents::Pem(text) => text,
        Contents::Other(der) if PrivateKeyDer::try_from(&der[..]).is_ok() => return Err(IS_KEY),
        Contents::Other(der) => return der_certificates(&der).ok_or(NO_CERTIFICATE),
    };
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    match all {
        Ok(all) if !all.is_empty() => Ok(all),
        _ if text.contains("PRIVATE KEY-----") && !text.contains("CERTIFICATE-----") => {
            Err(other_label(&text).unwrap_or(IS_KEY))
        }
        Ok(_) => Err(other_label(&text).unwrap_or(NO_CERTIFICATE)),
        Err(_) => Err(DAMAGED),
    }
}

/// The first private key in a PEM or DER file.
///
/// # Errors
/// What the file holds instead, and the fix.
pub fn private_key(bytes: &[u8]) -> Result<PrivateKeyDer<'static>, &'static str> {
    let text = match Contents::of(bytes)? {
        Contents::Pem(text) => text,
        Contents::Other(der) if der_certificates(&der).is_some() => return Err(IS_CERTIFICATE),
        Contents::Other(der) => return PrivateKeyDer::try_from(der).map_err(|_| NO_KEY),
    };
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| match error {
        _ if text.contains("ENCRYPTED") => ENCRYPTED,
        Error::NoItemsFound if text.contains("CERTIFICATE-----") => IS_CERTIFICATE,
        Error::NoItemsFound => other_label(&text).unwrap_or(NO_KEY),
        _ => DAMAGED,
    })
}

#[cfg(test)]
mod tests {
    use rand_xoshiro::SplitMix64;
    use rand_xoshiro::rand_core::{Rng, SeedableRng};

    use super::*;

    #[test]
    fn layout_does_not_matter_and_a_cut_file_is_refused() {
        let mut random = SplitMix64::seed_from_u64(1);
        for _ in 0..500 {
            let mut pick =
                |options: &[&'static str]| options[random.next_u32() as usize % options.len()];
            let (indent, end) =
                (pick(&["", "  ", "\t"]), pick(&["\n", "\r\n", "\r", " \n", "\n\n", "\\n"]));
            let lines = [
                "subject=é",
                "-----BEGIN CERTIFICATE-----",
                "AQID",
                "BAUG",
                "-----END CERTIFICATE-----",
            ];
            let text = pick(&["", "\u{feff}"]).to_owned()
                + &lines.map(|it| format!("{indent}{it}")).join(end);
            let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
            for bytes in [text.as_bytes(), &utf16] {
                assert_eq!(*certificates(bytes).unwrap()[0], [1, 2, 3, 4, 5, 6]);
                assert!(private_key(bytes).unwrap_err().contains("is a certificate"));
            }
            assert!(
                certificates(&text.as_bytes()[..random.next_u32() as usize % text.len()]).is_err()
            );
        }
    }

    #[test]
    fn joined_lines_are_split_and_comments_stay_comments() {
        let block =
            |end| ["-----BEGIN CERTIFICATE-----", "AQID", "-----END CERTIFICATE-----"].join(end);
        for end in ["\n", " ", "", "\\r\\n"] {
            let block = block(end);
            for (text, count) in [
                (format!("\"{block}\""), 1),
                (format!("{block}{block}"), 2),
                (format!("# {block}\n{block}"), 1),
                (format!("old: {block}\n{block}"), 1),
            ] {
                let found = certificates(text.as_bytes()).expect(&text);
                assert_eq!(found, vec![CertificateDer::from(vec![1, 2, 3]); count], "{text}");
            }
        }
    }

    #[test]
    fn other_formats_are_named() {
        for (bytes, cause) in [
            (&b"\x30\x82\x04\x10\x02\x01\x03\x30\x82"[..], "PKCS #12"),
            (b"MIIEEAIBAzCC", "PKCS #12"),
            (b"\x30\x80\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x07\x02", "PKCS #7"),
            (b"\x30\x81\xec\x30\x57\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x05\x0d", "passphrase"),
            (b"\xfe\xed\xfe\xed\0\0\0\x02", "Java keystore"),
            (b"-----BEGIN PUBLIC KEY-----\nAQID\n-----END PUBLIC KEY-----", "public key"),
            (b"> -----BEGIN X-----", "text before it"),
            (b"", "holds no"),
        ] {
            assert!(certificates(bytes).unwrap_err().contains(cause), "{cause}");
            assert!(private_key(bytes).unwrap_err().contains(cause), "{cause}");
            assert!((0..bytes.len()).all(|size| certificates(&bytes[..size]).is_err()));
        }
    }
}
