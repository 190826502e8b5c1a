//! Chooses the proxy for a request from the daemon's environment, with the rules that Docker has from Go.

use std::net::IpAddr;
use std::sync::LazyLock;

use ipnet::IpNet;
use reqwest::Url;

use crate::reference::split_port;
use crate::registry::policy::is_loopback;

pub(crate) static PROXIES: LazyLock<Proxies> = LazyLock::new(|| Proxies::read(|name| std::env::var(name).ok()));

pub(crate) struct Proxies {
    http: Option<Url>,
    https: Option<Url>,
    /// The entries of `NO_PROXY`, in lower case.
    exceptions: Vec<String>,
}

impl Proxies {
    fn read(variable: impl Fn(&str) -> Option<String>) -> Self {
        let value = |name: &str| {
            [name, &name.to_ascii_lowercase()].into_iter().filter_map(&variable).find(|value| !value.trim().is_empty())
        };
        let proxy = |name: &str| {
            let text = value(name).or_else(|| value("ALL_PROXY"))?;
            let url =
                if text.contains("://") { text.trim().parse() } else { format!("http://{}", text.trim()).parse() };
            url.inspect_err(|error| tracing::warn!(variable = name, %error, "invalid proxy ignored")).ok()
        };
        let list = value("NO_PROXY").unwrap_or_default().to_ascii_lowercase();
        let exceptions = list.split([',', ' ']).filter(|entry| !entry.is_empty()).map(str::to_owned).collect();
        Self { http: proxy("HTTP_PROXY"), https: proxy("HTTPS_PROXY"), exceptions }
    }

    /// Returns the proxy for a URL, or `None` for a direct connection.
    pub(crate) fn of(&self, url: &Url) -> Option<&Url> {
        let (host, port) = (url.host_str()?, url.port_or_known_default()?);
        let is_direct = is_loopback(host) || self.exceptions.iter().any(|entry| covers(entry, host, port));
        if url.scheme() == "https" { &self.https } else { &self.http }.as_ref().filter(|_| !is_direct)
    }

    /// Returns the address of that proxy without its password, for messages.
    pub(crate) fn name_for(&self, url: &Url) -> Option<String> {
        let proxy = self.of(url)?;
        Some(format!("{}:{}", proxy.host_str()?, proxy.port_or_known_default()?))
    }
}

/// Returns whether an entry of `NO_PROXY` names this server.
fn covers(entry: &str, host: &str, port: u16) -> bool {
    let address = |text: &str| text.trim_matches(['[', ']']).parse::<IpAddr>().ok();
    if let Some(network) = entry.parse::<IpNet>().ok().or_else(|| address(entry).map(IpNet::from)) {
        return address(host).is_some_and(|host| network.contains(&host));
    }
    let (name, wanted_port) = split_port(entry);
    let is_below = |domain: &str| host.strip_suffix(domain).is_some_and(|rest| rest.ends_with('.'));
    let is_named = match (address(name), name.strip_prefix("*.")) {
        (Some(wanted), _) => address(host) == Some(wanted),
        (None, Some(domain)) => is_below(domain),
        // Unlike in Go, `.example.org` also names example.org itself, as it did in earlier releases.
        (None, None) => name == "*" || host == name.trim_start_matches('.') || is_below(name.trim_start_matches('.')),
    };
    is_named && wanted_port.is_none_or(|wanted| wanted.parse() == Ok(port))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn proxy_of(url: &str, variables: &[(&str, &str)]) -> Option<String> {
        let value = |name: &str| variables.iter().find(|(own, _)| *own == name).map(|(_, value)| (*value).to_owned());
        Proxies::read(value).name_for(&url.parse().unwrap())
    }

    #[test]
    fn no_proxy_takes_domains_stars_ports_and_networks() {
        for (entry, url, is_direct) in [
            ("example.test", "https://hub.example.test", true),
            ("example.test", "https://badexample.test", false),
            (".example.test", "https://hub.example.test", true),
            ("*.example.test", "https://hub.example.test", true),
            ("*.example.test", "https://example.test", false),
            ("a.test, HUB.example.test:5000", "https://hub.example.test:5000", true),
            ("hub.example.test:5000", "https://hub.example.test", false),
            ("hub.example.test:443", "https://hub.example.test", true),
            ("10.0.0.0/8", "https://10.1.2.3:5000", true),
            ("10.1.2.3:5000", "https://10.1.2.3:5001", false),
            ("fd00::1", "https://[fd00::1]:5000", true),
            ("[fd00::1]:5000", "https://[fd00::1]:5000", true),
            ("*", "https://hub.example.test", true),
            ("", "https://127.0.0.1:5000", true),
        ] {
            let proxy = proxy_of(url, &[("HTTPS_PROXY", "proxy.test:3128"), ("NO_PROXY", entry)]);
            assert_eq!(proxy.is_none(), is_direct, "{entry} for {url}");
        }
    }

    #[test]
    fn each_scheme_has_its_proxy_and_messages_lack_the_password() {
        let variables = [("http_proxy", "http://plain.test"), ("HTTPS_PROXY", "http://me:secret@safe.test:3128")];
        assert_eq!(proxy_of("http://hub.test", &variables).as_deref(), Some("plain.test:80"));
        assert_eq!(proxy_of("https://hub.test", &variables).as_deref(), Some("safe.test:3128"));
    }
}
