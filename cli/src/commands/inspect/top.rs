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
        printer.show(&FleetSnapshot::read(&env.reader().await?).await?)?;
        return Ok(ExitOutcome::OK);
    }
    let client = env.client().await?;
    let mut fleet = FleetSnapshot::read(&client).await?;
    let mut screen = Screen::open(printer)?;
    let mut trouble = None;
    loop {
        let (columns, rows) = screen.size();
        let look = RenderOptions { width: Some(columns), ..printer.look() };
        let note = match &trouble {
            None => "q to quit".to_owned(),
            // After a failed refresh, keep showing the last snapshot.
            Some(why) => format!("as of {} ago: {why}", age(look.now_ms, fleet.read_ms)),
        };
        screen.draw(&fleet.screen(&look, rows.into(), &note))?;
        if !screen.wait(REFRESH_INTERVAL).await {
            return Ok(ExitOutcome::OK);
        }
        let read = tokio::select! {
            // Cancel-safe: the request is read-only.
            read = FleetSnapshot::read(&client) => read,
            () = screen.left() => return Ok(ExitOutcome::OK),
        };
        trouble = match read {
            Ok(now) => {
                fleet = now;
                None
            }
            Err(error) => Some(error.message().to_owned()),
        };
    }
}
