//! The bytes of the records of tags, and of the nodes' reports about downloads.

use rswarm_types::image_fetch::{FetchState, ImageFetch};
use rswarm_types::tag::{TagRecord, TagSource};

use super::Canonical;

unit_enums! {
    TagSource { Given = 0, Registry = 1, Rollback = 2 }
    FetchState { Present = 0, Retrying = 1, Undelivered = 2, NoSpace = 3, Unusable = 4 }
}

records! {
    TagRecord { name, digest, platforms, stack, service, source, index, at, rejected }
    ImageFetch { image, since, state, error }
}
