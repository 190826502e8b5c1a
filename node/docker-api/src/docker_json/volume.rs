//! Docker's `Volume` object.

use rswarm_api::pb;
use rswarm_types::TimestampMs;
use rswarm_types::parse::mount::LOCAL_DRIVER;

use crate::json::{Json, Object};
use crate::time::rfc3339;

/// Returns a volume of this node.
pub fn volume(volume: &pb::Volume) -> Json {
    let or_local = |text: &str| if text.is_empty() { LOCAL_DRIVER.to_owned() } else { text.to_owned() };
    // Volumes that only their plugin knows have no creation time.
    let created = (volume.created_at > 0).then(|| rfc3339(TimestampMs(volume.created_at)));
    Object::new()
        .with_some("CreatedAt", created)
        .with("Driver", or_local(&volume.driver))
        .with("Labels", &volume.labels)
        .with("Mountpoint", &volume.mountpoint)
        .with("Name", &volume.name)
        .with("Options", &volume.options)
        .with("Scope", or_local(&volume.scope))
        .with_some("Status", &volume.status)
        .into()
}
