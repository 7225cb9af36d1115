//! `runyard cluster`: shows and manages the cluster's coordinators.

mod invite;
mod move_blobs;
mod peers;

pub(crate) use peers::{REHEARSAL_NOTICE, cluster_problems, describe_expiry};

use std::time::{Duration, Instant};

use runyard_client::{Client, CommandContext, retry};
use runyard_errors::{CliError, ExitOutcome, Result};
use runyard_proto::v1;
use runyard_types::states::PeerRole;

use crate::commands::host::recover;

/// Timeout for the chosen coordinator to become leader. Allows for an election on a heavily loaded
/// host.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Arguments of `runyard cluster`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: ClusterCommand,
}

#[derive(Debug, clap::Subcommand)]
enum ClusterCommand {
    /// Show the cluster's coordinators and its leader
    Status,
    /// Add a coordinator; prints the commands to run on its host
    #[command(long_about = "Add a coordinator. Prints the two commands to run on its host.\n\n\
                      The first command contains a single-use token that expires after one hour. \
                      Adding the same host again creates a new token and revokes the previous \
                      one.\n\n\
                      A second coordinator does not vote until a third joins, because a cluster \
                      with two voters cannot tolerate the loss of either.")]
    Add {
        /// Name or address at which the new host is reachable
        #[arg(default_value = "", hide_default_value = true)]
        host: String,
        /// Let a second coordinator vote without a third; losing either one then blocks all writes
        #[arg(long)]
        two: bool,
    },
    /// Move the blobs to a shared directory or an S3 bucket, which several coordinators need
    #[command(long_about = "Move the blobs to a shared directory or an S3 bucket, which several \
                      coordinators need.\n\n\
                      The coordinators keep serving during the copy and restart briefly at the \
                      end. They then use the new location automatically. For a bucket, each needs \
                      the AWS_* variables in its own environment. Ctrl-C does not stop the move; \
                      run the command again to see its progress.")]
    MoveBlobs {
        /// s3://BUCKET/PREFIX, or the path of a shared directory (on NFS, for example) on the
        /// coordinators' hosts; must be empty or not exist yet
        dir: String,
    },
    /// Replace a coordinator with a new one; prints the commands to run on the new host
    #[command(
        long_about = "Replace a lost or retiring coordinator. Prints the two commands to run on \
                      the new host.\n\n\
                      The old coordinator remains a member until the new one has caught up and \
                      votes, and is then removed automatically and permanently. `runyard cluster \
                      status` shows the progress."
    )]
    Replace {
        /// ID of the coordinator to replace, from `cluster status`
        id: String,
        /// Name or address at which the new host is reachable [default: the old coordinator's host]
        #[arg(default_value = "", hide_default_value = true)]
        host: String,
    },
    /// Remove a coordinator from the cluster permanently
    #[command(long_about = "Remove a coordinator from the cluster permanently.\n\n\
                      If two coordinators remain, only the leader votes, so that the cluster \
                      tolerates the loss of the other one.")]
    Remove {
        /// Coordinator ID, from `cluster status`
        id: String,
        /// Keep both remaining coordinators as voters; losing either one then blocks all writes
        #[arg(long)]
        two: bool,
    },
    /// Transfer leadership to another coordinator, for example before maintenance on the leader's
    /// host
    TransferLeader {
        /// ID of the new leader, from `cluster status` [default: chosen by the cluster]
        #[arg(default_value = "", hide_default_value = true)]
        id: String,
    },
    /// Finalize an upgrade: enable the new version's features and rule out a downgrade
    #[command(
        long_about = "Finalize an upgrade: enable the new version's features and rule out a \
                      downgrade.\n\n\
                      Until then, coordinators of both versions work together, and each can be \
                      restarted with the old version. The command fails while a coordinator \
                      still runs the old version, and names that coordinator. It also turns \
                      collection on, if the cluster has never had it."
    )]
    Finalize {
        /// Give no new work to agents older than this version; their running work finishes
        #[arg(long, value_name = "VERSION")]
        oldest_agent: Option<String>,
    },
    /// Recover the cluster from one coordinator after a majority is permanently lost
    #[command(
        long_about = "Recover the cluster from one coordinator after a majority is permanently \
                      lost.\n\n\
                      Stop the surviving coordinator and run this command on its host. It \
                      reports what may be lost and asks for confirmation; without a terminal, \
                      confirm with --yes. The other coordinators are removed permanently; new \
                      ones can join."
    )]
    Recover(recover::Args),
}

