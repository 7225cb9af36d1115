//! `runyard plan`: a dry run that shows what would execute, what is cached and what would be
//! uploaded.

use runyard_client::{CommandContext, retry};
use runyard_errors::{ExitOutcome, Result};
use runyard_output::{
    Cell, Column, Printable, Progress, RenderOptions, Table, bytes, escape_controls, json_of,
};
use runyard_proto::v1;
use serde_json::{Value, json};

use super::run::{RunSourceArgs, UploadEstimate, prepare_plan};

/// Arguments of `runyard plan`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    source: RunSourceArgs,
}

/// Runs `runyard plan`. Code and inputs are hashed locally; nothing is uploaded.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let file = args.source.load_pipeline(env)?;
    let client = env.client().await?;
    let progress = Progress::new(&env.printer);
    let (request, estimate) = prepare_plan(&client, env, &progress, &file, &args.source).await?;
    progress.clear();

    let planned = retry(|| {
        let (mut runs, request) = (client.runs(), request.clone());
        async move { runs.plan(request).await }
    });
    let plan = planned.await?;

    for warning in file.unprinted_warnings(&plan.warnings) {
        env.printer.warn(&format!("warning: {}", escape_controls(warning)));
    }
    env.printer.show(&PlanView { response: plan, estimate })?;
    let mut verb = match request.resume_from.as_str() {
        "" => "run".to_owned(),
        earlier => format!("run --resume-from {earlier}"),
    };
    if !request.reuse.is_empty() {
        verb += &format!(" --reuse {}", request.reuse);
        verb.extend(request.only_stages.iter().map(|stage| format!(" --only {stage}")));
    }
    env.printer.suggest_command(&file.command_line(&verb));
    Ok(ExitOutcome::OK)
}

struct PlanView {
    response: v1::PlanResponse,
    estimate: UploadEstimate,
}

impl Printable for PlanView {
    fn json(&self) -> Result<Value> {
        let mut value = json_of("PlanResponse", &self.response)?;
        let parts = self.estimate.parts.iter().map(
            |(name, bytes, missing)| json!({ "name": name, "bytes": bytes, "send_bytes": missing }),
        );
        if let Some(map) = value.as_object_mut() {
            map.insert("upload".into(), parts.collect());
        }
        Ok(value)
    }

    fn text(&self, options: &RenderOptions) -> Option<String> {
        let mut out = self.table(options).render(options);
        if !self.response.pinned.is_empty() {
            out.push_str("\nversions:\n");
        }
        for (source, version) in &self.response.pinned {
            out.push_str(&format!("  {}: {version}\n", escape_controls(source)));
        }

        let upload_bytes: u64 = self.estimate.parts.iter().map(|(_, _, missing)| missing).sum();
        match upload_bytes {
            0 => out.push_str("\nto upload: nothing, everything is already in the blob store\n"),
            upload_bytes => out.push_str(&format!("\nto upload: {}\n", bytes(upload_bytes))),
        }
        for (name, total, missing) in
            self.estimate.parts.iter().filter(|(.., missing)| *missing > 0)
        {
            // `missing` can exceed `total`, because the file list is uploaded too.
            let part = if missing >= total {
                format!("all {}", bytes(*total))
            } else {
                format!("{} of {}", bytes(*missing), bytes(*total))
            };
            out.push_str(&format!("  {}: {part}\n", escape_controls(name)));
        }
        Some(out)
    }

    fn names(&self) -> Vec<String> {
        self.response.stages.iter().map(|stage| stage.stage.clone()).collect()
    }

    fn table(&self, _options: &RenderOptions) -> Table {
        let columns = [
            Column::new("STAGE"),
            Column::new("TASKS"),
            Column::new("NEEDS"),
            Column::new("DOES"),
            Column::new("WHY"),
            Column::new("NODE"),
            Column::wide_only("PLACEMENT"),
        ];

        let mut table = Table::new(columns, "The pipeline has no stages.");
        for stage in &self.response.stages {
            // `placement` explains in words where the stage would run, or why it cannot yet.
            let node = if stage.node.is_empty() { &stage.placement } else { &stage.node };
            table.row([
                Cell::new(&stage.stage),
                Cell::new(stage.tasks),
                Cell::new(stage.needs.join(",")),
                Cell::new(if stage.cached { "✓ from the cache" } else { "● runs" }),
                Cell::new(&stage.reason),
                Cell::new(node),
                Cell::new(&stage.placement),
            ]);
        }
        table
    }
}
