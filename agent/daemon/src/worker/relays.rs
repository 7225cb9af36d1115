//! Runs a relay for each replica that other nodes' gateways must reach.
//!
//! A relay is a process that lasts as long as its replica's shim, with or without an agent. It reads
//! who may connect from a file with the digest of one node's key on each line. A relay can be older
//! than its agent, so that format is frozen.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::io;
use std::net::{Ipv4Addr, TcpListener};
use std::os::fd::AsFd as _;
use std::path::{Path, absolute};
use std::sync::Arc;
use std::time::Duration;

use runyard_gateway::serve_relay;
use runyard_proto::agent::Phase;
use runyard_proto::relay_port;
use runyard_runtime::WorkerDir;
use runyard_transport::task::blocking;
use runyard_transport::{AgentIdentity, NodeTls, raise_descriptor_limit};
use runyard_types::Digest;
use tokio::sync::watch;

use super::{WorkerContext, WorkerHandle};
use crate::state_dir::replace_file;

/// The hidden first argument that selects a relay.
const RELAY_VERB: &str = "__relay";
/// How often the agent looks for a missing relay, and a relay at its shim and its file.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Passes each new list of gateways to the relays, and starts those that are missing.
pub(crate) async fn run_relays(ctx: Arc<WorkerContext>) {
    let mut received = ctx.client.relay_clients.subscribe();
    let mut is_failing = false;
    loop {
        let replicas = ctx.registry.relayed_replicas();
        if replicas.is_empty() {
            // A replica is new only with a desired set. `ctx` owns the sender, so this cannot fail.
            let _ = received.changed().await;
            continue;
        }

        let (ctx, gateways) = (ctx.clone(), received.borrow_and_update().clone());
        let result = blocking(move || update(&ctx, gateways, &replicas)).propagate_panic().await;
        if !is_failing && let Err(error) = &result {
            tracing::warn!(%error, "failed to start or update a replica's relay; retrying");
        }
        is_failing = result.is_err();
        let _ = tokio::time::timeout(POLL_INTERVAL, received.changed()).await;
    }
}

/// `gateways` is `None` until this agent process has a desired set. Blocks.
fn update(
    ctx: &WorkerContext,
    gateways: Option<Vec<String>>,
    replicas: &[Arc<WorkerHandle>],
) -> io::Result<()> {
    let file = ctx.paths.relay_clients_file();
    let stored = std::fs::read_to_string(&file).unwrap_or_default();
    let wanted = gateways.map_or_else(|| stored.clone(), |keys| keys.join("\n"));
    if wanted != stored {
        replace_file(&file, wanted.as_bytes())?;
    }
    if wanted.is_empty() {
        return Ok(());
    }
    replicas.iter().try_for_each(|replica| start_if_missing(ctx, replica))
}

fn start_if_missing(ctx: &WorkerContext, replica: &WorkerHandle) -> io::Result<()> {
    let running = ctx.outbox.get(&replica.key).filter(|it| it.phase == Phase::Running as i32);
    let Some(Ok(port @ 1..)) = running.map(|report| u16::try_from(report.port)) else {
        return Ok(());
    };

    // The node's address may change, or belong to a NAT.
    let address = ctx.client.node_address.borrow().parse::<Ipv4Addr>().ok();
    let address = address.filter(Ipv4Addr::is_loopback).unwrap_or(Ipv4Addr::UNSPECIFIED);
    let listener = match TcpListener::bind((address, relay_port(port))) {
        // The relay has it.
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => return Ok(()),
        listener => listener?,
    };

    let arguments: [OsString; 5] = [
        RELAY_VERB.into(),
        port.to_string().into(),
        absolute(replica.shim_path(&ctx.paths))?.into(),
        absolute(ctx.paths.identity_file())?.into(),
        absolute(ctx.paths.relay_clients_file())?.into(),
    ];
    ctx.host.launcher.run_detaching(&arguments, listener.into())
}

/// Runs a relay and exits if the command line selects one. Otherwise returns.
pub(crate) fn dispatch_relay() {
    let arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
    if let [verb, port, shim, identity, gateways] = arguments.as_slice()
        && verb == RELAY_VERB
        && let Ok(port) = port.to_string_lossy().parse()
    {
        let result = relay(port, Path::new(shim), Path::new(identity), Path::new(gateways));
        std::process::exit(result.inspect_err(|error| eprintln!("{error}")).map_or(1, |()| 0));
    }
}

/// Serves the listener on standard input until the shim ends.
fn relay(port: u16, shim: &Path, identity: &Path, gateways_file: &Path) -> io::Result<()> {
    let listener = TcpListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    listener.set_nonblocking(true)?;
    let shim = WorkerDir::adopt(shim).map_err(io::Error::other)?;
    let tls = NodeTls::new(&AgentIdentity::load(identity).map_err(io::Error::other)?)?;
    let (sender, gateways) = watch::channel(read_gateways(gateways_file)?);
    raise_descriptor_limit();
    runyard_runtime::detach(c"runyard-relay")?;

    // On a thread of its own, so that a hung disk holds up no request.
    let file = gateways_file.to_owned();
    std::thread::Builder::new().spawn(move || {
        while shim.is_alive().unwrap_or(true) {
            if let Ok(keys) = read_gateways(&file) {
                sender.send_if_modified(|current| std::mem::replace(current, keys) != *current);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    })?;

    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        serve_relay(tokio::net::TcpListener::from_std(listener)?, tls, port, gateways).await;
        Ok(())
    })
}

fn read_gateways(file: &Path) -> io::Result<BTreeSet<Digest>> {
    Ok(fs_err::read_to_string(file)?.lines().filter_map(|line| Digest::parse(line).ok()).collect())
}
