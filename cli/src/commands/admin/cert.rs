//! `runyard cert`: lists certificates with their expiry dates, and rotates them.
//!
//! A certificate's `until_ms` is its expiry time, and `authority` the fingerprint of its CA.

mod rotate_ca;

use std::time::{Duration, Instant};

use runyard_client::{Client, CommandContext, retry, updated_authorities};
use runyard_errors::{CliError, ExitOutcome, Result};
use runyard_output::{Cell, Column, Printable, RenderOptions, Table};
use runyard_proto::v1;
use runyard_types::states::{Liveness, PeerRole};
use serde_json::{Value, json};

/// Timeout for a node to reconnect with its renewed certificate.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Number of fingerprint digits shown to distinguish CAs.
const SHORT_FINGERPRINT_LEN: usize = 12;

/// Arguments of `runyard cert`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: CertCommand,
}

#[derive(Debug, clap::Subcommand)]
enum CertCommand {
    /// List the certificates of the CA, the coordinators (client-facing and peer), the nodes and
    /// their gateways; all renew automatically except the CA's and those of `agent --gateway-cert`
    Ls,
    /// Print the CA certificate (PEM) for browsers, Prometheus and other clients that must trust
    /// the cluster; prints both CAs during a rotation
    Ca,
    /// Renew node and coordinator certificates now, or replace the cluster's CA; running work
    /// continues
    Rotate(RotateArgs),
}

#[derive(Debug, clap::Args)]
struct RotateArgs {
    /// Nodes whose certificates to renew
    #[arg(value_name = "NODE", required_unless_present_any = ["all", "coordinators", "authority"])]
    nodes: Vec<String>,
    /// Renew the certificates of this coordinator, by its ID from `cluster status`; may be repeated
    #[arg(long = "coordinator", value_name = "ID")]
    coordinators: Vec<String>,
    /// Renew the certificates of all coordinators and all connected nodes
    #[arg(long, conflicts_with_all = ["nodes", "coordinators"])]
    all: bool,
    #[command(flatten)]
    authority: rotate_ca::Args,
}

/// Runs a `runyard cert` subcommand.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    match args.verb {
        CertCommand::Ls => {
            let certificates = list_certificates(env, &env.read_only_client().await?).await?;
            env.printer.show(&certificates)?;
        }
        CertCommand::Ca => {
            let configured_ca = env.connection()?.ca;
            let client = env.read_only_client().await?;
            let status = client.read(|client| {
                let mut fleet = client.fleet();
                async move { fleet.status(v1::StatusRequest {}).await }
            });

            let trusted = updated_authorities(&configured_ca, &status.await?.authorities_der);
            let pem: String = trusted.iter().map(runyard_transport::certificate_to_pem).collect();
            env.printer.write_stdout(pem.as_bytes())?;
        }
        CertCommand::Rotate(RotateArgs { authority, .. }) if authority.is_requested() => {
            rotate_ca::rotate(env, authority).await?;
        }
        CertCommand::Rotate(rotate) => renew(env, rotate).await?,
    }
    Ok(ExitOutcome::OK)
}

/// Fetches all certificates. Warns on stderr about coordinators that could not report theirs.
async fn list_certificates(env: &CommandContext, client: &Client) -> Result<CertificateList> {
    let response = client.read(|client| {
        let mut fleet = client.fleet();
        async move { fleet.list_certificates(v1::ListCertificatesRequest {}).await }
    });
    let v1::ListCertificatesResponse { index, items } = response.await?;

    // `trouble` says why a coordinator could not report, and is otherwise empty.
    let (unreported, items): (Vec<_>, Vec<_>) =
        items.into_iter().partition(|cert| !cert.trouble.is_empty());
    for cert in unreported {
        env.printer.warn(&format!("coordinator {} at {}: {}", cert.peer, cert.name, cert.trouble));
    }
    Ok(CertificateList { index, items })
}

async fn renew(env: &CommandContext, rotate: RotateArgs) -> Result<()> {
    let client = env.client().await?;
    let RotateArgs { mut nodes, mut coordinators, all, .. } = rotate;
    if all {
        coordinators = reachable_coordinators(env, &client).await?;
    }

    // Renew one coordinator at a time, so that after a failure the rest keep their current
    // certificates.
    for peer in &coordinators {
        request_renewal(&client, /* name */ String::new(), peer.clone()).await?;
    }

    if all {
        let node_list = retry(|| {
            let mut fleet = client.fleet();
            async move { fleet.list_nodes(v1::ListNodesRequest {}).await }
        })
        .await?;
        let (available, unavailable): (Vec<_>, Vec<_>) =
            node_list.items.into_iter().partition(|node| node.liveness == Liveness::Ready);
        for node in unavailable {
            env.printer.warn(&format!(
                "skipped {}: the node is {}",
                node.name,
                super::nodes::shown_liveness(&node)
            ));
        }
        nodes = available.into_iter().map(|node| node.name).collect();
    }

    // Send the request to every node before waiting for any of them.
    let mut pending = Vec::new();
    for name in &nodes {
        pending
            .push((name, request_renewal(&client, name.clone(), /* peer */ String::new()).await?));
    }
    let deadline = Instant::now() + RENEWAL_TIMEOUT;
    for (name, old_expiry_ms) in pending {
        wait_for_cert_renewal(&client, name, old_expiry_ms, deadline).await?;
    }

    let mut renewed = list_certificates(env, &client).await?;
    renewed.items.retain(|cert| {
        coordinators.contains(&cert.peer) || (cert.kind == "node" && nodes.contains(&cert.name))
    });
    env.printer.show(&renewed)
}

