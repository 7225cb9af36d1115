//! Gives the cluster's CAs to a stage that calls a deployment over TLS.

use std::ffi::OsString;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;

use runyard_transport::{AgentIdentity, certificate_to_pem};

use super::WorkerHandle;
use crate::fault::WorkerFailure;
use crate::state_dir::AgentPaths;
use crate::worker_layout;

const VARIABLE: &str = "RUNYARD_GATEWAY_CA";

/// Writes the CAs into the workspace if the stage has the `https` URL of a deployment, and returns
/// the variable that names the file.
pub(super) fn provide(
    paths: &AgentPaths,
    job: &WorkerHandle,
) -> Result<Option<(OsString, OsString)>, WorkerFailure> {
    let is_tls_deployment = |(name, url): (&String, &String)| {
        name.starts_with("RUNYARD_DEPLOYMENT_") && url.starts_with("https://")
    };
    if !job.spec().env.iter().any(is_tls_deployment) {
        return Ok(None);
    }

    let identity = AgentIdentity::load(&paths.identity_file())
        .map_err(|error| WorkerFailure::system_error_from(&error))?;
    let pem: String = identity.trusted_cas().iter().map(certificate_to_pem).collect();

    let file = job.folder(paths).join(worker_layout::WORKSPACE_DIR).join("gateway-ca.pem");
    fs_err::write(&file, pem)
        .and_then(|()| fs_err::set_permissions(&file, Permissions::from_mode(0o644)))
        .map_err(|error| WorkerFailure::system_error_from(&error))?;
    Ok(Some((VARIABLE.into(), file.into())))
}
