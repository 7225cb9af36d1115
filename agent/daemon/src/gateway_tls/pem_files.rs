//! Reads and checks a certificate chain and its key.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use runyard_text::{InvalidText, decode_text};
use rustls::client::verify_server_name;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::ParsedCertificate;
use rustls::sign::CertifiedKey;

/// Maximum size of a PEM file. A long chain has a few kilobytes.
const FILE_BYTES_MAX: u64 = 1 << 20;
const DAMAGED: &str = "its PEM text is damaged or incomplete; copy the file again";

/// Why a gateway's certificate or key cannot be used. It never quotes the file, which may be a key.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot use `{}` for the gateway's TLS: {problem}", path.display())]
pub struct GatewayTlsError {
    path: PathBuf,
    problem: String,
}

fn unusable(path: &Path, problem: impl ToString) -> GatewayTlsError {
    GatewayTlsError { path: path.to_owned(), problem: problem.to_string() }
}

/// The files of a gateway's certificate.
#[derive(Debug, Clone)]
pub(super) struct PemFiles {
    pub(super) chain: PathBuf,
    pub(super) key: PathBuf,
    /// The host for which the certificate must be valid.
    pub(super) required_host: Option<String>,
}

impl PemFiles {
    /// Reads both files and checks that they belong together. Blocks.
    pub(super) fn load(&self) -> Result<CertifiedKey, GatewayTlsError> {
        let chain = read_chain(&self.chain)?;
        let key = any_supported_type(&read_key(&self.key)?).map_err(|_| {
            unusable(&self.key, "the key must be RSA of 2048 to 4096 bits, P-256, P-384 or Ed25519")
        })?;
        let certified = CertifiedKey::new(chain, key);

        let problem = match (certified.keys_match(), &self.required_host) {
            (Err(rustls::Error::InconsistentKeys(_)), _) => format!(
                "its first certificate does not match the key in `{}`; use that certificate's key, \
                 and put the server's certificate before its issuers",
                self.key.display()
            ),
            (Err(error), _) => {
                format!("its first certificate is not valid X.509 version 3 ({error}); reissue it")
            }
            (Ok(()), Some(host)) if !is_valid_for(&certified, host) => format!(
                "the certificate is not valid for `{host}`; use one of its subject alternative \
                 names in --gateway-url"
            ),
            (Ok(()), _) => return Ok(certified),
        };
        Err(unusable(&self.chain, problem))
    }
}

/// Returns whether clients accept the certificate's names for `host`.
pub(super) fn is_valid_for(certified: &CertifiedKey, host: &str) -> bool {
    let leaf = certified.end_entity_cert().and_then(ParsedCertificate::try_from);
    match (leaf, ServerName::try_from(host)) {
        (Ok(leaf), Ok(name)) => verify_server_name(&leaf, &name).is_ok(),
        _ => false,
    }
}

fn read_chain(path: &Path) -> Result<Vec<CertificateDer<'static>>, GatewayTlsError> {
    let text = read_pem(path)?;
    match CertificateDer::pem_slice_iter(text.as_bytes()).collect::<Result<Vec<_>, _>>() {
        Ok(chain) if chain.is_empty() => Err(unusable(
            path,
            "it has no `BEGIN CERTIFICATE` section; name the certificate chain in PEM format",
        )),
        Ok(chain) => Ok(chain),
        Err(_) => Err(unusable(path, DAMAGED)),
    }
}

fn read_key(path: &Path) -> Result<PrivateKeyDer<'static>, GatewayTlsError> {
    let text = read_pem(path)?;
    if text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED") {
        return Err(unusable(path, "the key has a passphrase; remove it with `openssl pkey`"));
    }

    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| match error {
        pem::Error::NoItemsFound => {
            unusable(path, "it has no `BEGIN PRIVATE KEY` section; name the key in PEM format")
        }
        _ => unusable(path, DAMAGED),
    })
}

/// Reads PEM text and undoes what editors and `cat` do to it: indentation, and a byte order mark or a
/// missing line break between sections. The parser would silently skip such a section.
fn read_pem(path: &Path) -> Result<String, GatewayTlsError> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| unusable(path, error))?;
    let text = decode_text(&bytes).unwrap_or_else(InvalidText::into_lossy);
    if text.contains('\0') || bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(unusable(path, "it is not PEM text; convert DER or PKCS #12 with `openssl`"));
    }

    let text = text.replace('\u{feff}', "").replace("----------", "-----\n-----");
    Ok(text.split(['\r', '\n']).flat_map(|line| [line.trim(), "\n"]).collect())
}
