//! The operator's settings for a gateway's certificate and public URL.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;

use hyper::Uri;
use rustls::pki_types::ServerName;

/// Where a gateway's certificate comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GatewayCertificate {
    /// The operator's PEM files, which may be the same file.
    Files { chain: PathBuf, key: PathBuf },
    /// The cluster's CA.
    Cluster,
}

/// The base URL under which clients reach a gateway. It is displayed without a final slash.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GatewayUrl {
    is_https: bool,
    /// A DNS name, or an IP address without brackets.
    host: String,
    port: Option<u16>,
}

impl GatewayUrl {
    /// Returns the URL of a TLS gateway on `listen`, whose node has the address `advertised`.
    pub(crate) fn https(listen: SocketAddr, advertised: &str) -> Self {
        let host = if listen.ip().is_unspecified() {
            advertised.trim_matches(['[', ']']).to_owned()
        } else {
            listen.ip().to_string()
        };
        Self { is_https: true, host, port: Some(listen.port()) }
    }

    /// Returns whether the scheme is `https`.
    pub fn is_https(&self) -> bool {
        self.is_https
    }

    pub(super) fn host(&self) -> &str {
        &self.host
    }
}

impl FromStr for GatewayUrl {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const EXPECTED: &str = "expected https://HOST[:PORT] or http://HOST[:PORT], without a path";
        let text = text.trim_end_matches('/').to_ascii_lowercase();
        let uri: Uri = text.parse().map_err(|_| EXPECTED)?;
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        ServerName::try_from(host).map_err(|_| EXPECTED)?;

        let is_https = uri.scheme_str() == Some("https");
        let url = Self { is_https, host: host.to_owned(), port: uri.port_u16() };
        // Another scheme, a user, a path or an invalid port would be lost.
        if url.to_string() == text { Ok(url) } else { Err(EXPECTED) }
    }
}

impl fmt::Display for GatewayUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_https { "https://" } else { "http://" })?;
        if self.host.contains(':') {
            write!(f, "[{}]", self.host)?;
        } else {
            f.write_str(&self.host)?;
        }
        self.port.map_or(Ok(()), |port| write!(f, ":{port}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_is_a_scheme_a_host_and_an_optional_port() {
        let parse = |text: &str| text.parse::<GatewayUrl>().map(|url| url.to_string());
        assert_eq!(parse("https://Models.example/").as_deref(), Ok("https://models.example"));
        assert_eq!(parse("http://[fd00::1]:80").as_deref(), Ok("http://[fd00::1]:80"));
        for bad in ["", "a:443", "ftp://a", "https://a/b", "https://me@a", "https://a:99999"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
