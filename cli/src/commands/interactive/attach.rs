//! `runyard attach`: follows a stage's output from now on and exits with its exit status.

use runyard_client::CommandContext;
use runyard_errors::{ExitOutcome, Result};

use super::remote_command::WorkerTargetArgs;
use crate::commands::runs::logs;
use crate::commands::runs::run::remote_exit_code;
use crate::commands::runs::watch::has_ended;

/// Arguments of `runyard attach`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    selector: WorkerTargetArgs,
}

/// Returns the note printed before the first log line. If the stage has just finished, the user
/// still gets its last lines and exit status.
async fn opening_note(env: &CommandContext, name: &str) -> Result<String> {
    let usage_note = format!(
        "input is not sent to the stage; use `runyard shell {name}` for a shell; Ctrl-C detaches without \
         stopping it"
    );
    // A deployment's replica does not belong to a run.
    if name.split_once('@').is_some_and(|(deployment, _)| !deployment.is_empty()) {
        return Ok(usage_note);
    }

    let client = env.client().await?;
    let target = client.resolve_target(name).await?;
    let run = client.get_run(&target.run).await?;
    let tasks = run.stages.iter().flat_map(|stage| &stage.tasks);
    let mut selected = tasks.filter(|task| target.overlaps_task(&task.key)).peekable();
    if selected.peek().is_some() && selected.all(|task| has_ended(&task.state)) {
        let key = target.key();
        return Ok(format!("{key} is no longer running; `runyard logs {key}` prints its full log"));
    }
    Ok(usage_note)
}

/// Runs `runyard attach`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let WorkerTargetArgs { target, rank } = args.selector;
    env.printer.note(&opening_note(env, &target).await?);
    let exit = logs::run(logs::Args::for_attach(target.clone(), rank), env).await?;
    if exit != ExitOutcome::OK {
        return Ok(exit);
    }

    let client = env.client().await?;
    let target = client.resolve_target(&target).await?;
    let mut run = client.get_run(&target.run).await?;
    for stage in &mut run.stages {
        stage.tasks.retain(|task| target.overlaps_task(&task.key));
        let names_one_task = target.subpath.contains('[');
        if names_one_task {
            // A single trial has its own status, whatever becomes of its sweep.
            stage.sweep = None;
        }
    }
    Ok(remote_exit_code(&run).map_or(ExitOutcome::OK, ExitOutcome))
}
