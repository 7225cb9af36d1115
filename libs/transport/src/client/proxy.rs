//! Tunnels connections through an HTTP proxy set by `HTTPS_PROXY`, `ALL_PROXY` and `NO_PROXY`,
//! which are interpreted as curl does. Only `http://` proxies are supported. With any other kind,
//! the client connects directly.

use std::error::Error;
use std::io;
use std::sync::{LazyLock, Once};

use http::Uri;
use http::uri::Scheme;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use tokio::net::TcpStream;
use tower::Service as _;

use super::address::DialAddress;

/// A proxy and the destination to reach through it.
#[derive(Debug)]
pub(super) struct Proxy {
    server: Intercept,
    destination: Uri,
}

impl Proxy {
    /// Returns the proxy that the environment configures for `address`. Loopback addresses never
    /// use one.
    pub(super) fn for_address(address: &DialAddress) -> Option<Self> {
        static RULES: LazyLock<Matcher> = LazyLock::new(Matcher::from_env);
        Self::from_rules(&RULES, address)
    }

    fn from_rules(rules: &Matcher, address: &DialAddress) -> Option<Self> {
        let destination: Uri = format!("https://{address}").parse().ok()?;
        if address.is_loopback() {
            return None;
        }

        let server = rules.intercept(&destination)?;
        if server.uri().scheme() != Some(&Scheme::HTTP) {
            static WARNING: Once = Once::new();
            WARNING.call_once(|| {
                tracing::warn!(proxy = %server.uri(), "only `http://` proxies are supported; connecting directly");
            });
            return None;
        }
        Some(Self { server, destination })
    }

    /// Opens a tunnel with `CONNECT`. From then on the proxy only forwards bytes.
    pub(super) async fn connect(&self) -> io::Result<TcpStream> {
        let mut tunnel = Tunnel::new(self.server.uri().clone(), HttpConnector::new());
        if let Some(credentials) = self.server.basic_auth() {
            tunnel = tunnel.with_auth(credentials.clone());
        }

        let connected = tunnel.call(self.destination.clone()).await;
        connected.map(hyper_util::rt::TokioIo::into_inner).map_err(|error| {
            let cause = error.source().map_or_else(String::new, |cause| format!(" ({cause})"));
            io::Error::other(format!(
                "cannot connect through proxy {}: {error}{cause}",
                self.server.uri()
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    fn address(text: &str) -> DialAddress {
        DialAddress::parse(text).expect("an address")
    }

    #[test]
    fn loopback_and_no_proxy_hosts_bypass_the_proxy() {
        let rules =
            Matcher::builder().https("http://proxy:3128").no("example.org,10.0.0.0/8").build();
        for direct in ["localhost", "127.0.0.1:9", "[::1]", "ci.example.org", "10.1.2.3"] {
            assert!(Proxy::from_rules(&rules, &address(direct)).is_none(), "{direct}");
        }
        assert!(Proxy::from_rules(&rules, &address("ci.example.com")).is_some());
        assert!(
            Proxy::from_rules(&Matcher::builder().build(), &address("ci.example.com")).is_none()
        );
    }

    #[test]
    fn unsupported_proxy_scheme_falls_back_to_direct_connection() {
        for (proxy, is_used) in [
            ("socks5://proxy:1080", false),
            ("socks5h://proxy:1080", false),
            ("https://proxy:3129", false),
            ("http://proxy:3128", true),
            ("proxy:3128", true),
        ] {
            let rules = Matcher::builder().all(proxy).build();
            assert_eq!(
                Proxy::from_rules(&rules, &address("ci.example.com")).is_some(),
                is_used,
                "{proxy}"
            );
        }
    }

    #[tokio::test]
    async fn proxy_connect_sends_host_name_and_tunnels_following_bytes() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("bound");
        let at = format!("http://me:secret@{}", listener.local_addr().expect("an address"));
        let proxy =
            Proxy::from_rules(&Matcher::builder().https(at).build(), &address("ci.example.com"));
        let proxy = proxy.expect("one is named");
        for answer in ["HTTP/1.1 200 OK\r\n\r\n", "HTTP/1.1 403 Forbidden\r\n\r\n"] {
            let served = async {
                let (mut stream, _) = listener.accept().await.expect("called");
                let mut asked = vec![0; 1_024];
                let length = stream.read(&mut asked).await.expect("read");
                let asked = String::from_utf8_lossy(&asked[..length]).to_lowercase();
                assert!(asked.starts_with("connect ci.example.com:7443 http/1.1\r\n"), "{asked}");
                assert!(asked.contains("proxy-authorization: basic "), "{asked}");
                stream.write_all(answer.as_bytes()).await.expect("answered");
                stream
            };
            let (connected, mut other) = tokio::join!(proxy.connect(), served);
            match connected {
                Ok(mut stream) => {
                    other.write_all(b"!").await.expect("sent");
                    assert_eq!(stream.read_u8().await.expect("handed on"), b'!');
                }
                Err(error) => {
                    let error = error.to_string();
                    assert!(
                        answer.contains("403") && error.contains("through proxy http://127"),
                        "{error}"
                    );
                    assert!(!error.contains("secret"), "{error}");
                }
            }
        }
    }
}
