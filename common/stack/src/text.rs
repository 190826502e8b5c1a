//! Decodes files in the encodings that editors and shells use.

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

/// Decodes UTF-8 and UTF-16, and removes the byte order mark if there is one.
///
/// PowerShell writes UTF-16 when the user redirects output to a file. Without a byte order mark, a NUL in the first two
/// bytes indicates UTF-16, because YAML files start with an ASCII character (YAML 1.2, section 5.2). Older encodings
/// cannot be distinguished from each other, so they are errors.
///
/// # Errors
/// Returns the position of the first invalid character.
pub fn decode(bytes: &[u8]) -> Result<String, NotText> {
    let text = characters(bytes)?;
    // Some programs still write line endings of the old Mac OS.
    Ok(if text.contains('\r') && !text.contains('\n') { text.replace('\r', "\n") } else { text })
}

/// Like [`decode`], and reads an invalid file as UTF-8 with replacement characters, for comments in older encodings.
#[must_use]
pub fn decode_lossy(bytes: &[u8]) -> String {
    decode(bytes).unwrap_or_else(|_| String::from_utf8_lossy(bytes).into_owned())
}

fn characters(bytes: &[u8]) -> Result<String, NotText> {
    match bytes {
        [0xef, 0xbb, 0xbf, rest @ ..] => utf8(rest),
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        [1..=255, 0, ..] => utf16(bytes, u16::from_le_bytes),
        [0, 1..=255, ..] => utf16(bytes, u16::from_be_bytes),
        _ => utf8(bytes),
    }
}

fn utf8(bytes: &[u8]) -> Result<String, NotText> {
    String::from_utf8(bytes.to_vec()).map_err(|error| {
        let good = String::from_utf8_lossy(&bytes[..error.utf8_error().valid_up_to()]).into_owned();
        not_text(&good, |line| format!("line {line} is not UTF-8"))
    })
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, NotText> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let mut text = String::with_capacity(pairs.len());
    for character in char::decode_utf16(pairs.iter().map(|pair| unit(*pair))) {
        match character {
            Ok(character) => text.push(character),
            Err(_) => return Err(not_text(&text, |line| format!("line {line} is not UTF-16"))),
        }
    }
    match rest {
        [] => Ok(text),
        _ => Err(not_text(&text, |line| format!("line {line} is cut off in the middle of a character"))),
    }
}

/// Returns the error for the position after the valid text.
fn not_text(good: &str, problem: impl Fn(usize) -> String) -> NotText {
    let line = good.matches('\n').count() + 1;
    let column = good.rsplit('\n').next().unwrap_or_default().chars().count() + 1;
    NotText { line, column, problem: problem(line) }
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
            little,
            big,
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text));
        }
        assert_eq!(decode(b"a\rb\r").as_deref(), Ok("a\nb\n"));
        for short in ["", "a", "\0"] {
            assert_eq!(decode(short.as_bytes()).as_deref(), Ok(short));
        }
    }

    #[test]
    fn invalid_text_is_reported_with_its_line() {
        for (bytes, line, column, message) in [
            (b"a: b\nc: caf\xe9\n".as_slice(), 2, 7, "line 2 is not UTF-8; save the file as UTF-8"),
            (b"\xff\xfea\0\n\0\x00\xd8b\0", 2, 1, "line 2 is not UTF-16; save the file as UTF-8"),
            (b"\xff\xfea\0b", 1, 2, "line 1 is cut off in the middle of a character; save the file as UTF-8"),
        ] {
            let error = decode(bytes).unwrap_err();
            assert_eq!((error.line, error.column, error.to_string().as_str()), (line, column, message));
        }
    }
}
