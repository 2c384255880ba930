//! Reads the gossip key from a file.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use ringwood_core::gossip::Key;

use crate::text;

/// Enough for a key and white space. The path may name an endless device by mistake.
const READ_SIZE_MAX: u64 = 4_096;

/// Errors never quote the file's contents.
pub(crate) fn read(path: &Path) -> Result<Key, String> {
    let mut text = Vec::new();
    File::open(path).and_then(|file| file.take(READ_SIZE_MAX).read_to_end(&mut text)).map_err(
        |error| format!("cannot read the gossip key: {error}; check the path and its permissions"),
    )?;
    parse(&text).map_err(|cause| {
        format!(
            "a gossip key must be 64 hexadecimal digits, but {cause}; create one with 'openssl rand -hex 32'"
        )
    })
}

/// Ignores white space, comment lines, quotes and `0x`.
fn parse(bytes: &[u8]) -> Result<Key, String> {
    let text = text::decode(bytes).map_err(|_| "the file is not text")?;
    let lines = text.lines().filter(|it| !it.trim_start().starts_with('#'));
    let text: String = lines.flat_map(str::split_whitespace).collect();
    let text = text.trim_matches(['"', '\'']);
    let text = text.strip_prefix("0x").unwrap_or(text);
    let digits: Option<Vec<_>> = text.chars().map(|it| it.to_digit(16)).collect();
    match digits {
        Some(digits) if digits.len() == 64 => {
            Ok(Key(std::array::from_fn(|at| (digits[2 * at] * 16 + digits[2 * at + 1]) as u8)))
        }
        Some(digits) => Err(format!("the file has {}", digits.len())),
        None if text.contains("-----BEGIN") => Err("the file is a TLS key or certificate".into()),
        None if text.len() == 44 && text.ends_with('=') => Err("the file is base64".into()),
        None => Err("the file has other characters".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_64_hexadecimal_digits_are_a_key() {
        for seed in 0..256 {
            let key: [u8; 32] = std::array::from_fn(|at| (seed + at * 37) as u8);
            let mut text = key.map(|byte| format!("{byte:02x}")).concat();
            for valid in [
                text.to_uppercase(),
                format!("\u{feff} {text}\r\n"),
                format!("# key\n\"0x{text}\""),
                format!("{}\n{}\n", &text[..60], &text[60..]),
            ] {
                let utf16: Vec<u8> = valid.encode_utf16().flat_map(u16::to_le_bytes).collect();
                assert_eq!(parse(valid.as_bytes()).unwrap().0, key);
                assert_eq!(parse(&utf16).unwrap().0, key);
            }
            let (at, long) = (seed % 64, format!("{text}0"));
            text.replace_range(at..=at, ["+", "g", " ", "é"][seed / 64]);
            for invalid in [&text, &text[..at], &long] {
                assert!(parse(invalid.as_bytes()).is_err(), "{invalid}");
            }
        }
    }
}
