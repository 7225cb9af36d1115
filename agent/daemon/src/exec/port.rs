//! Connects a forwarded port to a worker's server, and never to another worker's.

use std::collections::BTreeSet;
use std::io::Cursor;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use runyard_proto::v1::worker_output;
use runyard_runtime::WorkerDir;
use runyard_runtime::container::{PublishedPort, published_port};
use runyard_runtime::listeners::{
    Listener, ListenerOwner, listener_owners, listeners_for, loopback_listeners,
};
use runyard_support::error_chain;
use runyard_transport::task::blocking;
use tokio::net::TcpStream;

use super::{ExecContext, ExecStreams, OutputSource};

/// Timeout for connecting to a forwarded port on this host.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// IPv4 comes last because only the last error is reported, and most servers listen on IPv4.
const LOOPBACK: [IpAddr; 2] = [IpAddr::V6(Ipv6Addr::LOCALHOST), IpAddr::V4(Ipv4Addr::LOCALHOST)];
/// Maximum number of a worker's ports that a message lists.
const LISTED_PORTS_MAX: usize = 16;
/// The position of the forward's worker in the list of the node's workers.
const OWN_WORKER: ListenerOwner = ListenerOwner::Worker(0);

/// Connects to a worker's port on loopback, since stages share the host's network. The exception is
/// a container with a `published` port, where only that port is reachable.
pub(super) async fn connect(
    ctx: &ExecContext,
    worker: WorkerDir,
    port: u32,
    published: Option<PublishedPort>,
) -> Result<ExecStreams, String> {
    let number = u16::try_from(port).ok().filter(|port| *port > 0);
    let port = number.ok_or_else(|| format!("invalid port {port}"))?;
    match published {
        None => connect_on_host_network(ctx, worker, port).await,
        Some(mapping) if port == mapping.container_port => {
            Ok(streams(connect_to(&LOOPBACK, mapping.host_port).await?, None))
        }
        Some(mapping) => Err(format!(
            "the container has its own network and publishes only port {}",
            mapping.container_port
        )),
    }
}

async fn connect_on_host_network(
    ctx: &ExecContext,
    worker: WorkerDir,
    port: u16,
) -> Result<ExecStreams, String> {
    let shim_dirs = ctx.paths.shim_dirs();
    let found = blocking(move || {
        let others = WorkerDir::scan(&shim_dirs).map_err(|error| error_chain(&error))?;
        let mut workers = vec![worker.clone()];
        workers.extend(others.into_iter().filter(|other| other.uid() != worker.uid()));
        find_server(&workers, port)
    });
    let server = found.await.map_err(|error| error_chain(&error))??;
    let stream = connect_to(&server.addresses, port).await?;

    // Sockets that listened before and after the connection was made cannot have been replaced
    // meanwhile. Nothing has been sent yet.
    let current = blocking(list_listeners).await.map_err(|error| error_chain(&error))??;
    let is_unchanged = |address: &IpAddr| {
        listeners_for(&current, *address, port) == listeners_for(&server.listeners, *address, port)
    };
    if !server.addresses.iter().all(is_unchanged) {
        return Err(format!("the server on port {port} changed while connecting; try again"));
    }
    Ok(streams(stream, server.warning))
}

/// Where a forward may connect.
struct PortServer {
    addresses: Vec<IpAddr>,
    /// The host's listeners at the time of the decision.
    listeners: Vec<Listener>,
    /// Set if the server is a service of the host.
    warning: Option<String>,
}

