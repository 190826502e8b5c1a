//! Docker's `Secret` and `Config` objects.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rswarm_types::payload::{Payload, PayloadKind};
use rswarm_types::spec::{FileRef, OnUpdate};

use super::object;
use super::service::Defaults;
use crate::json::{Json, Object, list};
use crate::time::rfc3339;

/// Returns a secret or config with its versions.
pub fn payload(payload: &Payload) -> Json {
    let last = payload.versions.last().map(|version| &version.content);
    let spec = Object::new().with("Name", &payload.spec.name).with("Labels", &payload.spec.labels);
    let spec = match (payload.spec.kind, last) {
        (PayloadKind::Config, Some(content)) => spec.with("Data", STANDARD.encode(&content.bytes)),
        _ => spec,
    };
    let templating = last.is_some_and(|content| content.is_template).then(|| Object::new().with("Name", "golang"));
    object(&payload.id.to_string(), &payload.meta)
        .with("Spec", spec.with_some("Templating", templating))
        .with(
            "Versions",
            list(&payload.versions, |version| {
                Object::new().with("Number", version.number).with("CreatedAt", rfc3339(version.made_at))
            }),
        )
        .into()
}

/// Returns a service's references to secrets or configs. For clients that compare specs, it contains only fields that
/// they have sent.
pub fn references(files: &[FileRef], kind: PayloadKind, defaults: Defaults) -> Json {
    let (id, name) = match kind {
        PayloadKind::Secret => ("SecretID", "SecretName"),
        PayloadKind::Config => ("ConfigID", "ConfigName"),
    };
    list(files.iter().filter(|file| file.kind == kind), |file| {
        let shown = Object::new()
            .with("Name", &file.target)
            .with("UID", file.uid.to_string())
            .with("GID", file.gid.to_string())
            .with("Mode", file.mode);
        let on_update = (file.on_update != OnUpdate::Restart).then(|| file.on_update.to_string());
        Object::new()
            .with("File", shown)
            .with(id, file.id.to_string())
            .with(name, &file.source)
            .with(if defaults == Defaults::Shown { "Version" } else { "_version" }, file.version)
            .with_some("OnUpdate", on_update)
            .with_some("Env", file.env.as_ref().map(ToString::to_string))
    })
}
