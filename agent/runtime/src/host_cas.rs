//! Finds the certificate authorities (CAs) that the host trusts, for programs that bring their own.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// Where distributions keep the file with all trusted CAs.
pub const SYSTEM_BUNDLES: [&str; 5] = [
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/ca-trust/extracted/pem/tls-ca-bundle.pem",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
];
/// Where administrators add CAs on Debian, Red Hat, SUSE and Arch.
const ADDED_CA_FOLDERS: [&str; 4] = [
    "/usr/local/share/ca-certificates",
    "/etc/pki/ca-trust/source/anchors",
    "/etc/pki/trust/anchors",
    "/etc/ca-certificates/trust-source/anchors",
];
/// The old and the new name of uv's switch for the system's CAs.
const UV_SWITCHES: [&str; 2] = ["UV_NATIVE_TLS", "UV_SYSTEM_CERTS"];

fn system_bundle() -> Option<PathBuf> {
    SYSTEM_BUNDLES.into_iter().map(PathBuf::from).find(|path| path.is_file())
}

/// Returns the variables that choose uv's CAs: the operator's, or else those for the system's store.
pub(crate) fn uv_variables() -> Vec<(OsString, OsString)> {
    let names = UV_SWITCHES.into_iter().chain(["UV_TLS_CA_STORE"]);
    let chosen =
        Vec::from_iter(names.filter_map(|name| Some((name.into(), std::env::var_os(name)?))));
    if !chosen.is_empty() || system_bundle().is_none() {
        return chosen;
    }
    UV_SWITCHES.map(|name| (name.into(), "1".into())).into()
}

/// Returns the host's CAs as PEM, or nothing if it has only those of its distribution.
pub fn customized_cas() -> String {
    let has_files =
        |folder: &str| Path::new(folder).read_dir().is_ok_and(|mut it| it.next().is_some());
    let named = ["SSL_CERT_FILE", "REQUESTS_CA_BUNDLE"].into_iter().filter_map(std::env::var_os);
    let mut files = Vec::from_iter(named.map(PathBuf::from));
    if ADDED_CA_FOLDERS.into_iter().any(has_files) {
        files.extend(system_bundle());
    }
    files.dedup();

    let contents = files.iter().filter_map(|file| std::fs::read(file).ok());
    contents.map(|bytes| certificates(&String::from_utf8_lossy(&bytes))).collect()
}

/// Returns only the certificates of a PEM file, which may also hold a private key.
fn certificates(pem: &str) -> String {
    const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
    const END: &str = "-----END CERTIFICATE-----";
    let blocks = pem.split(BEGIN).skip(1).filter_map(|rest| rest.split_once(END));
    blocks.flat_map(|(body, _)| [BEGIN, body, END, "\n"]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn private_keys_are_left_out_of_the_cas() {
        let block = |kind| format!("-----BEGIN {kind}-----\r\nAA==\r\n-----END {kind}-----\n");
        let pem = ["CERTIFICATE", "PRIVATE KEY", "CERTIFICATE"].map(block).concat();
        assert_eq!(
            certificates(&format!("\u{feff}{}", pem.trim())),
            block("CERTIFICATE").repeat(2)
        );
    }

    #[test]
    fn stages_get_a_choice_of_cas_for_uv_if_the_system_has_any() {
        let mut variables = crate::workspace::host_environment().iter();
        let has_choice = variables.any(|(name, _)| name.to_string_lossy().starts_with("UV_"));
        assert!(has_choice || system_bundle().is_none());
    }
}
