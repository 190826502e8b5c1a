//! Request handlers, by kind of object.

pub mod attach;
pub mod containers;
pub mod events;
pub mod files;
pub mod image_from;
pub mod images;
pub mod inspect_running;
pub mod logs;
pub mod networks;
pub mod nodes;
pub mod payloads;
pub mod services;
pub mod swarm;
pub mod system;
pub mod tasks;
mod usage;
pub mod volumes;
mod websocket;

use rswarm_client::now_ns;
use rswarm_types::parse::parse_go_duration;

use crate::answer::ApiError;
use crate::filters::Filters;
use crate::time::moment;

/// Returns the `until` filter of a prune in milliseconds since 1970. Only older objects are removed.
pub fn until(filters: &Filters) -> Result<Option<u64>, ApiError> {
    let Some(text) = filters.values("until").last() else { return Ok(None) };
    let ago = parse_go_duration(text)
        .ok()
        .map(|ago| now_ns().saturating_sub(u64::try_from(ago.as_nanos()).unwrap_or(u64::MAX)));
    let at = ago.or_else(|| moment(text)).ok_or_else(|| ApiError::invalid(format!("invalid filter 'until={text}'")))?;
    Ok(Some(at / 1_000_000))
}
