//! Output formats such as `%p %o %k %s\n`, with the fields and escapes of kcat.

use ringwood_net::client::StoredMessage;

/// What to print for each record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Template {
    pieces: Vec<Piece>,
    /// Stands for a null key or value.
    pub null: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Piece {
    Byte(u8),
    Topic,
    Partition,
    Offset,
    Timestamp,
    Key,
    KeySize,
    Value,
    ValueSize,
    Headers,
}

impl Template {
    pub fn parse(text: &str) -> Result<Self, String> {
        let (mut pieces, mut chars) = (Vec::new(), text.chars());
        while let Some(char) = chars.next() {
            if char != '%' {
                pieces.extend(literal(char, &mut chars)?.into_iter().map(Piece::Byte));
                continue;
            }
            // `v`, `V` and `d` are the names in rpk.
            pieces.push(match chars.next() {
                Some('%') => Piece::Byte(b'%'),
                Some('t') => Piece::Topic,
                Some('p') => Piece::Partition,
                Some('o') => Piece::Offset,
                Some('T' | 'd') => Piece::Timestamp,
                Some('k') => Piece::Key,
                Some('K') => Piece::KeySize,
                Some('s' | 'v') => Piece::Value,
                Some('S' | 'V') => Piece::ValueSize,
                Some('h') => Piece::Headers,
                other => {
                    return Err(format!(
                        "'%{}' is not a field; use %t, %p, %o, %T, %k, %K, %s, %S, %h or %%",
                        String::from_iter(other)
                    ));
                }
            });
        }
        match pieces.iter().all(|it| matches!(it, Piece::Byte(_))) {
            true => Err(r"expected fields, as in '%k %s\n'; for JSON, use -o json".into()),
            false => Ok(Self { pieces, null: "" }),
        }
    }

    /// One line with the value, after the key if there is a delimiter.
    pub fn line(key_delimiter: Option<&[u8]>) -> Self {
        let mut pieces = Vec::new();
        if let Some(delimiter) = key_delimiter {
            pieces.push(Piece::Key);
            pieces.extend(delimiter.iter().copied().map(Piece::Byte));
        }
        pieces.extend([Piece::Value, Piece::Byte(b'\n')]);
        Self { pieces, null: "" }
    }

    /// Adds a record to `out`. Its own bytes go through `copy`.
    pub fn render(
        &self,
        (topic, partition): (&str, i32),
        stored: &StoredMessage,
        copy: impl Fn(&mut Vec<u8>, &[u8]),
        out: &mut Vec<u8>,
    ) {
        let (message, null) = (&stored.message, self.null.as_bytes());
        let (key, value) = (message.key.as_deref(), message.value.as_deref());
        let size = |field: Option<&[u8]>| field.map_or("-1".into(), |it| it.len().to_string());
        for piece in &self.pieces {
            match piece {
                Piece::Byte(byte) => out.push(*byte),
                Piece::Topic => out.extend(topic.bytes()),
                Piece::Partition => out.extend(partition.to_string().bytes()),
                Piece::Offset => out.extend(stored.offset.to_string().bytes()),
                Piece::Timestamp => out.extend(message.timestamp.unwrap_or(-1).to_string().bytes()),
                Piece::Key => copy(out, key.unwrap_or(null)),
                Piece::KeySize => out.extend(size(key).bytes()),
                Piece::Value => copy(out, value.unwrap_or(null)),
                Piece::ValueSize => out.extend(size(value).bytes()),
                Piece::Headers => {
                    for (index, (name, value)) in message.headers.iter().enumerate() {
                        out.extend((index > 0).then_some(b','));
                        copy(out, name);
                        out.push(b'=');
                        copy(out, value.as_deref().unwrap_or(b"NULL"));
                    }
                }
            }
        }
    }
}

/// Parses a key delimiter, which may have escapes.
pub fn parse_delimiter(text: &str) -> Result<bytes::Bytes, String> {
    let (mut bytes, mut chars) = (Vec::new(), text.chars());
    while let Some(char) = chars.next() {
        bytes.extend(literal(char, &mut chars)?);
    }
    match bytes.is_empty() || bytes.contains(&b'\n') {
        true => Err("a key delimiter cannot be empty or contain a newline".into()),
        false => Ok(bytes.into()),
    }
}

/// The bytes of a character, or of the escape that it starts.
fn literal(first: char, rest: &mut std::str::Chars<'_>) -> Result<Vec<u8>, String> {
    if first != '\\' {
        return Ok(first.to_string().into());
    }
    let byte = match rest.next() {
        Some('n') => Some(b'\n'),
        Some('r') => Some(b'\r'),
        Some('t') => Some(b'\t'),
        Some('\\') => Some(b'\\'),
        Some('x') => {
            let mut digit = || rest.next()?.to_digit(16);
            digit().zip(digit()).map(|(high, low)| (high * 16 + low) as u8)
        }
        _ => None,
    };
    let byte = byte.ok_or(r"a backslash must start \n, \r, \t, \\ or \xNN")?;
    Ok(vec![byte])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_bytes_can_be_escaped_and_no_text_panics() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..2000 {
            let bytes = Vec::from_iter((0..random.u8(1..6)).map(|_| random.u8(..)));
            let escaped = bytes.iter().map(|it| format!("\\x{it:02x}"));
            let parsed = parse_delimiter(&escaped.collect::<String>()).ok();
            assert_eq!(parsed, (!bytes.contains(&b'\n')).then(|| bytes.into()));

            let pieces = ["%", "\\", "x", "s", "n", "é", "4", "+"];
            let text = (0..random.u8(..6)).filter_map(|_| random.choice(pieces));
            let text = String::from_iter(text);
            assert!(Template::parse(&text).is_err() || text.contains("%s"), "{text}");
        }
    }
}
