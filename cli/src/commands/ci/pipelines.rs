//! `runyard pipelines`: lists the pipelines with their triggers and last results.

use runyard_client::CommandContext;
use runyard_errors::{ExitOutcome, Result};
use runyard_output::{
    Cell, Column, Printable, RenderOptions, Table, escape_controls, json_of, number, time_to_minute,
};
use runyard_proto::v1;
use serde_json::Value;

/// Arguments of `runyard pipelines`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {}

/// Runs `runyard pipelines`.
pub(crate) async fn run(_: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let client = env.client().await?;
    let response = client.read(|client| {
        let mut pipelines = client.pipelines();
        let request = v1::ListPipelinesRequest { project: client.project };
        async move { pipelines.list(request).await }
    });
    let list = PipelineList(response.await?);

    for note in &list.0.notes {
        env.printer.warn(&format!("warning: {}", escape_controls(note)));
    }
    env.printer.show(&list)?;
    Ok(ExitOutcome::OK)
}

struct PipelineList(v1::ListPipelinesResponse);

impl PipelineList {
    /// Says what keeps the pipeline's triggers from starting runs, or a run from going on, if anything does.
    fn problem(&self, item: &v1::PipelineSummary) -> String {
        let repository = self.0.repositories.iter().find(|it| it.name == item.repository);
        match repository.map(|repository| (repository.paused, repository.problems.first())) {
            Some((true, _)) => "the repository is paused".to_owned(),
            Some((false, Some(problem))) => problem.error.clone(),
            _ if item.problem.is_empty() => {
                item.runs.iter().find_map(awaited_decision).unwrap_or_default()
            }
            _ => item.problem.clone(),
        }
    }
}

impl Printable for PipelineList {
    fn json(&self) -> Result<Value> {
        json_of("ListPipelinesResponse", &self.0)
    }

    fn names(&self) -> Vec<String> {
        self.0.items.iter().map(|item| item.name.clone()).filter(|name| !name.is_empty()).collect()
    }

    fn table(&self, _: &RenderOptions) -> Table {
        let columns =
            ["PIPELINE", "FILE", "TRIGGERS", "NEXT", "LAST RUN", "STATE", "GATE", "PROBLEM"];
        let empty_message = "No pipelines; start one with `runyard run`, or connect a repository \
                             with `runyard repos add URL`.";
        let mut table = Table::new(columns.map(Column::new), empty_message);

        for item in &self.0.items {
            let file = match item.repository.as_str() {
                "" => item.file.clone(),
                repository => format!("{} of {repository}", item.file),
            };
            let next = (item.next_firing_ms > 0).then(|| time_to_minute(item.next_firing_ms));
            let last_run = item.runs.first();
            let gate = last_run.and_then(|run| run.gate.as_ref());
            table.row([
                Cell::new(&item.name),
                Cell::new(file),
                Cell::new(item.triggers.join("; ")),
                Cell::new(next.unwrap_or_default()),
                Cell::new(last_run.map_or("", |run| &run.name)),
                last_run.map_or_else(|| Cell::new(""), Cell::run_state),
                Cell::new(gate.map(describe_gate).unwrap_or_default()),
                Cell::new(self.problem(item)),
            ]);
        }
        table
    }
}

fn awaited_decision(run: &v1::Run) -> Option<String> {
    run.awaits_person.then(|| format!("{} waits for a person", run.name))
}

fn describe_gate(gate: &v1::GateResult) -> String {
    match &gate.metric {
        Some(metric) => format!("{}, {} {}", gate.verdict, metric.name, number(metric.value)),
        None => gate.verdict.clone(),
    }
}