/// Returns the IDs of the reachable coordinators. Warns on stderr about unreachable or halted ones.
async fn reachable_coordinators(env: &CommandContext, client: &Client) -> Result<Vec<String>> {
    let status = client.read(|client| {
        let mut fleet = client.fleet();
        async move { fleet.status(v1::StatusRequest {}).await }
    });
    let mut peers = status.await?.peers;
    peers.retain(|peer| peer.role != PeerRole::Removed);

    // `silent_ms` is set only while a coordinator is out of contact.
    let (unavailable, available): (Vec<_>, Vec<_>) = peers
        .into_iter()
        .partition(|peer| peer.silent_ms.is_some() || peer.role == PeerRole::Halted);
    for peer in unavailable {
        env.printer.warn(&format!("skipped {}: the coordinator is unavailable", peer.id));
    }
    Ok(available.into_iter().map(|peer| peer.id).collect())
}

/// Asks the node `name` or the coordinator `peer` to renew its certificate; the other is empty. For a
/// node, returns the expiry time (ms) of the certificate it had before.
async fn request_renewal(client: &Client, name: String, peer: String) -> Result<u64> {
    let response = retry(|| {
        let request = v1::RotateCertificateRequest { name: name.clone(), peer: peer.clone() };
        let mut fleet = client.fleet();
        async move { fleet.rotate_certificate(request).await }
    });
    Ok(response.await?.until_ms)
}

/// Waits until the node has opened a session with a certificate that expires after `old_expiry_ms`.
async fn wait_for_cert_renewal(
    client: &Client,
    name: &str,
    old_expiry_ms: u64,
    deadline: Instant,
) -> Result<()> {
    loop {
        let node = retry(|| {
            let (mut fleet, name) = (client.fleet(), name.to_owned());
            async move { fleet.get_node(v1::GetNodeRequest { name }).await }
        })
        .await?;

        if node.certificate_until_ms > old_expiry_ms {
            return Ok(());
        }
        if Instant::now() >= deadline {
            return Err(CliError::failed(format!(
                "timed out waiting for {name} to renew its certificate"
            ))
            .help(format!("check its log with `runyard logs {name} --system`")));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

struct CertificateList {
    /// Raft log index of the state that was read.
    index: u64,
    items: Vec<v1::Certificate>,
}

impl Printable for CertificateList {
    fn json(&self) -> Result<Value> {
        let items = self.items.iter().map(|cert| {
            json!({
                "kind": cert.kind,
                "name": cert.name,
                "fingerprint": cert.fingerprint,
                "until_ms": cert.until_ms,
                "authority": cert.authority,
                "peer": cert.peer,
            })
        });
        let items: Vec<Value> = items.collect();
        Ok(json!({ "api_version": "runyard.v1", "index": self.index, "items": items }))
    }

    fn names(&self) -> Vec<String> {
        self.items.iter().map(|cert| cert.name.clone()).filter(|name| !name.is_empty()).collect()
    }

    fn table(&self, options: &RenderOptions) -> Table {
        let has_single_ca = self.items.iter().filter(|cert| cert.kind == "authority").count() < 2;
        let columns = [
            Column::new("KIND"),
            Column::new("NAME"),
            Column::untruncated("UNTIL"),
            Column::wide_only_if("AUTHORITY", has_single_ca),
            Column::new("FINGERPRINT"),
        ];

        let mut table = Table::new(columns, "");
        let shorten = |pin: &str| pin.get(..SHORT_FINGERPRINT_LEN).unwrap_or(pin).to_owned();
        for cert in &self.items {
            table.row([
                Cell::new(&cert.kind),
                Cell::new(&cert.name),
                Cell::time(options, cert.until_ms),
                Cell::with_csv(shorten(&cert.authority), &cert.authority),
                // Never drop the full fingerprint: `login --pin` needs all of it.
                Cell::new(&cert.fingerprint).with_short_form(Cell::new(shorten(&cert.fingerprint))),
            ]);
        }
        table
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn certificate_fingerprint_is_not_truncated_on_narrow_terminal() {
        let pin = "0123456789abcdef".repeat(4);
        let authority = v1::Certificate {
            kind: "authority".into(),
            name: "lab".into(),
            fingerprint: pin.clone(),
            ..Default::default()
        };
        let options = RenderOptions { now_ms: 0, wide: false, width: Some(80), color: false };
        let shown =
            CertificateList { index: 0, items: vec![authority] }.table(&options).render(&options);
        assert!(shown.contains(&pin), "{shown}");
    }
}
