//! Reads tar extension headers, which contain long names, PAX records and extended attributes for the next entry.

use std::collections::BTreeMap;
use std::io::Read;

use tar::{EntryType, Header};

use crate::limits::TAR_EXTENSION_MAX;
use crate::tarball::TarError;
use crate::tarball::sparse;

/// Values from extension headers, which override the header of the next entry.
#[derive(Default)]
pub(crate) struct Extension {
    pub path: Option<Vec<u8>>,
    pub link: Option<Vec<u8>>,
    pub size: Option<u64>,
    pub uid: Option<u64>,
    pub gid: Option<u64>,
    pub modified: Option<(i64, i64)>,
    pub xattrs: BTreeMap<Vec<u8>, Vec<u8>>,
    pub sparse: Option<sparse::Records>,
    has_pax: bool,
    has_long_path: bool,
    has_long_link: bool,
}

impl Extension {
    pub(crate) fn is_empty(&self) -> bool {
        !(self.has_pax || self.has_long_path || self.has_long_link)
    }

    /// Reads an extension header.
    pub(crate) fn read(&mut self, header: &Header, size: u64, content: &mut impl Read) -> Result<(), TarError> {
        let name = header.path_bytes();
        if size > TAR_EXTENSION_MAX {
            return Err(TarError::refused(&name, "its extension header is longer than 1 MiB"));
        }
        let mut bytes = Vec::new();
        content.read_to_end(&mut bytes)?;
        if bytes.len() as u64 != size {
            return Err(TarError::refused(&name, "the archive ends in the middle of it"));
        }
        let repeated = || TarError::refused(&name, "two extension headers describe the same entry");
        match header.entry_type() {
            EntryType::GNULongName if self.has_long_path => Err(repeated()),
            EntryType::GNULongLink if self.has_long_link => Err(repeated()),
            EntryType::XHeader if self.has_pax => Err(repeated()),
            EntryType::GNULongName => {
                self.has_long_path = true;
                self.path.get_or_insert(until_nul(bytes));
                Ok(())
            }
            EntryType::GNULongLink => {
                self.has_long_link = true;
                self.link.get_or_insert(until_nul(bytes));
                Ok(())
            }
            EntryType::XHeader => {
                self.has_pax = true;
                self.read_pax(&name, &bytes)
            }
            // Ignore global headers: `git archive` stores its commit there, and Docker never uses them.
            _ => Ok(()),
        }
    }

    /// Reads records of the form `LENGTH KEY=VALUE\n`. The length is necessary, because values can contain line breaks
    /// and any other byte.
    fn read_pax(&mut self, name: &[u8], mut content: &[u8]) -> Result<(), TarError> {
        let malformed = || TarError::refused(name, "its PAX header is malformed");
        while !content.is_empty() {
            let space = content.iter().take(8).position(|byte| *byte == b' ').ok_or_else(malformed)?;
            let length: usize =
                number(&content[..space]).and_then(|length| length.try_into().ok()).ok_or_else(malformed)?;
            if length <= space + 2 || length > content.len() || content[length - 1] != b'\n' {
                return Err(malformed());
            }
            let record = &content[space + 1..length - 1];
            content = &content[length..];
            let equals = record.iter().position(|byte| *byte == b'=').ok_or_else(malformed)?;
            let (key, value) = (&record[..equals], &record[equals + 1..]);
            let whole = || if value.is_empty() { Ok(None) } else { number(value).map(Some).ok_or_else(malformed) };
            match key {
                b"path" => self.path = (!value.is_empty()).then(|| value.to_vec()),
                b"linkpath" => self.link = (!value.is_empty()).then(|| value.to_vec()),
                b"size" => self.size = whole()?,
                b"uid" => self.uid = whole()?,
                b"gid" => self.gid = whole()?,
                b"mtime" => self.modified = time(value),
                _ => {
                    if let Some(key) = key.strip_prefix(b"GNU.sparse.") {
                        self.sparse.get_or_insert_default().read(key, value).ok_or_else(malformed)?;
                    } else if let Some(xattr) = key.strip_prefix(b"SCHILY.xattr.") {
                        self.xattrs.insert(xattr.to_vec(), value.to_vec());
                    }
                }
            }
        }
        Ok(())
    }
}

fn until_nul(mut bytes: Vec<u8>) -> Vec<u8> {
    if let Some(end) = bytes.iter().position(|byte| *byte == 0) {
        bytes.truncate(end);
    }
    bytes
}

fn number(digits: &[u8]) -> Option<u64> {
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    std::str::from_utf8(digits).ok()?.parse().ok()
}

/// Parses a time of the form `[-]SECONDS[.FRACTION]`. An invalid time is ignored, because it does no harm.
fn time(value: &[u8]) -> Option<(i64, i64)> {
    let text = std::str::from_utf8(value).ok()?;
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let nanoseconds: String = fraction.chars().chain(std::iter::repeat('0')).take(9).collect();
    let (seconds, nanoseconds) = (seconds.parse::<i64>().ok()?, i64::from(nanoseconds.parse::<u32>().ok()?));
    if text.starts_with('-') && nanoseconds > 0 {
        return Some((seconds.checked_sub(1)?, 1_000_000_000 - nanoseconds));
    }
    Some((seconds, nanoseconds))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tarball::printable;

    fn pax(records: &[u8]) -> Result<Extension, TarError> {
        let mut extension = Extension::default();
        extension.read_pax(b"x", records).map(|()| extension)
    }

    #[test]
    fn pax_values_are_read_by_length_not_by_line() {
        let read = pax(b"29 SCHILY.xattr.user.a=b\nc=d\n18 path=some/name\n16 mtime=-1.250\n").expect("read");
        assert_eq!(read.xattrs, BTreeMap::from([(b"user.a".to_vec(), b"b\nc=d".to_vec())]));
        assert_eq!(read.path.as_deref(), Some(&b"some/name"[..]));
        assert_eq!(read.modified, Some((-2, 750_000_000)));
    }

    #[test]
    fn malformed_pax_records_are_refused() {
        for records in [
            &b"5 a=b\n"[..],
            b"99 a=b\n",
            b"6 a=b ",
            b"6 abc\n",
            b"0 a=b\n",
            b"-6 a=b\n",
            b"+6 a=b\n",
            b"x",
            b"18446744073709551615 a=b\n",
            b"10 size=-1\n",
            b"22 GNU.sparse.map=1,x\n",
        ] {
            assert!(pax(records).is_err(), "{}", printable(records));
        }
        assert!(pax(b"6 a=b\n").is_ok());
    }

    #[test]
    fn a_header_full_of_attributes_keeps_the_last_value_of_each() {
        let records: String = (0..45_000).map(|n| format!("23 SCHILY.xattr.{n:05}=\n")).collect();
        let read = pax((records + "24 SCHILY.xattr.00007=b\n").as_bytes()).expect("read");
        assert_eq!((read.xattrs.len(), &read.xattrs[&b"00007"[..]][..]), (45_000, &b"b"[..]));
    }

    #[test]
    fn a_time_with_a_negative_fraction_is_ignored() {
        assert_eq!(time(b"1.-5"), None);
    }
}
