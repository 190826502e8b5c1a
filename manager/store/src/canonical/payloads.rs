//! The bytes of secrets and configs.

use rswarm_types::payload::{Content, Payload, PayloadKind, PayloadSpec, Version};

use super::Canonical;

unit_enums! {
    PayloadKind { Secret = 0, Config = 1 }
}

records! {
    PayloadSpec { kind, name, labels }
    Version { number, content, made_at }
    Payload { id, meta, spec, versions, replaced_deploy; updated_by_hand }
}

impl Canonical for Content {
    fn write(&self, out: &mut Vec<u8>) {
        let Self { bytes, is_template } = self;
        (bytes.len() as u64).write(out);
        out.extend_from_slice(bytes);
        is_template.write(out);
    }
}
