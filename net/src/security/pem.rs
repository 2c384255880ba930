//! Reads PEM files. Errors never quote their contents.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use rustls::pki_types::pem::{Error, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// Enough for a system's CA bundle. The path may name an endless device by mistake.
const READ_SIZE_MAX: u64 = 1 << 20;

pub(super) fn read(path: &Path) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(READ_SIZE_MAX).read_to_end(&mut bytes))
        .map_err(|error| format!("{error}; check the path and its permissions"))?;
    Ok(bytes)
}

/// Undoes what editors add: byte order marks, UTF-16, indentation and other line endings.
fn normalise(bytes: &[u8]) -> String {
    let text: String = bytes
        .iter()
        .filter(|byte| (1..0x80).contains(*byte))
        .map(|byte| char::from(*byte))
        .collect();
    let lines = text
        .split(['\r', '\n'])
        .map(str::trim)
        .filter(|line| !line.is_empty());
    lines.flat_map(|line| [line, "\n"]).collect()
}

const DAMAGED: &str = "the PEM data is damaged or incomplete; copy the file again";

pub(super) fn certificates(bytes: &[u8]) -> Result<Vec<CertificateDer<'static>>, &'static str> {
    let text = normalise(bytes);
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    match all {
        Ok(all) if !all.is_empty() => Ok(all),
        Ok(_) if text.contains("PRIVATE KEY-----") => {
            Err("this is a private key; give a certificate")
        }
        Ok(_) if text.contains("REQUEST-----") => {
            Err("this is a certificate request; give the signed certificate")
        }
        Ok(_) => Err("the file holds no PEM certificate; give a file with 'BEGIN CERTIFICATE'"),
        Err(_) => Err(DAMAGED),
    }
}

pub(super) fn private_key(bytes: &[u8]) -> Result<PrivateKeyDer<'static>, &'static str> {
    let text = normalise(bytes);
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| match error {
        _ if text.contains("ENCRYPTED") => {
            "the private key has a passphrase; remove it with 'openssl pkey'"
        }
        Error::NoItemsFound if text.contains("CERTIFICATE-----") => {
            "this is a certificate; give its private key"
        }
        Error::NoItemsFound => {
            "the file holds no PEM private key; give a file with 'BEGIN PRIVATE KEY'"
        }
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
            let (indent, end) = (
                pick(&["", "  ", "\t"]),
                pick(&["\n", "\r\n", "\r", " \n", "\n\n"]),
            );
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
}
