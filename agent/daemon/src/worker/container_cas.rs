//! Makes a container trust the host's certificate authorities (CAs) in addition to its image's.

use std::ffi::OsString;
use std::fs::Permissions;
use std::io;
use std::os::unix::fs::PermissionsExt as _;

use runyard_proto::agent::WorkerSpec;
use runyard_runtime::host_cas::SYSTEM_BUNDLES;
use runyard_runtime::workspace::Workspace;

use super::shell_words::shell_script;

/// The variables by which OpenSSL, Go, uv, pip, requests, curl, git and Node find their CAs.
const VARIABLES: [&str; 5] = [
    "SSL_CERT_FILE",
    "REQUESTS_CA_BUNDLE",
    "CURL_CA_BUNDLE",
    "GIT_SSL_CAINFO",
    "NODE_EXTRA_CA_CERTS",
];

/// Wraps a container's command in a script that joins `host_cas` and the image's CAs in one file.
/// A stage that sets one of [`VARIABLES`] has chosen its own.
pub(super) fn wrap(
    argv: Vec<OsString>,
    spec: &WorkerSpec,
    host_cas: &str,
    workspace: &Workspace,
) -> io::Result<Vec<OsString>> {
    let mut declared = spec.env.keys().chain(&spec.secrets);
    if host_cas.is_empty() || declared.any(|name| VARIABLES.contains(&name.as_str())) {
        return Ok(argv);
    }

    let [host_file, joined_file] =
        ["host-cas.pem", "cas.pem"].map(|name| workspace.start_marker().with_file_name(name));
    fs_err::write(&host_file, host_cas)?;
    fs_err::set_permissions(&host_file, Permissions::from_mode(0o644))?;

    let named = VARIABLES.map(|name| format!(r#""${name}""#)).join(" ");
    let exports = VARIABLES.map(|name| format!(r#"{name}="$2""#)).join(" ");
    let bundles = SYSTEM_BUNDLES.join(" ");
    let script = format!(
        r#"(for file in "$1" {named} {bundles}; do [ -f "$file" ] && cat "$file"; echo; done) >"$2" &&
export {exports}; shift 2; exec "$@""#
    );
    Ok(shell_script(&script, [host_file.into(), joined_file.into()].into_iter().chain(argv)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_trusts_the_cas_of_host_and_image_unless_the_stage_chooses() {
        let dir = tempfile::tempdir().expect("a folder");
        fs_err::create_dir(dir.path().join("run")).expect("made");
        let image_file = dir.path().join("image.pem");
        fs_err::write(&image_file, "image").expect("written");
        let trusted = |spec: &WorkerSpec, host_cas| {
            let show = shell_script(r#"cat "$REQUESTS_CA_BUNDLE""#, [""; 0]);
            let argv = wrap(show, spec, host_cas, &Workspace::open(dir.path())).expect("wrapped");
            let mut command = std::process::Command::new(&argv[0]);
            command.args(&argv[1..]).env_clear().env("REQUESTS_CA_BUNDLE", &image_file);
            String::from_utf8_lossy(&command.output().expect("it runs").stdout).into_owned()
        };

        let mut spec = WorkerSpec::default();
        assert!(trusted(&spec, "host").starts_with("host\n\nimage\n"));
        assert_eq!(trusted(&spec, ""), "image");
        spec.env.insert("SSL_CERT_FILE".into(), "own.pem".into());
        assert_eq!(trusted(&spec, "host"), "image");
    }
}
