//! `runyard top`: a live, single-screen view of cluster activity.

mod fleet;

use std::time::Duration;

use self::fleet::FleetSnapshot;
use runyard_client::CommandContext;
use runyard_errors::{ExitOutcome, Result};
use runyard_output::{RenderOptions, Screen, age};

const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

/// Arguments of `runyard top`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Print once and exit; the default when stdout is not a terminal
    #[arg(long)]
    once: bool,
}

/// Runs `runyard top`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let printer = &env.printer;
    if args.once || !printer.stdout_tty || printer.is_machine_readable() || printer.quiet {
        printer.show(&FleetSnapshot::read(&env.read_only_client().await?).await?)?;
        return Ok(ExitOutcome::OK);
    }

    let client = env.client().await?;
    let mut fleet = FleetSnapshot::read(&client).await?;
    let mut screen = Screen::open(printer)?;
    let mut refresh_error = None;
    loop {
        let (columns, rows) = screen.size();
        let options = RenderOptions { width: Some(columns), ..printer.render_options() };
        let note = match &refresh_error {
            None => "q to quit".to_owned(),
            // After a failed refresh, keep showing the last snapshot.
            Some(message) => {
                format!("as of {} ago: {message}", age(options.now_ms, fleet.read_at_ms))
            }
        };
        screen.draw(&fleet.render_screen(&options, rows.into(), &note))?;

        if !screen.wait_for_redraw(REFRESH_INTERVAL).await {
            return Ok(ExitOutcome::OK);
        }

        let refreshed = tokio::select! {
            // Cancel-safe: the request is read-only.
            refreshed = FleetSnapshot::read(&client) => refreshed,
            () = screen.wait_for_quit() => return Ok(ExitOutcome::OK),
        };
        refresh_error = match refreshed {
            Ok(snapshot) => {
                fleet = snapshot;
                None
            }
            Err(error) => Some(error.message().to_owned()),
        };
    }
}
