//! Conversions for the records of tags, and for the downloads that updates wait for.

use rswarm_types::image_fetch::{FetchState, ImageFetch, NextImage};
use rswarm_types::tag::{TagRecord, TagSource};

use crate::pb;
use crate::wire::{wire_enum, wire_struct};

wire_enum!(TagSource { Given = 0, Registry = 1, Rollback = 2 });
wire_struct!(TagRecord => pb::TagRecord { name, digest, platforms, stack, service, source, index, at, rejected });

wire_enum!(FetchState { Present = 0, Retrying = 1, Undelivered = 2, NoSpace = 3, Unusable = 4 });
wire_struct!(ImageFetch => pb::ImageFetch { image, since, state, error });
wire_struct!(NextImage => pb::NextImage { image, since, registry_auth, fallback_auth });
