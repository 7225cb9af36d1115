//! Parses server addresses: `host`, `host:port` or `[::1]:port`.

use std::fmt;

use super::{DEFAULT_PORT, DialError};

/// A host and port to connect to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct DialAddress {
    host: String,
    port: u16,
}

impl DialAddress {
    /// Parses an address. A leading `https://` and a trailing `/` are stripped, because users paste
    /// URLs from the browser.
    pub(super) fn parse(text: &str) -> Result<Self, DialError> {
        let invalid = |reason| DialError::Address {
            address: text.chars().take(120).flat_map(char::escape_default).collect(),
            reason,
        };

        let trimmed = text.trim();
        let trimmed = trimmed.strip_prefix("https://").unwrap_or(trimmed);
        let trimmed = trimmed.strip_suffix('/').unwrap_or(trimmed);
        if trimmed.contains("://") {
            return Err(invalid("only https is supported"));
        }

        let authority: http::uri::Authority =
            trimmed.parse().map_err(|_| invalid("expected host or host:port"))?;
        if authority.as_str().contains('@') {
            return Err(invalid("it must not contain a user name or token"));
        }

        let host = authority.host();
        let host = host.strip_prefix('[').and_then(|h| h.strip_suffix(']')).unwrap_or(host);
        let port_text = authority.as_str().strip_prefix(authority.host()).unwrap_or_default();
        let port = match port_text.strip_prefix(':') {
            None => DEFAULT_PORT,
            Some(digits) => digits
                .parse()
                .ok()
                .filter(|port| *port > 0)
                .ok_or_else(|| invalid("the port must be a number from 1 to 65535"))?,
        };
        if host.is_empty() {
            return Err(invalid("expected host or host:port"));
        }
        Ok(Self { host: host.into(), port })
    }

    /// Returns whether the host is a DNS name rather than an IP address.
    pub(super) fn is_dns_name(&self) -> bool {
        self.host.parse::<std::net::IpAddr>().is_err()
    }

    /// Returns whether the host is `localhost` or a loopback address.
    pub(super) fn is_loopback(&self) -> bool {
        let address = self.host.parse::<std::net::IpAddr>();
        address.map_or(self.host == "localhost", |address| address.is_loopback())
    }

    pub(super) fn host_and_port(&self) -> (&str, u16) {
        (&self.host, self.port)
    }
}

impl fmt::Display for DialAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_address_notations_are_parsed() {
        for (text, shown) in [
            ("ci", "ci:7443"),
            ("ci.example.org:9", "ci.example.org:9"),
            (" 10.0.0.7:7443\n", "10.0.0.7:7443"),
            ("[::1]", "[::1]:7443"),
            ("[fd00::7]:80", "[fd00::7]:80"),
            ("https://ci.example.org:7443/", "ci.example.org:7443"),
        ] {
            assert_eq!(DialAddress::parse(text).expect(text).to_string(), shown);
        }
    }

    #[test]
    fn a41_bad_addresses_are_refused_with_the_reason() {
        for bad in [
            "",
            "a b",
            "ci:0",
            "ci:99999",
            "ci:x",
            "ci:",
            ":7443",
            "http://ci",
            "ftp://ci:1",
            "token@ci:7443",
            "ci:1/path",
            "::1",
        ] {
            assert!(matches!(DialAddress::parse(bad), Err(DialError::Address { .. })), "{bad}");
        }
    }
}
