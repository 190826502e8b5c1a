//! Cuts lists of nodes and services into pages. Pure.

use bytes::Bytes;
use rswarm_api::{Wire, status};
use tonic::Status;

/// Size after which a page ends. It is below gRPC's default limit of 4 MiB, with room for a large last row.
pub(super) const PAGE_BYTES: usize = 2 << 20;
/// Maximum number of nodes or services on a page. A decoded row takes several times its encoded size.
const PAGE_ROWS: usize = 1_024;

/// Returns the rows of the page at `from`, and the reply's `next`. `objects` are ordered by their ids.
pub(super) fn page<T, R: prost::Message>(
    objects: impl Iterator<Item = (u128, T)>,
    from: Option<Bytes>,
    row: impl Fn(T) -> R,
) -> Result<(Vec<R>, Option<Bytes>), Status> {
    let first = match from {
        None => return Ok((objects.map(|(_, object)| row(object)).collect(), None)),
        Some(from) if from.is_empty() => 0,
        Some(from) => u128::from_pb(from).map_err(status::from_wire)?,
    };
    let (mut rows, mut bytes) = (Vec::new(), 0);
    for (id, object) in objects.skip_while(|(id, _)| *id < first) {
        if rows.len() >= PAGE_ROWS || bytes >= PAGE_BYTES {
            return Ok((rows, Some(id.to_pb())));
        }
        let made = row(object);
        bytes += made.encoded_len();
        rows.push(made);
    }
    Ok((rows, Some(Bytes::new())))
}

#[cfg(test)]
mod tests {
    use rswarm_api::lists::{first_page, turn_page};
    use rswarm_api::pb;

    use super::*;

    /// Returns the number of rows on each page.
    fn pages(count: u128, bytes: usize, mut from: Option<Bytes>) -> Vec<usize> {
        let mut lengths = Vec::new();
        loop {
            let objects = (0..count).map(|id| (id, bytes));
            let (rows, next) = page(objects, from.clone(), |bytes| pb::Ref { name: "x".repeat(bytes) }).unwrap();
            lengths.push(rows.len());
            if !turn_page(&mut from, next) {
                return lengths;
            }
        }
    }

    #[test]
    fn a_page_ends_at_its_number_of_rows_or_its_size_and_a_request_without_pages_gets_everything() {
        assert_eq!(pages(2_049, 1, first_page()), [1_024, 1_024, 1]);
        assert_eq!(pages(1_024, 1, first_page()), [1_024]);
        assert_eq!(pages(3, PAGE_BYTES / 2, first_page()), [2, 1]);
        assert_eq!(pages(2_049, 1, None), [2_049]);
    }
}
