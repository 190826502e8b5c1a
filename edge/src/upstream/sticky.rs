//! The cookie that keeps a client with one task.

use http::header::COOKIE;
use http::{HeaderMap, HeaderValue};
use rswarm_types::ServiceId;
use rswarm_types::edge::table::StickyCookie;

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

    /// Returns the mark of the task that a request asks for.
    pub fn wanted(&self, headers: &HeaderMap) -> Option<u64> {
        let cookies = headers.get(COOKIE)?.as_bytes().split(|byte| *byte == b';');
        let mut cookies = cookies.filter_map(|cookie| str::from_utf8(cookie).ok()?.trim().split_once('='));
        u64::from_str_radix(cookies.find(|(name, _)| *name == self.name)?.1, 16).ok()
    }

    /// Returns the value of `Set-Cookie` for the task with this mark.
    pub fn cookie(&self, mark: u64) -> Option<HeaderValue> {
        HeaderValue::try_from(format!("{}={mark:016x}{}", self.name, self.attributes)).ok()
    }
}
