//! `runyard cert rotate --authority`: replaces the cluster's certificate authority (CA).

use runyard_client::{CommandContext, files, retry};
use runyard_errors::{CliError, Result};
use runyard_proto::v1;

use super::list_certificates;
use crate::commands::external_ca::ExternalCaArgs;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Start a CA rotation: add a new certificate authority, and trust both until `--finish`
    #[arg(long, conflicts_with_all = ["nodes", "coordinators", "all"])]
    authority: bool,
    /// With `--authority`: remove the old CA, once all coordinators and nodes trust the new one
    #[arg(long, requires = "authority")]
    finish: bool,
    /// With `--finish`: proceed even if some nodes may not trust the new CA; those nodes would have
    /// to rejoin
    #[arg(long, requires = "finish")]
    force: bool,
    #[command(flatten)]
    external_ca: ExternalCaArgs,
}

impl Args {
    /// Returns `true` if the arguments ask for a CA rotation.
    pub(super) fn is_requested(&self) -> bool {
        self.authority || self.external_ca.is_given()
    }
}

/// Starts or finishes a CA rotation. In between, both CAs are trusted.
pub(super) async fn rotate(env: &CommandContext, args: Args) -> Result<()> {
    let Args { authority, finish, force, external_ca } = args;
    if external_ca.is_given() && (finish || !authority) {
        return Err(CliError::usage(
            "--ca-cert and --ca-key require --authority and cannot be used with --finish",
        ));
    }

    let mut request = v1::RotateAuthorityRequest { finish, force, ..Default::default() };
    if let Some((certificates, key)) = external_ca.into_files() {
        request.certificates_pem = files::read_text(&certificates)?;
        request.key_pem = files::read_secret(&key)?;
    }
    if finish {
        env.confirm("Clients and nodes that trust only the old CA will be locked out. Continue?")?;
    }

    let client = env.client().await?;
    let response = retry(|| {
        let (mut fleet, request) = (client.fleet(), request.clone());
        async move { fleet.rotate_authority(request).await }
    });
    let response = response.await?;

    let mut authorities = list_certificates(env, &client).await?;
    authorities.items.retain(|cert| cert.kind == "authority");
    env.printer.show(&authorities)?;
    let is_only_ca = response.is_alone;
    if is_only_ca {
        env.printer.note(&format!("{} is now the only trusted CA", response.fingerprint));
        return Ok(());
    }

    env.printer.note(
        "both CAs are now trusted. Coordinators and nodes pick up the new CA automatically, and logged-in \
         users with their next command. Distribute it to browsers, Prometheus and clients that use \
         RUNYARD_CA:",
    );
    env.printer.suggest_command("runyard cert ca");
    env.printer.note("once they all have it:");
    env.printer.suggest_command("runyard cert rotate --authority --finish");
    Ok(())
}
