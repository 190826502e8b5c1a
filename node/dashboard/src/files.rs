//! Serves the files in `web/`, compressed and with an `ETag`.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::header::{ACCEPT_ENCODING, CACHE_CONTROL, CONTENT_ENCODING, CONTENT_TYPE, ETAG, IF_NONE_MATCH, VARY};
use http::{HeaderMap, HeaderValue, Response, StatusCode};
use rswarm_types::id::to_base36;

const EMBEDDED: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/files.rs"));
/// Consists of the style sheets of all pages.
const PAGE_STYLES: &str = "pages.css";

pub struct Files {
    /// Whether to prefer the files in the source folder, so that a reload shows an edit.
    reads_disk: bool,
    packed: Mutex<BTreeMap<String, Arc<File>>>,
}

struct File {
    plain: Bytes,
    gzip: Bytes,
    tag: HeaderValue,
}

impl Files {
    pub fn new(reads_disk: bool) -> Self {
        Self { reads_disk, packed: Mutex::default() }
    }

    /// Returns the answer for a path relative to `web/`, or `None` if there is no such file.
    pub fn answer(&self, name: &str, request: &HeaderMap) -> io::Result<Option<Response<Bytes>>> {
        let Some(file) = self.file(name)? else { return Ok(None) };
        let header =
            |name: http::HeaderName| request.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let mut response = Response::new(Bytes::new());
        if header(IF_NONE_MATCH).split(',').any(|tag| file.tag == tag.trim()) {
            *response.status_mut() = StatusCode::NOT_MODIFIED;
        } else if header(ACCEPT_ENCODING).split(',').any(|coding| coding.trim() == "gzip") {
            response.headers_mut().insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
            *response.body_mut() = file.gzip.clone();
        } else {
            *response.body_mut() = file.plain.clone();
        }
        let kind = match name.rsplit('.').next() {
            Some("html") => "text/html; charset=utf-8",
            Some("css") => "text/css; charset=utf-8",
            Some("svg") => "image/svg+xml",
            _ => "text/javascript; charset=utf-8",
        };
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(kind));
        headers.insert(ETAG, file.tag.clone());
        headers.insert(VARY, HeaderValue::from_static("accept-encoding"));
        // Browsers must ask each time, because an upgrade changes the files but not their names.
        headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
        Ok(Some(response))
    }

    fn file(&self, name: &str) -> io::Result<Option<Arc<File>>> {
        let packed = || self.packed.lock().unwrap_or_else(PoisonError::into_inner);
        if !self.reads_disk
            && let Some(file) = packed().get(name)
        {
            return Ok(Some(file.clone()));
        }
        let is_part = |part: &str| match name {
            PAGE_STYLES => part.starts_with("pages/") && part.ends_with(".css"),
            _ => part == name,
        };
        if name != PAGE_STYLES && !EMBEDDED.iter().any(|(part, _)| is_part(part)) {
            return Ok(None);
        }
        let mut plain = Vec::new();
        for (part, embedded) in EMBEDDED.iter().filter(|(part, _)| is_part(part)) {
            let edited = if self.reads_disk { source(part) } else { None };
            plain.extend_from_slice(edited.as_deref().unwrap_or(embedded));
        }
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(&plain)?;
        let digest = ring::digest::digest(&ring::digest::SHA256, &plain);
        let number = digest.as_ref().iter().take(16).fold(0_u128, |number, byte| (number << 8) | u128::from(*byte));
        let tag = HeaderValue::from_str(&format!("W/\"{}\"", to_base36(number))).map_err(io::Error::other)?;
        let file = Arc::new(File { gzip: encoder.finish()?.into(), plain: plain.into(), tag });
        packed().insert(name.to_owned(), file.clone());
        Ok(Some(file))
    }
}

/// Reads a file from the source folder. A release contains no path of the machine that built it.
fn source(name: &str) -> Option<Vec<u8>> {
    if !cfg!(debug_assertions) {
        return None;
    }
    std::fs::read(Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/web")).join(name)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_files_together_have_at_most_200_kb() {
        let files = Files::new(false);
        let size: usize = EMBEDDED.iter().map(|(name, _)| files.file(name).unwrap().unwrap().gzip.len()).sum();
        assert!(size <= 200_000, "{size} bytes");
    }

    #[test]
    fn a_browser_gets_a_compressed_file_once() {
        let files = Files::new(false);
        let mut request = HeaderMap::new();
        let plain = files.answer("dom.js", &request).unwrap().unwrap();
        assert_eq!(plain.body(), &include_bytes!("../web/dom.js")[..]);

        request.insert(ACCEPT_ENCODING, HeaderValue::from_static("br, gzip"));
        let packed = files.answer("dom.js", &request).unwrap().unwrap();
        let unpacked = io::read_to_string(flate2::read::GzDecoder::new(&packed.body()[..])).unwrap();
        assert_eq!(plain.body(), unpacked.as_bytes());

        request.insert(IF_NONE_MATCH, packed.headers()[ETAG].clone());
        assert_eq!(files.answer("dom.js", &request).unwrap().unwrap().status(), StatusCode::NOT_MODIFIED);
        assert_eq!(files.answer("app.js", &request).unwrap().unwrap().status(), StatusCode::OK);
    }

    #[test]
    fn only_listed_files_are_read_from_the_disk() {
        for name in ["../Cargo.toml", "pages", "", "/dom.js"] {
            assert!(Files::new(true).answer(name, &HeaderMap::new()).unwrap().is_none(), "{name}");
        }
    }
}
