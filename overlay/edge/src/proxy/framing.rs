//! Follows the requests in the bytes of an HTTP/1 connection, for what hyper hides or refuses. Pure.
//!
//! hyper hides the `Content-Length` of a chunked request, and refuses characters in a target that scripts send
//! unescaped. Where hyper might find another end of a request than this module, the connection ends.

/// Number of bytes that are kept of each line, without its blanks.
const KEPT_BYTES: usize = 48;

/// The bytes are not HTTP/1 that every server reads in the same way.
#[derive(Debug, PartialEq, Eq)]
pub struct Invalid;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Part {
    #[default]
    RequestLine,
    Headers,
    /// Number of bytes that the body still lacks.
    Body(u64),
    ChunkSize,
    Chunk(u64),
    Trailers,
    /// hyper or the edge refuses the request and closes the connection.
    Refused,
}

#[derive(Default)]
pub struct Framing {
    part: Part,
    /// Start of the current line.
    line: Vec<u8>,
    last_byte: u8,
    length: Option<u64>,
    is_chunked: bool,
    is_in_query: bool,
    heads: u64,
    /// Size of the unfinished head; 0 = there is none.
    pub head_bytes: usize,
    /// Number of the request, counted from 1, that has both `Content-Length` and `Transfer-Encoding`; 0 = none.
    pub ambiguous: u64,
}

impl Framing {
    /// Returns whether the client has sent only whole requests.
    pub fn is_between_requests(&self) -> bool {
        self.part == Part::RequestLine && self.line.is_empty()
    }

    /// Takes the next bytes. Returns the positions of those that hyper accepts only as escapes.
    pub fn scan(&mut self, bytes: &[u8]) -> Result<Vec<usize>, Invalid> {
        let (mut at, mut escapes) = (0, Vec::new());
        while at < bytes.len() {
            let rest = &bytes[at..];
            if let Part::Body(missing) | Part::Chunk(missing) = &mut self.part {
                let count = rest.len().min(usize::try_from(*missing).unwrap_or(usize::MAX));
                (at, *missing) = (at + count, *missing - count as u64);
                self.part = match self.part {
                    Part::Body(0) => Part::RequestLine,
                    Part::Chunk(0) => Part::ChunkSize,
                    unfinished => unfinished,
                };
                continue;
            }
            if self.part == Part::Refused {
                break;
            }
            let end = rest.iter().position(|byte| *byte == b'\n');
            let piece = &rest[..end.unwrap_or(rest.len())];
            if self.part == Part::RequestLine {
                for (position, byte) in piece.iter().enumerate() {
                    match byte {
                        b'?' => self.is_in_query = true,
                        b'<' | b'>' => escapes.push(at + position),
                        b'"' if self.is_in_query => escapes.push(at + position),
                        b'`' if !self.is_in_query => escapes.push(at + position),
                        _ => {}
                    }
                }
            }
            self.keep(piece);
            let count = piece.len() + usize::from(end.is_some());
            at += count;
            if matches!(self.part, Part::RequestLine | Part::Headers) {
                self.head_bytes += count;
            }
            if end.is_some() {
                self.part = self.after_line()?;
                self.line.clear();
                self.last_byte = 0;
            }
        }
        Ok(escapes)
    }

    fn keep(&mut self, piece: &[u8]) {
        self.last_byte = piece.last().copied().unwrap_or(self.last_byte);
        // Of most lines, it only matters that they are not empty.
        let first = self.line.first().or(piece.first()).map(u8::to_ascii_lowercase);
        let matters = self.part == Part::ChunkSize || self.part == Part::Headers && matches!(first, Some(b'c' | b't'));
        let room = if matters { KEPT_BYTES } else { 1 }.saturating_sub(self.line.len());
        self.line.extend(piece.iter().filter(|byte| !matches!(byte, b' ' | b'\t' | b'\r')).take(room));
    }

    fn after_line(&mut self) -> Result<Part, Invalid> {
        let line = &self.line[..];
        let value =
            |name: &[u8]| line.split_at_checked(name.len()).filter(|(start, _)| start.eq_ignore_ascii_case(name));
        let number = |digits: &[u8], radix| u64::from_str_radix(str::from_utf8(digits).ok()?, radix).ok();
        Ok(match self.part {
            Part::RequestLine if line.is_empty() => Part::RequestLine,
            Part::RequestLine => {
                (self.length, self.is_chunked, self.is_in_query) = (None, false, false);
                Part::Headers
            }
            Part::Headers if line.is_empty() => {
                (self.heads, self.head_bytes) = (self.heads + 1, 0);
                match (self.is_chunked, self.length) {
                    (true, Some(_)) => {
                        self.ambiguous = self.heads;
                        Part::Refused
                    }
                    (true, None) => Part::ChunkSize,
                    (false, None | Some(0)) => Part::RequestLine,
                    (false, Some(length)) => Part::Body(length),
                }
            }
            Part::Headers => {
                if let Some((_, digits)) = value(b"content-length:") {
                    if line.len() == KEPT_BYTES {
                        return Err(Invalid);
                    }
                    self.length = Some(number(digits, 10).unwrap_or(u64::MAX));
                }
                self.is_chunked |= value(b"transfer-encoding:").is_some();
                Part::Headers
            }
            Part::ChunkSize | Part::Trailers if self.last_byte != b'\r' => return Err(Invalid),
            Part::ChunkSize => {
                let digits = line.iter().take_while(|byte| byte.is_ascii_hexdigit()).count();
                match number(&line[..digits], 16) {
                    _ if digits == KEPT_BYTES => return Err(Invalid),
                    Some(0) => Part::Trailers,
                    // A line break follows the data.
                    Some(size) => Part::Chunk(size.saturating_add(2)),
                    None => Part::Refused,
                }
            }
            Part::Trailers if line.is_empty() => Part::RequestLine,
            other => other,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_targets_are_escaped_however_the_bytes_are_split() {
        let fake = "GET /?\" HTTP/1.1\r\n\r\n";
        let bytes = format!(
            "POST /\"?a=< HTTP/1.1\r\nX: \"\r\nContent-Length:  20\r\n\r\n{fake}\r\n\
             POST /` HTTP/1.1\r\ntransfer-encoding: chunked\r\n\r\n14;a=\"b\"\r\n{fake}\r\n0\r\nA: <\r\n\r\n\
             GET /?> HTTP/1.1\n\n\
             POST /?\" HTTP/1.1\r\nTransfer-Encoding: chunked\r\ncontent-length: x\r\n\r\n{fake}"
        );
        for size in 1..=bytes.len() {
            let (mut framing, mut escaped) = (Framing::default(), Vec::new());
            for part in bytes.as_bytes().chunks(size) {
                escaped.extend(framing.scan(part).unwrap().into_iter().map(|at| part[at]));
            }
            assert_eq!((&escaped[..], framing.ambiguous), (&b"<`>\""[..], 4), "parts of {size}");
        }
    }

    #[test]
    fn framing_that_servers_read_differently_is_invalid() {
        let zeros = "0".repeat(60);
        let chunked = "transfer-encoding: chunked\r\n\r\n";
        for rest in
            [format!("content-length: {zeros}5\r\n"), format!("{chunked}{zeros}5\r\n"), format!("{chunked}0\r\n\n")]
        {
            assert_eq!(
                Framing::default().scan(format!("POST / HTTP/1.1\r\n{rest}").as_bytes()),
                Err(Invalid),
                "{rest}"
            );
        }
    }
}
