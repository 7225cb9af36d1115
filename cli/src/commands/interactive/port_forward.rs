//! `runyard port-forward`: forwards local ports to a running worker.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};

use runyard_client::{Client, CommandContext, ExecStream};
use runyard_errors::{CliError, CliErrorKind, ErrorContext, ExitOutcome, Result};
use runyard_output::{Printer, escape_controls};
use runyard_proto::v1::{Exec, errand::What as StreamPurpose};
use runyard_transport::task;
use tokio::io::{AsyncBufReadExt as _, BufReader, duplex, sink};
use tokio::net::{TcpListener, TcpStream};

use super::remote_command::WorkerTargetArgs;

/// Waits for the end of its input. Without the marker of an exec session, it is not taken for work
/// on a simulated GPU.
const MONITOR_SCRIPT: &str = "unset RUNYARD_VISIT; exec cat";

/// Arguments of `runyard port-forward`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Stages share their host's loopback address. A port is refused if another \
                  worker listens on it, or a process that the agent may not inspect. A service of \
                  the host is forwarded with a warning.")]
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
pub(super) struct PortMapping {
    pub(super) local: u16,
    pub(super) remote: u16,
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
    let forwarder = PortForwarder::open(&client, &env.printer, &args.selector).await?;

    for mapping in args.ports {
        let local_address = forwarder.listen(mapping).await?;
        let line = format!("{local_address} -> {} port {}\n", forwarder.worker(), mapping.remote);
        env.printer.write_stdout(line.as_bytes())?;
    }

    let worker = forwarder.worker().to_owned();
    match forwarder.wait().await? {
        ForwardEnd::WorkerExited => Err(CliError::failed(format!("{worker} has exited"))
            .help(format!("`runyard logs {worker}` shows its output"))),
        ForwardEnd::Interrupted => Ok(ExitOutcome::of(CliErrorKind::Interrupted)),
    }
}

/// Forwards local ports to one worker.
pub(super) struct PortForwarder {
    client: Client,
    printer: Printer,
    /// A `cat` in the worker, on input that never arrives. It confirms up front that the worker
    /// exists, and signals when it ends.
    monitor: ExecStream,
}

/// Why forwarding has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ForwardEnd {
    WorkerExited,
    Interrupted,
}

impl PortForwarder {
    pub(super) async fn open(
        client: &Client,
        printer: &Printer,
        selector: &WorkerTargetArgs,
    ) -> Result<Self> {
        // Only connections count as use of a shell, so that a forgotten forward holds no GPU.
        let argv = ["/bin/sh", "-c", MONITOR_SCRIPT].map(str::to_owned).to_vec();
        let cat = Exec { argv, is_passive: true, ..Exec::default() };
        let monitor = client
            .open_exec_stream(&selector.target, selector.rank, StreamPurpose::Exec(cat))
            .await?;
        Ok(Self { client: client.clone(), printer: printer.clone(), monitor })
    }

    fn worker(&self) -> &str {
        &self.monitor.worker
    }

    /// Starts to forward a port, and returns its local address.
    pub(super) async fn listen(&self, mapping: PortMapping) -> Result<SocketAddr> {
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

        let port = Arc::new(RemotePort {
            client: self.client.clone(),
            printer: self.printer.clone(),
            worker: self.worker().to_owned(),
            number: mapping.remote,
            last_warning: Mutex::default(),
        });
        drop(task::spawn("listen", accept(port, listener)));
        Ok(local_address)
    }

    /// Waits for Ctrl-C or the end of the worker.
    pub(super) async fn wait(self) -> Result<ForwardEnd> {
        let (_input_writer, idle_input) = duplex(1);
        tokio::select! {
            // Dropping this future closes the stream.
            result = self.monitor.copy_until_exit(idle_input, sink(), sink()) => {
                result.map(|_| ForwardEnd::WorkerExited)
            }
            _ = tokio::signal::ctrl_c() => Ok(ForwardEnd::Interrupted),
        }
    }
}

/// The port in a worker that a listener's connections go to.
struct RemotePort {
    client: Client,
    printer: Printer,
    worker: String,
    number: u16,
    /// Keeps a browser's many connections from repeating the agent's warning.
    last_warning: Mutex<String>,
}

async fn accept(port: Arc<RemotePort>, listener: TcpListener) {
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            // Probably out of file descriptors. Wait for open connections to close.
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
            continue;
        };

        let port = port.clone();
        drop(task::spawn("forward", async move {
            match port.forward(stream).await {
                // `OutputClosed` means that the local client disconnected, which is normal.
                Err(error) if error.kind != CliErrorKind::OutputClosed => {
                    port.printer
                        .warn(&format!("connection to port {} failed: {error}", port.number));
                }
                _ => {}
            }
        }));
    }
}

impl RemotePort {
    async fn forward(&self, stream: TcpStream) -> Result<()> {
        // Disable Nagle's algorithm so that keystrokes are sent immediately.
        let _ = stream.set_nodelay(true);
        let purpose = StreamPurpose::Port(self.number.into());
        let tunnel = self.client.open_exec_stream(&self.worker, /* rank */ None, purpose).await?;

        // The tunnel's stderr carries the agent's warnings.
        let (stderr_writer, stderr_reader) = duplex(1_024);
        let print_warnings = async {
            let mut lines = BufReader::new(stderr_reader).lines();
            while let Ok(Some(line)) = lines.next_line().await {
                self.warn_once(line);
            }
        };

        let (reader, writer) = stream.into_split();
        let (result, ()) =
            tokio::join!(tunnel.copy_until_exit(reader, writer, stderr_writer), print_warnings);
        result.map(drop)
    }

    fn warn_once(&self, warning: String) {
        let mut last_warning = self.last_warning.lock().unwrap_or_else(PoisonError::into_inner);
        if *last_warning != warning {
            self.printer.warn(&format!("warning: {}", escape_controls(&warning)));
            *last_warning = warning;
        }
    }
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
