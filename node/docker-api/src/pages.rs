//! Sends a JSON list while it reads the managers' pages, so that only one page is in memory.

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use http::StatusCode;

use crate::answer::{self, ApiError, BoxError, Response, written_json};

/// Number of items after which a handler lets other tasks run. The daemon's manager shares its threads.
const ITEMS_AT_ONCE: usize = 128;

/// The source of a list.
pub trait Pages: Send + 'static {
    /// Adds the items of the next page. Returns whether there is another page.
    fn write_page(&mut self, list: &mut List) -> impl Future<Output = Result<bool, ApiError>> + Send;
}

/// The text of a JSON list that has not been sent yet.
#[derive(Default)]
pub struct List {
    bytes: Vec<u8>,
    items: usize,
}

impl List {
    /// Begins an item, and returns the buffer to write it to.
    pub async fn item(&mut self) -> &mut Vec<u8> {
        self.bytes.push(if self.items == 0 { b'[' } else { b',' });
        self.items += 1;
        if self.items.is_multiple_of(ITEMS_AT_ONCE) {
            tokio::task::yield_now().await;
        }
        &mut self.bytes
    }

    fn take(&mut self, has_more: bool) -> Bytes {
        if !has_more {
            self.bytes.extend_from_slice(if self.items == 0 { b"[]\n".as_slice() } else { b"]\n".as_slice() });
        }
        std::mem::take(&mut self.bytes).into()
    }
}

/// Returns the response with a list. An error after the first page closes the connection before the list ends.
pub async fn respond(mut pages: impl Pages) -> Result<Response, ApiError> {
    let mut list = List::default();
    let has_more = pages.write_page(&mut list).await?;
    let first = list.take(has_more);
    if !has_more {
        return Ok(written_json(StatusCode::OK, first));
    }
    let rest = stream::try_unfold(Some((pages, list)), |open| async move {
        let Some((mut pages, mut list)) = open else { return Ok::<_, ApiError>(None) };
        let has_more = pages.write_page(&mut list).await?;
        let piece = list.take(has_more);
        Ok(Some((piece, has_more.then_some((pages, list)))))
    });
    let pieces = stream::once(std::future::ready(Ok(first))).chain(rest);
    Ok(answer::stream("application/json", pieces.map(body_piece)))
}

fn body_piece(piece: Result<Bytes, ApiError>) -> Result<Bytes, BoxError> {
    piece.map_err(|error| error.text.into())
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt as _;

    use super::*;

    /// Pages of digits. A page with `!` fails.
    struct Digits(std::slice::Iter<'static, &'static str>);

    impl Pages for Digits {
        async fn write_page(&mut self, list: &mut List) -> Result<bool, ApiError> {
            let page = self.0.next().copied().filter(|page| *page != "!").ok_or(ApiError::internal("no leader"))?;
            for digit in page.as_bytes() {
                list.item().await.push(*digit);
            }
            Ok(!self.0.as_slice().is_empty())
        }
    }

    async fn body(pages: &'static [&'static str]) -> Option<Bytes> {
        let response = respond(Digits(pages.iter())).await.unwrap();
        response.into_body().collect().await.ok().map(|body| body.to_bytes())
    }

    #[tokio::test]
    async fn any_division_into_pages_gives_the_same_text() {
        assert_eq!(body(&["123"]).await.unwrap(), "[1,2,3]\n");
        assert_eq!(body(&["", "1", "", "23", ""]).await.unwrap(), "[1,2,3]\n");
        assert_eq!(body(&[""]).await.unwrap(), "[]\n");
        assert_eq!(body(&["", ""]).await.unwrap(), "[]\n");
    }

    #[tokio::test]
    async fn a_page_that_fails_never_gives_a_complete_list() {
        assert!(respond(Digits(["!"].iter())).await.is_err());
        assert_eq!(body(&["1", "!"]).await, None);
    }
}
