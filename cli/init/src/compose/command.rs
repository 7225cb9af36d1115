//! Generates a pipeline whose only stage runs a command of the user.

use std::collections::BTreeSet;

use super::{GPU_GAP, GeneratedPipeline, PipelineHeader, yaml};
use crate::job::{Job, JobResources};
use crate::repository::Repository;

const UNOBSERVED_GAP: &str = "declare the data that git ignores under `inputs:` and the model under `outputs:`, \
    or let `init` observe the command: `runyard run -- COMMAND`, then `runyard init --force --from-run RUN`";

pub(crate) fn compose(mut job: Job, repository: &Repository, name: &str) -> GeneratedPipeline {
    let mut lines = vec![format!("run: {}", yaml::script(&job.run, 6))];
    if !job.secrets.is_empty() {
        lines.push(format!("secrets: {}", yaml::list(&job.secrets)));
    }
    match &job.resources {
        Some(resources) => lines.extend(resource_lines(resources)),
        None if repository.environment.uses_gpu => job.todos.push(GPU_GAP.into()),
        None => {}
    }
    job.todos.push(UNOBSERVED_GAP.into());

    let header = PipelineHeader {
        repository,
        name,
        uploads: &BTreeSet::new(),
        params: "",
        secrets: &job.secrets,
        needs_python: job.run.contains("python") || job.run.contains(".py"),
        has_triggers: true,
    };
    header.with_stage("train", &job, &lines)
}

fn resource_lines(resources: &JobResources) -> Vec<String> {
    let mut lines = Vec::new();
    if resources.nodes > 1 {
        lines.push(format!("nodes: {}", resources.nodes));
    }
    if resources.is_per_gpu {
        lines.push("launch: per-gpu".into());
    }
    if let Some(seconds) = resources.timeout_seconds {
        let parts = [(seconds / 3600, 'h'), (seconds / 60 % 60, 'm'), (seconds % 60, 's')];
        let parts = parts.iter().filter(|(count, _)| *count > 0);
        let duration: Vec<String> = parts.map(|(count, unit)| format!("{count}{unit}")).collect();
        lines.push(format!("timeout: {}", duration.concat()));
    }

    let fields = [
        (resources.gpus > 0).then(|| format!("gpu: {}", resources.gpus)),
        Some(format!("cpu: {}", resources.cpus)),
        resources.memory_mib.map(|mib| match mib % 1024 {
            0 => format!("memory: {}GiB", mib / 1024),
            _ => format!("memory: {mib}MiB"),
        }),
    ];
    let fields: Vec<String> = fields.into_iter().flatten().collect();
    lines.push(format!("resources: {{ {} }}", fields.join(", ")));
    lines
}
