//! Starts JupyterLab in a worker, and forwards its port.
//!
//! The server is a background process of the stage, so its kernels survive a broken connection, and
//! the next `shell --jupyter` finds it again.

use runyard_client::{Client, CommandContext};
use runyard_errors::{CliError, ExitOutcome, Result};

use crate::commands::interactive::port_forward::{ForwardEnd, PortForwarder, PortMapping};
use crate::commands::interactive::remote_command::{self, WorkerTargetArgs};

/// The server's configuration, which chooses its port and token.
const CONFIG: &str = include_str!("jupyter_config.py");
/// Starts the server with the configuration on stdin, unless it runs, and prints its port and token.
/// Without the marker of an exec session, the server does not end with one, and is not taken for
/// work on a GPU.
const START_SCRIPT: &str = r#"here=${RUNYARD_OUTPUT%/*}/jupyter
is_running() { [ -s "$here/pid" ] && kill -0 "$(cat "$here/pid")" 2>/dev/null; }
if ! is_running; then
  command -v jupyter-lab >/dev/null || exit 127
  mkdir -p -m 700 "$here" && rm -f "$here/address" && cat > "$here/config.py" || exit 1
  [ -w "${HOME-}" ] || export HOME="$here"
  (
    unset RUNYARD_VISIT
    export JUPYTER_RUNTIME_DIR="$here"
    exec $(command -v setsid || command -v nohup) jupyter-lab --config="$here/config.py"
  ) < /dev/null > "$here/log" 2>&1 &
  echo $! > "$here/pid"
fi
tries=600
until [ -s "$here/address" ]; do
  tries=$((tries - 1))
  if [ $tries = 0 ] || ! is_running; then tail -n 20 "$here/log" >&2; exit 1; fi
  sleep 0.2
done
cat "$here/address""#;
/// The exit code of [`START_SCRIPT`] if JupyterLab is not installed.
const NOT_INSTALLED: u32 = 127;

/// A JupyterLab that runs in a worker.
pub(super) struct JupyterServer {
    port: u16,
    token: String,
}

/// Returns the worker's JupyterLab, which is started if necessary.
pub(super) async fn start(client: &Client, selector: &WorkerTargetArgs) -> Result<JupyterServer> {
    let argv = ["/bin/sh", "-c", START_SCRIPT].map(str::to_owned).to_vec();
    let mut stdout = Vec::new();
    let outcome =
        remote_command::run_piped(client, selector, argv, CONFIG.as_bytes(), &mut stdout).await?;
    if outcome.code == NOT_INSTALLED {
        return Err(CliError::failed(format!(
            "JupyterLab is not installed in {}",
            selector.target
        ))
        .help(
            "add `jupyterlab` to the stage's requirements, as in `runyard shell --jupyter --python \
                 requirements.txt`, or use an image that has `jupyter-lab` on its PATH",
        ));
    }

    let stdout = String::from_utf8_lossy(&stdout);
    let server = stdout.trim().split_once(' ').and_then(|(port, token)| {
        let is_token = token.bytes().all(|byte| byte.is_ascii_hexdigit());
        Some(JupyterServer {
            port: port.parse().ok().filter(|_| is_token)?,
            token: token.to_owned(),
        })
    });
    server.ok_or_else(|| {
        CliError::failed("JupyterLab exited, or did not start within 2 minutes")
            .because(outcome.stderr)
    })
}

impl JupyterServer {
    /// Prints the server's link, and forwards to it until Ctrl-C or the end of the worker.
    pub(super) async fn forward(
        self,
        client: &Client,
        env: &CommandContext,
        selector: &WorkerTargetArgs,
    ) -> Result<ExitOutcome> {
        let forwarder = PortForwarder::open(client, &env.printer, selector).await?;
        // With the same local port, an open browser tab works again after a reconnection.
        let mapping = PortMapping { local: self.port, remote: self.port };
        let address = match forwarder.listen(mapping).await {
            Ok(address) => address,
            Err(_) => forwarder.listen(PortMapping { local: 0, ..mapping }).await?,
        };

        env.printer.note("● JupyterLab is at this link until you press Ctrl-C:");
        env.printer
            .write_stdout(format!("http://{address}/lab?token={}\n", self.token).as_bytes())?;
        if forwarder.wait().await? == ForwardEnd::WorkerExited {
            env.printer.note(&format!("● {} has ended", selector.target));
        }
        Ok(ExitOutcome::OK)
    }
}
