//! Selects the agent's variables that configure NCCL, libfabric, Hugging Face and PyTorch for the
//! stages of its node.

use std::sync::LazyLock;

use runyard_runtime::environment::is_credential_name;

/// NCCL's configuration file.
const NCCL_CONF: &str = "/etc/nccl.conf";
const NCCL_INTERFACE: &str = "NCCL_SOCKET_IFNAME";

/// Returns the operator's settings, without anything that may be a credential. Read once.
pub(super) fn operator_settings() -> &'static [(String, String)] {
    static SETTINGS: LazyLock<Vec<(String, String)>> = LazyLock::new(|| {
        let as_text = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
            Some((name.into_string().ok()?, value.into_string().ok()?))
        };
        let file = std::env::var_os("NCCL_CONF_FILE").unwrap_or_else(|| NCCL_CONF.into());
        let nccl_conf = std::fs::read_to_string(file).unwrap_or_default();
        select(std::env::vars_os().filter_map(as_text), &nccl_conf)
    });
    &SETTINGS
}

/// Returns the MLflow server that the operator has chosen for stages, if any. Read once.
pub(super) fn operator_mlflow_uri() -> Option<&'static str> {
    static URI: LazyLock<Option<String>> =
        LazyLock::new(|| std::env::var("MLFLOW_TRACKING_URI").ok());
    URI.as_deref()
}

fn select(
    variables: impl Iterator<Item = (String, String)>,
    nccl_conf: &str,
) -> Vec<(String, String)> {
    let is_passed = |(name, value): &(String, String)| {
        is_setting(name) && !value.is_empty() && !is_credential(name, value)
    };
    let mut settings: Vec<_> = variables.filter(is_passed).collect();

    // NCCL prefers a variable to its file, so Runyard's default would otherwise beat the file.
    let interface = |line: &str| {
        let value = line.strip_prefix(NCCL_INTERFACE)?.strip_prefix('=')?;
        Some((NCCL_INTERFACE.to_owned(), value.trim().to_owned()))
    };
    if !settings.iter().any(|(name, _)| name == NCCL_INTERFACE) {
        settings.extend(nccl_conf.lines().find_map(interface));
    }
    settings
}

fn is_setting(name: &str) -> bool {
    let has_prefix = ["NCCL_", "FI_", "HF_"].iter().any(|prefix| name.starts_with(prefix));
    let is_shell_name = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    (has_prefix && is_shell_name) || name == "TORCH_HOME"
}

/// Returns whether a variable may hold a credential.
pub(super) fn is_credential(name: &str, value: &str) -> bool {
    // A URL can carry a credential before its host or in its query.
    let in_url = value.split_once("://").is_some_and(|(_, rest)| rest.contains(['@', '?']));
    is_credential_name(name) || in_url || value.starts_with("hf_")
}

/// Returns whether a setting names a cache directory.
pub(super) fn is_cache_directory(name: &str) -> bool {
    matches!(name, "HF_HOME" | "TORCH_HOME")
        || (name.starts_with("HF_") && name.ends_with("_CACHE"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(all: &[(&str, &str)], nccl_conf: &str) -> Vec<String> {
        let all = all.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        select(all, nccl_conf).iter().map(|(name, value)| format!("{name}={value}")).collect()
    }

    #[test]
    fn library_settings_are_passed_but_credentials_are_not() {
        let passed = [
            ("NCCL_IB_PKEY", "1"),
            ("FI_PROVIDER", "efa"),
            ("HF_ENDPOINT", "https://mirror.example"),
            ("TORCH_HOME", "/data/torch"),
        ];
        assert_eq!(selected(&passed, "").len(), passed.len());
        let withheld = [
            ("HF_TOKEN", "x"),
            ("HF_TOKEN_PATH", "/root/token"),
            ("HF_Client_Secret", "x"),
            ("NCCL_PASSWORD", "x"),
            ("HF_API_KEY", "x"),
            ("HF_LOGIN", "hf_abcdef"),
            ("HF_ENDPOINT", "https://me:pw@mirror.example"),
            ("HF_INFERENCE_ENDPOINT", "https://mirror.example/?sig=1"),
            ("HF_HOME", ""),
            ("HF_a.b", "x"),
            ("AWS_REGION", "x"),
        ];
        assert_eq!(selected(&withheld, ""), [""; 0]);
    }

    #[test]
    fn interface_from_nccl_conf_applies_unless_the_variable_is_set() {
        let conf = "#NCCL_SOCKET_IFNAME=old\nNCCL_DEBUG=INFO\nNCCL_SOCKET_IFNAME==ib0\n";
        assert_eq!(selected(&[], conf), ["NCCL_SOCKET_IFNAME==ib0"]);
        assert_eq!(selected(&[(NCCL_INTERFACE, "eth")], conf), ["NCCL_SOCKET_IFNAME=eth"]);
    }
}
