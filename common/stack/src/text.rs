//! Decodes files in the encodings that editors and shells use.

use encoding_rs::UTF_8;

/// The error for a file that is not text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{problem}; save the file as UTF-8")]
pub struct NotText {
    /// Line number, starting with 1.
    pub line: usize,
    /// Column in characters, starting with 1.
    pub column: usize,
    pub problem: String,
}

/// Decodes UTF-8, or UTF-16 with a byte order mark as PowerShell writes it, and removes the mark.
///
/// # Errors
/// Returns the position of the first invalid character or NUL.
pub fn decode(bytes: &[u8]) -> Result<String, NotText> {
    let (text, encoding, is_damaged) = UTF_8.decode(bytes);
    if let Some(at) = text.find(|c| c == '\0' || is_damaged && c == char::REPLACEMENT_CHARACTER) {
        let line = text[..at].matches('\n').count() + 1;
        let column = text[..at].chars().rev().take_while(|c| *c != '\n').count() + 1;
        return Err(NotText { line, column, problem: format!("line {line} is not {}", encoding.name()) });
    }
    // Some programs still write line endings of the old Mac OS.
    Ok(if text.contains('\r') && !text.contains('\n') { text.replace('\r', "\n") } else { text.into_owned() })
}

/// Like [`decode`], and reads an invalid file as UTF-8 with replacement characters, for comments in older encodings.
#[must_use]
pub fn decode_lossy(bytes: &[u8]) -> String {
    decode(bytes).unwrap_or_else(|_| UTF_8.decode_with_bom_removal(bytes).0.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16_bytes(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn every_encoding_that_editors_save_is_read() {
        let text = "a: ü 🐳\r\n";
        let (little, big) = (utf16_bytes(text, u16::to_le_bytes), utf16_bytes(text, u16::to_be_bytes));
        for bytes in [
            text.as_bytes().to_vec(),
            [b"\xef\xbb\xbf", text.as_bytes()].concat(),
            [b"\xff\xfe".as_slice(), &little].concat(),
            [b"\xfe\xff".as_slice(), &big].concat(),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text));
        }
        assert_eq!(decode(b"a\rb\r").as_deref(), Ok("a\nb\n"));
        assert_eq!(decode_lossy(b"\xef\xbb\xbf# caf\xe9"), "# caf\u{fffd}");
        for short in ["", "a", "\u{fffd}"] {
            assert_eq!(decode(short.as_bytes()).as_deref(), Ok(short));
        }
    }

    #[test]
    fn invalid_text_is_reported_with_its_line() {
        for (bytes, line, column, message) in [
            (b"a: b\nc: caf\xe9\n".as_slice(), 2, 7, "line 2 is not UTF-8; save the file as UTF-8"),
            (b"\xff\xfea\0\n\0\x00\xd8b\0", 2, 1, "line 2 is not UTF-16LE; save the file as UTF-8"),
            (b"\xff\xfea\0b", 1, 2, "line 1 is not UTF-16LE; save the file as UTF-8"),
            (b"a\0b\0", 1, 2, "line 1 is not UTF-8; save the file as UTF-8"),
        ] {
            let error = decode(bytes).unwrap_err();
            assert_eq!((error.line, error.column, error.to_string().as_str()), (line, column, message));
        }
    }
}
