//! Escapes untrusted text and data, such as names and command lines, for HTML.

use std::fmt::{self, Display, Write};

use serde::Serialize;

/// Text, escaped for an element or a double-quoted attribute.
pub(super) struct Text<T>(pub(super) T);

impl<T: Display> Display for Text<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for c in self.0.to_string().chars() {
            match c {
                '&' => f.write_str("&amp;")?,
                '<' => f.write_str("&lt;")?,
                '>' => f.write_str("&gt;")?,
                '"' => f.write_str("&quot;")?,
                c => f.write_char(c)?,
            }
        }
        Ok(())
    }
}

/// JSON, escaped for a script element. Such an element ends at the first `</script`, and does not
/// decode entities.
pub(super) struct Data<T>(pub(super) T);

impl<T: Serialize> Display for Data<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let json = serde_json::to_string(&self.0).map_err(|_| fmt::Error)?;
        f.write_str(&json.replace('<', r"\u003c"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaped_text_cannot_close_its_element() {
        let name = r#"</script><b a="1">&"#;
        let text = Text(name).to_string();
        assert_eq!(text, "&lt;/script&gt;&lt;b a=&quot;1&quot;&gt;&amp;");
        let data = Data([name]).to_string();
        assert!(!data.contains('<'), "{data}");
        let read: [String; 1] = serde_json::from_str(&data).unwrap();
        assert_eq!(read, [name]);
    }
}
