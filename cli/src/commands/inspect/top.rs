//! `runyard top`: what the cluster does now, on one screen.

mod fleet;

use std::time::Duration;

use self::fleet::FleetSnapshot;
use runyard_client::CommandContext;
use runyard_errors::{ExitOutcome, Result};
use runyard_output::{RenderOptions, Screen, age};

/// Between two looks.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

/// Flags of `top`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Print it once, as it also does where stdout is no terminal
    #[arg(long)]
    once: bool,
}

/// Does what the verb says.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let printer = &env.printer;
    if args.once || !printer.stdout_tty || printer.for_programs() || printer.quiet {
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
            None => "q leaves".to_owned(),
            // The last answer stays in sight.
            Some(why) => format!("as of {} ago: {why}", age(look.now_ms, fleet.read_ms)),
        };
        screen.draw(&fleet.screen(&look, rows.into(), &note))?;
        if !screen.wait(REFRESH_INTERVAL).await {
            return Ok(ExitOutcome::OK);
        }
        let read = tokio::select! {
            // Cancel-safe: it only reads.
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
