//! Decodes text files as editors and shells save them. Errors never quote the contents, which may
//! be secret.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// The path may name an endless device by mistake.
const FILE_MIB_MAX: u64 = 256;

/// Reads a file and [decodes](decode) it.
///
/// # Errors
/// If the file is unreadable or not text. The error does not name the path.
pub fn read(path: &Path) -> io::Result<String> {
    read_up_to(path, FILE_MIB_MAX)
}

/// Like [`read`], for a file of at most this many MiB.
pub fn read_up_to(path: &Path, mib_max: u64) -> io::Result<String> {
    let (mut bytes, size_max) = (Vec::new(), mib_max << 20);
    let size = File::open(path)?.take(size_max + 1).read_to_end(&mut bytes)?;
    if size as u64 > size_max {
        return Err(invalid(format!("the file is larger than {mib_max} MiB")));
    }
    decode(&bytes)
}

/// Decodes UTF-8, UTF-16 or UTF-32. Removes byte order marks, and ends lines with `\n`.
///
/// # Errors
/// Names the format, or the first line that is not text.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    if let Some(format) = binary_format(bytes) {
        return Err(invalid(format!("this is {format}, not plain text")));
    }
    let text = String::from_utf8(narrow(bytes.to_vec())).map_err(|error| {
        if let Some(wide) = Wide::detect(bytes) {
            return invalid(format!("the {} text is damaged or incomplete", wide.name()));
        }
        let valid = &bytes[..error.utf8_error().valid_up_to()];
        let line = valid.split(|byte| *byte == b'\n').count();
        invalid(format!("line {line} is not UTF-8; save the file as UTF-8"))
    })?;
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    // Files that were joined have a mark at the start of each.
    let lines = text.split_inclusive('\n');
    Ok(lines.map(|it| it.trim_start_matches('\u{feff}')).collect())
}

/// Converts valid UTF-16 or UTF-32 to UTF-8, and returns all else unchanged.
pub(crate) fn narrow(bytes: Vec<u8>) -> Vec<u8> {
    match Wide::detect(&bytes).map(|wide| wide.decode(&bytes)) {
        Some((text, size)) if size == bytes.len() => text.trim_start_matches('\u{feff}').into(),
        _ => bytes,
    }
}

/// Names a format that users mistake for text, from the first bytes of a file.
#[must_use]
pub fn binary_format(start: &[u8]) -> Option<&'static str> {
    let formats: [(&[u8], _); 6] = [
        (b"\x1f\x8b\x08", "a gzip file"),
        (b"\x28\xb5\x2f\xfd", "a zstd file"),
        (b"\xfd7zXZ\0", "an xz file"),
        (b"PK\x03\x04", "a zip archive or an office document"),
        (b"%PDF-", "a PDF document"),
        (b"{\\rtf", "a rich text document"),
    ];
    let found = formats.iter().find(|(magic, _)| start.starts_with(magic));
    found.map(|(_, name)| *name)
}

/// UTF-16 or UTF-32, in one byte order.
#[derive(Clone, Copy, Debug)]
pub struct Wide {
    unit_size: usize,
    is_big_endian: bool,
}

impl Wide {
    pub(crate) fn big_endian(unit_size: usize) -> Self {
        Self { unit_size, is_big_endian: true }
    }

    /// Recognises a byte order mark, or ASCII at the start. Looks at four bytes.
    #[must_use]
    pub fn detect(start: &[u8]) -> Option<Self> {
        let (unit_size, is_big_endian) = match start {
            [0xff, 0xfe, 0, 0, ..] | [9..0x7f, 0, 0, 0, ..] => (4, false),
            [0, 0, 0xfe, 0xff, ..] | [0, 0, 0, 9..0x7f, ..] => (4, true),
            [0xff, 0xfe, ..] | [9..0x7f, 0, 9..0x7f, 0, ..] => (2, false),
            [0xfe, 0xff, ..] | [0, 9..0x7f, 0, 9..0x7f, ..] => (2, true),
            _ => return None,
        };
        Some(Self { unit_size, is_big_endian })
    }

    /// The name without the byte order, as `iconv` takes it.
    #[must_use]
    pub fn name(self) -> &'static str {
        if self.unit_size == 2 { "UTF-16" } else { "UTF-32" }
    }

    /// Decodes up to the first invalid or incomplete character. Also returns the bytes used.
    #[must_use]
    pub fn decode(self, bytes: &[u8]) -> (String, usize) {
        let push = |unit: u32, byte: &u8| unit << 8 | u32::from(*byte);
        let units = bytes.chunks_exact(self.unit_size).map(|unit| match self.is_big_endian {
            true => unit.iter().fold(0, push),
            false => unit.iter().rev().fold(0, push),
        });
        let (text, unit_count);
        if self.unit_size == 2 {
            let chars = char::decode_utf16(units.map(|unit| unit as u16));
            text = chars.map_while(Result::ok).collect::<String>();
            unit_count = text.encode_utf16().count();
        } else {
            text = units.map_while(char::from_u32).collect();
            unit_count = text.chars().count();
        }
        (text, unit_count * self.unit_size)
    }
}

fn invalid(cause: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, cause)
}

#[cfg(test)]
mod tests {
    use rand_xoshiro::SplitMix64;
    use rand_xoshiro::rand_core::{Rng, SeedableRng};

    use super::*;

    #[test]
    fn every_encoding_and_line_ending_gives_the_same_text() {
        let mut random = SplitMix64::seed_from_u64(1);
        let mut pick = |all: &[&'static str]| all[random.next_u32() as usize % all.len()];
        for _ in 0..500 {
            let rest = [(); 8].map(|()| pick(&["", "a", "é", "日", "🌲", " ", "\n"]));
            let text = format!("# {}", rest.concat());
            let end = pick(&["\n", "\r\n", "\r", "\n\u{feff}"]);
            let saved = pick(&["", "\u{feff}"]).to_owned() + &text.replace('\n', end);
            let utf32 = saved.chars().map(u32::from);
            for bytes in [
                saved.clone().into_bytes(),
                saved.encode_utf16().flat_map(u16::to_le_bytes).collect(),
                saved.encode_utf16().flat_map(u16::to_be_bytes).collect(),
                utf32.clone().flat_map(u32::to_le_bytes).collect(),
                utf32.flat_map(u32::to_be_bytes).collect(),
            ] {
                assert_eq!(decode(&bytes).unwrap(), text, "{bytes:x?}");
            }
        }
    }

    #[test]
    fn what_is_not_text_is_named() {
        for (bytes, cause) in [
            (&b"a\ncaf\xe9\n"[..], "line 2 is not UTF-8"),
            (b"\xff\xfea\0b", "UTF-16 text is damaged"),
            (b"\x1f\x8b\x08\0", "gzip"),
        ] {
            assert!(decode(bytes).unwrap_err().to_string().contains(cause));
        }
    }
}