/// Finds the server on `port` for the first of `workers`: its own, or else a service of the host.
/// May block.
fn find_server(workers: &[WorkerDir], port: u16) -> Result<PortServer, String> {
    let listeners = list_listeners()?;
    let owners = LOOPBACK.map(|address| {
        (address, listener_owners(&listeners_for(&listeners, address, port), workers))
    });
    let addresses_of = |owner: ListenerOwner| -> Vec<IpAddr> {
        let is_only_owner =
            |found: &[ListenerOwner]| !found.is_empty() && found.iter().all(|one| *one == owner);
        owners
            .iter()
            .filter(|(_, found)| is_only_owner(found))
            .map(|(address, _)| *address)
            .collect()
    };

    let addresses = addresses_of(OWN_WORKER);
    if !addresses.is_empty() {
        return Ok(PortServer { addresses, listeners, warning: None });
    }

    let own_ports = describe_ports(&ports_of_own_worker(&listeners, workers));
    let all_owners = || owners.iter().flat_map(|(_, found)| found);
    // The container engine, which is no worker's process, holds the published ports.
    let is_published = |worker: &WorkerDir| {
        let mapping = worker.spec().ok().and_then(|spec| published_port(&spec.argv));
        mapping.is_some_and(|mapping| mapping.host_port == port)
    };
    let is_of_a_worker = |owner: &ListenerOwner| {
        matches!(owner, ListenerOwner::Worker(_) | ListenerOwner::OtherWorker)
    };

    if all_owners().next().is_none() {
        Err(format!("failed to connect to port {port}: nothing listens on it; {own_ports}"))
    } else if all_owners().any(is_of_a_worker) || workers.iter().any(is_published) {
        Err(format!("port {port} belongs to another worker on the same host; {own_ports}"))
    } else if all_owners().any(|owner| *owner == ListenerOwner::Unknown) {
        Err(format!(
            "port {port} belongs to a process that the agent may not inspect, and that could be \
             another run's; {own_ports}; to reach a service of the host, use `runyard ssh-config` \
             and `ssh -L`"
        ))
    } else {
        let warning =
            format!("port {port} is a service of the host, not of this worker; {own_ports}\n");
        let addresses = addresses_of(ListenerOwner::Host);
        Ok(PortServer { addresses, listeners, warning: Some(warning) })
    }
}

fn list_listeners() -> Result<Vec<Listener>, String> {
    loopback_listeners().map_err(|error| format!("failed to list the host's sockets: {error}"))
}

fn ports_of_own_worker(listeners: &[Listener], workers: &[WorkerDir]) -> BTreeSet<u16> {
    let owned = listeners.iter().zip(listener_owners(listeners, workers));
    owned.filter(|(_, owner)| *owner == OWN_WORKER).map(|(listener, _)| listener.port).collect()
}

fn describe_ports(ports: &BTreeSet<u16>) -> String {
    let mut listed: Vec<String> = ports.iter().take(LISTED_PORTS_MAX).map(u16::to_string).collect();
    if ports.len() > LISTED_PORTS_MAX {
        listed.push("…".to_owned());
    }

    match listed.as_slice() {
        [] => "this worker listens on no port of the loopback address".to_owned(),
        [port] => format!("this worker listens on port {port}"),
        several => format!("this worker listens on ports {}", several.join(", ")),
    }
}

async fn connect_to(addresses: &[IpAddr], port: u16) -> Result<TcpStream, String> {
    let addresses: Vec<_> =
        addresses.iter().map(|address| SocketAddr::new(*address, port)).collect();
    match tokio::time::timeout(CONNECT_TIMEOUT, TcpStream::connect(&addresses[..])).await {
        Ok(Ok(stream)) => Ok(stream),
        Ok(Err(error)) => Err(format!("failed to connect to port {port}: {}", error_chain(&error))),
        Err(_) => Err(format!("timed out after {CONNECT_TIMEOUT:?} connecting to port {port}")),
    }
}

/// Returns the streams of a connection. The client gets `warning` as the stream's stderr.
fn streams(stream: TcpStream, warning: Option<String>) -> ExecStreams {
    // Send keystrokes without delay.
    let _ = stream.set_nodelay(true);
    let (output, input) = stream.into_split();

    let mut outputs: Vec<OutputSource> = vec![(worker_output::Part::Stdout, Box::new(output))];
    if let Some(warning) = warning {
        outputs.push((worker_output::Part::Stderr, Box::new(Cursor::new(warning))));
    }
    ExecStreams { input: Box::new(input), outputs, process: None }
}
