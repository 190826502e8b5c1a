//! The cookie that keeps a client with one task.

use http::{HeaderMap, HeaderValue};
use rswarm_types::ServiceId;
use rswarm_types::edge::table::StickyCookie;

use crate::headers;

/// Task that a client has used before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Affinity {
    /// See [`super::Target::mark`].
    pub mark: u64,
    /// Version of the task if it was a canary, otherwise 0. It keeps the client with the canaries after the task's end.
    pub canary_version: u64,
}

pub struct Sticky {
    name: String,
    attributes: String,
}

impl Sticky {
    pub fn new(cookie: &StickyCookie, service: ServiceId) -> Self {
        let same_site = match &*cookie.same_site {
            "none" => "; SameSite=None",
            "lax" => "; SameSite=Lax",
            "strict" => "; SameSite=Strict",
            _ => "",
        };
        let secure = if cookie.is_secure { "; Secure" } else { "" };
        let http_only = if cookie.is_http_only { "; HttpOnly" } else { "" };
        let name = if cookie.name.is_empty() { format!("_{}", service.short()) } else { cookie.name.clone() };
        Self { name, attributes: format!("; Path=/{secure}{http_only}{same_site}") }
    }

    /// Returns the task that a request asks for.
    pub fn wanted(&self, request: &HeaderMap) -> Option<Affinity> {
        let (_, value) = headers::cookies(request).find(|(name, _)| *name == self.name)?;
        let (mark, version) = value.split_once('-').unwrap_or((value, "0"));
        let number = |text| u64::from_str_radix(text, 16).ok();
        Some(Affinity { mark: number(mark)?, canary_version: number(version)? })
    }

    /// Returns the value of `Set-Cookie` for a task.
    pub fn cookie(&self, Affinity { mark, canary_version }: Affinity) -> Option<HeaderValue> {
        let version = if canary_version == 0 { String::new() } else { format!("-{canary_version:x}") };
        HeaderValue::try_from(format!("{}={mark:016x}{version}{}", self.name, self.attributes)).ok()
    }
}
