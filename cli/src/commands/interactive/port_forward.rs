//! `runyard port-forward`: forwards local ports to a running worker.

use std::net::Ipv4Addr;

use runyard_client::{Client, CommandContext};
use runyard_errors::{CliError, CliErrorKind, ErrorContext, ExitOutcome, Result};
use runyard_output::Printer;
use runyard_proto::v1::{Exec, errand::What as StreamPurpose};
use runyard_transport::task;
use tokio::io::{duplex, sink};
use tokio::net::{TcpListener, TcpStream};

use super::remote_command::WorkerTargetArgs;

/// Arguments of `runyard port-forward`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    selector: WorkerTargetArgs,
    /// Port in the worker, preceded by the local port if it differs; local port 0 picks any free
    /// port
    #[arg(required = true, value_name = "[LOCAL:]REMOTE", value_parser = PortMapping::parse)]
    ports: Vec<PortMapping>,
}

/// A local port and the worker port that it forwards to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct PortMapping {
    local: u16,
    remote: u16,
}

impl PortMapping {
    fn parse(text: &str) -> Result<Self, String> {
        let port = |text: &str| text.parse::<u16>().map_err(|_| format!("invalid port `{text}`"));
        let (local, remote) = text.split_once(':').unwrap_or((text, text));
        match port(remote)? {
            0 => Err("the remote port cannot be 0".to_owned()),
            remote => Ok(Self { local: port(local)?, remote }),
        }
    }
}

/// Runs `runyard port-forward`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let client = env.client().await?;
    // Keep a `cat` running in the worker on input that never arrives. This confirms up front that
    // the worker exists, signals when it ends, and makes the worker count as in use for idle
    // detection.
    let keepalive_command =
        StreamPurpose::Exec(Exec { argv: vec!["cat".to_owned()], ..Exec::default() });
    let keepalive = client
        .open_exec_stream(&args.selector.target, args.selector.rank, keepalive_command)
        .await?;
    let worker = keepalive.worker.clone();

    for mapping in args.ports {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, mapping.local)).await;
        let listener = listener
            .context(CliErrorKind::Conflict, || {
                format!("failed to listen on local port {}", mapping.local)
            })
            .map_err(|error| {
                error.help(format!("use `0:{}` to pick a free local port", mapping.remote))
            })?;
        let local_address = listener.local_addr().context(CliErrorKind::Failed, || {
            "failed to get the listener's local address".into()
        })?;
        env.printer.write_stdout(
            format!("{local_address} -> {worker} port {}\n", mapping.remote).as_bytes(),
        )?;

        let (client, worker, printer) = (client.clone(), worker.clone(), env.printer.clone());
        drop(task::spawn("listen", async move {
            accept(&client, &worker, mapping.remote, &printer, listener).await;
        }));
    }

    let (_input_writer, idle_input) = duplex(1);
    tokio::select! {
        // Dropping this future closes the stream.
        result = keepalive.copy_until_exit(idle_input, sink(), sink()) => {
            result?;
            Err(CliError::failed(format!("{worker} has exited"))
                .help(format!("`runyard logs {worker}` shows its output")))
        }
        _ = tokio::signal::ctrl_c() => Ok(ExitOutcome::of(CliErrorKind::Interrupted)),
    }
}

async fn accept(
    client: &Client,
    worker: &str,
    port: u16,
    printer: &Printer,
    listener: TcpListener,
) {
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            // Probably out of file descriptors. Wait for open connections to close.
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
            continue;
        };

        let (client, worker, printer) = (client.clone(), worker.to_owned(), printer.clone());
        drop(task::spawn("forward", async move {
            match forward(&client, &worker, port, stream).await {
                // `OutputClosed` means that the local client disconnected, which is normal.
                Err(error) if error.kind != CliErrorKind::OutputClosed => {
                    printer.warn(&format!("connection to port {port} failed: {error}"));
                }
                _ => {}
            }
        }));
    }
}

async fn forward(client: &Client, worker: &str, port: u16, stream: TcpStream) -> Result<()> {
    // Disable Nagle's algorithm so that keystrokes are sent immediately.
    let _ = stream.set_nodelay(true);
    let tunnel =
        client.open_exec_stream(worker, /* rank */ None, StreamPurpose::Port(port.into())).await?;
    let (reader, writer) = stream.into_split();
    tunnel.copy_until_exit(reader, writer, sink()).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_mapping_parses_local_and_remote_ports() {
        let of = |text| PortMapping::parse(text).map(|ports| (ports.local, ports.remote));
        assert_eq!(of("8888"), Ok((8888, 8888)));
        assert_eq!(of("0:6006"), Ok((0, 6006)));
        for wrong in ["", "x", "80:", "70000", "80:0", "1:2:3"] {
            assert!(of(wrong).is_err(), "{wrong}");
        }
    }
}
