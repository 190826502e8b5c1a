//! Keys that detach a user from a container without stopping it.

/// Docker's default.
const DEFAULT: &str = "ctrl-p,ctrl-q";

/// The text is not a valid list of keys.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "\"{0}\"\n       allowed: keys between commas, each a character or ctrl- and a letter or one of @[\\]^_, e.g. ctrl-p,ctrl-q"
)]
pub struct NoKeys(String);

/// The detach keys, and how many of them were typed so far.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keys {
    keys: Vec<u8>,
    typed: usize,
}

impl Default for Keys {
    fn default() -> Self {
        Self { keys: vec![0x10, 0x11], typed: 0 }
    }
}

impl Keys {
    /// Parses `--detach-keys`, a comma-separated list of characters and `ctrl-` combinations. An empty list disables
    /// detaching.
    ///
    /// # Errors
    ///
    /// If a key is not valid.
    pub fn read(text: Option<&str>) -> Result<Self, NoKeys> {
        let text = text.unwrap_or(DEFAULT);
        let key = |name: &str| match (name.as_bytes(), name.strip_prefix("ctrl-").map(str::as_bytes)) {
            ([one], _) => Some(*one),
            (_, Some([letter @ (b'a'..=b'z' | b'A'..=b'Z' | b'@' | b'[' | b'\\' | b']' | b'^' | b'_')])) => {
                Some(letter.to_ascii_uppercase() - b'@')
            }
            _ => None,
        };
        let keys: Option<Vec<u8>> = text.split(',').filter(|_| !text.is_empty()).map(key).collect();
        let keys = keys.ok_or_else(|| NoKeys(text.to_owned()))?;
        Ok(Self { keys, typed: 0 })
    }

    /// Returns the input for the container, and whether the detach keys were typed. Input that could be the beginning
    /// of the detach keys is held back until it is clear.
    pub fn pass(&mut self, bytes: &[u8]) -> (Vec<u8>, bool) {
        let mut passed = Vec::with_capacity(bytes.len());
        for byte in bytes {
            if self.keys.get(self.typed) != Some(byte) {
                passed.extend_from_slice(&self.keys[..self.typed]);
                self.typed = 0;
            }
            if self.keys.get(self.typed) != Some(byte) {
                passed.push(*byte);
                continue;
            }
            self.typed += 1;
            if self.typed == self.keys.len() {
                self.typed = 0;
                return (passed, true);
            }
        }
        (passed, false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detach_keys_are_parsed_as_in_docker() {
        for (text, expected) in [
            (None, Ok(&[0x10, 0x11][..])),
            (Some("ctrl-a"), Ok(&[1])),
            (Some("ctrl-a,ctrl-a"), Ok(&[1, 1])),
            (Some("ctrl-@,ctrl-[,ctrl-\\,ctrl-],ctrl-^,ctrl-_"), Ok(&[0, 27, 28, 29, 30, 31])),
            (Some("a,b"), Ok(b"ab")),
            (Some(""), Ok(&[])),
            (Some("ctrl-1"), Err(())),
            (Some("ctrl-p;ctrl-q"), Err(())),
            (Some("ab"), Err(())),
        ] {
            let keys = Keys::read(text);
            assert_eq!(keys.as_ref().map(|keys| keys.keys.as_slice()).map_err(|_| ()), expected, "{text:?}");
        }
    }

    #[test]
    fn keys_other_than_the_detach_sequence_are_passed_on() {
        let mut keys = Keys::default();
        assert_eq!(keys.pass(b"ls\r"), (b"ls\r".to_vec(), false));
        assert_eq!(keys.pass(&[b'a', 0x10]), (b"a".to_vec(), false));
        assert_eq!(keys.pass(b"b"), (vec![0x10, b'b'], false), "kept back, then passed on");
        assert_eq!(keys.pass(&[0x10, 0x10, 0x11, b'c']), (vec![0x10], true));
        assert_eq!(keys.pass(&[0x11]), (vec![0x11], false));
        let mut none = Keys::read(Some("")).unwrap();
        assert_eq!(none.pass(&[0x10, 0x11]), (vec![0x10, 0x11], false));
    }
}