/// Runs a `runyard cluster` subcommand.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    match args.verb {
        // Recovery works offline: without a majority the cluster cannot respond.
        ClusterCommand::Recover(args) => return recover::run(args, env).await,
        ClusterCommand::Status => {
            let status = fetch_status(&env.read_only_client().await?).await?;
            let (version, supported) = (status.state_version, status.known_state_version);
            let backups = status.backups.clone().unwrap_or_default();
            peers::show(env, status)?;

            if !backups.trouble.is_empty() {
                env.printer.warn(&format!("the next backup is blocked: {}", backups.trouble));
            }
            if supported > version {
                env.printer.note(&format!(
                    "the state version is {version}, and all coordinators support {supported}; you can still \
                     downgrade until you finalize the upgrade"
                ));
                env.printer.suggest_command("runyard cluster finalize");
            }
        }
        ClusterCommand::Finalize { oldest_agent } => {
            env.confirm("finalize the upgrade? you will no longer be able to downgrade")?;
            let client = env.client().await?;
            let status = retry(|| {
                let (mut fleet, oldest_agent) = (client.fleet(), oldest_agent.clone());
                async move { fleet.finalize(v1::FinalizeRequest { oldest_agent }).await }
            })
            .await?;

            let (version, oldest) = (status.state_version, status.oldest_agent.clone());
            peers::show(env, status)?;
            env.printer.note(&format!("the state version is {version}"));
            if !oldest.is_empty() {
                env.printer.note(&format!("agents older than {oldest} get no new work"));
            }
        }
        ClusterCommand::MoveBlobs { dir } => return move_blobs::move_to(env, dir).await,
        ClusterCommand::Add { host, two } => {
            let client = env.client().await?;
            let invitation = client
                .write(|client| {
                    let (mut fleet, host) = (client.fleet(), host.clone());
                    async move { fleet.add_peer(v1::AddPeerRequest { host, two }).await }
                })
                .await?;

            // `peer` is the host's coordinator ID if it has already joined.
            if !invitation.peer.is_empty() {
                env.printer.note(&format!(
                    "{} is already in the cluster as {}",
                    invitation.host, invitation.peer
                ));
                env.printer.suggest_command("runyard cluster status");
            }
            invite::show(env, &invitation)?;
        }
        ClusterCommand::Replace { id, host } => {
            env.confirm(&format!("replace coordinator {id}? it will then be removed permanently"))?;
            let client = env.client().await?;
            let invitation = client
                .write(|client| {
                    let (mut fleet, id, host) = (client.fleet(), id.clone(), host.clone());
                    async move { fleet.replace_peer(v1::ReplacePeerRequest { id, host }).await }
                })
                .await?;

            if !invitation.peer.is_empty() {
                env.printer.note(&format!("{} has joined to replace {id}", invitation.peer));
            }
            invite::show(env, &invitation)?;
        }
        ClusterCommand::Remove { id, two } => {
            env.confirm(&format!("permanently remove coordinator {id} from the cluster?"))?;
            let client = env.client().await?;
            let status = retry(|| {
                let (mut fleet, id) = (client.fleet(), id.clone());
                async move { fleet.remove_peer(v1::RemovePeerRequest { id, two }).await }
            })
            .await?;
            peers::show(env, status)?;
            env.printer.note(&format!("removed {id}; stop its process and delete its directory"));
        }
        ClusterCommand::TransferLeader { id } => transfer_leader(env, id).await?,
    }
    Ok(ExitOutcome::OK)
}

async fn transfer_leader(env: &CommandContext, to: String) -> Result<()> {
    // Normalize the ID to the format that `cluster status` prints.
    let to = u64::from_str_radix(&to, 16).map_or(to, |id| format!("{id:016x}"));
    let client = env.client().await?;

    // The transfer may interrupt its own request, which is then retried, so name the leader that is
    // to step down.
    let from = leader_id(&client).await?;
    retry(|| {
        let (mut fleet, from, to) = (client.fleet(), from.clone(), to.clone());
        async move { fleet.transfer_leader(v1::TransferLeaderRequest { from, to }).await }
    })
    .await?;

    if to.is_empty() {
        env.printer.note("transferring leadership to another coordinator");
        env.printer.suggest_command("runyard cluster status");
        return Ok(());
    }

    let deadline = Instant::now() + LEADER_TRANSFER_TIMEOUT;
    loop {
        let leader = leader_id(&client).await?;
        if leader == to {
            env.printer.note(&format!("{to} is now the leader"));
            return Ok(());
        }
        if Instant::now() >= deadline {
            let leader = if leader.is_empty() { "nobody" } else { &leader };
            return Err(CliError::failed(format!("timed out transferring leadership to {to}; {leader} is the leader"))
                .help("`runyard cluster status` shows each coordinator's state; check the target's log to see \
                     why it did not take over"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the leader's ID, or an empty string if there is no leader.
async fn leader_id(client: &Client) -> Result<String> {
    let leader =
        fetch_status(client).await?.peers.into_iter().find(|peer| peer.role == PeerRole::Leader);
    Ok(leader.map(|leader| leader.id).unwrap_or_default())
}

async fn fetch_status(client: &Client) -> Result<v1::StatusResponse> {
    let read = client.read(|client| {
        let mut fleet = client.fleet();
        async move { fleet.status(v1::StatusRequest {}).await }
    });
    read.await
}
