//! Keys for the tunnels between nodes that share an encrypted network.

use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

/// Public WireGuard key of a node (Curve25519). The private key never leaves the node.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TunnelKey(pub [u8; TunnelKey::BYTES]);

/// Error for a text that is not a WireGuard key in base64.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid tunnel key \"{0}\": must be 32 bytes in base64")]
pub struct NotATunnelKey(String);

impl TunnelKey {
    pub const BYTES: usize = 32;
}

/// Prints the key like `wg show`.
impl fmt::Display for TunnelKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&STANDARD.encode(self.0))
    }
}

impl fmt::Debug for TunnelKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")
    }
}

impl FromStr for TunnelKey {
    type Err = NotATunnelKey;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let bytes = STANDARD.decode(text).ok().and_then(|bytes| bytes.try_into().ok());
        bytes.map(Self).ok_or_else(|| NotATunnelKey(text.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_written_as_wireguard_writes_it() {
        let key = TunnelKey([0xff; 32]);
        assert_eq!(key.to_string(), "//////////////////////////////////////////8=");
        assert_eq!(key.to_string().parse(), Ok(key));
        for wrong in ["", "//////////////////////////////////////////8", "AAAA", "not base64"] {
            assert_eq!(wrong.parse::<TunnelKey>(), Err(NotATunnelKey(wrong.to_owned())));
        }
    }
}
