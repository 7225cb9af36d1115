//! Turns the command that a user already runs into the parts of a stage.
//!
//! Invariant: the command stays as it is, except for its credentials and what belongs to a Slurm
//! cluster. A note or a gap names each change.

pub(crate) mod credentials;
mod host;
mod slurm;

use std::path::Path;

use runyard_pipeline::CommandWord;

use crate::gap::PipelineGap;
use crate::shell;

/// A command, and what its stage needs.
#[derive(Debug, Clone, Default)]
pub(crate) struct Job {
    /// The stage's shell code.
    pub(crate) run: String,
    /// The names of the secrets that replace credentials.
    pub(crate) secrets: Vec<String>,
    /// Only a Slurm job has them.
    pub(crate) resources: Option<JobResources>,
    /// What makes the stage fail until the user acts.
    pub(crate) blockers: Vec<String>,
    /// What the user should check.
    pub(crate) todos: Vec<String>,
    pub(crate) notes: Vec<String>,
}

/// What a Slurm job asks for on each node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct JobResources {
    pub(crate) gpus: u64,
    pub(crate) cpus: u64,
    pub(crate) memory_mib: Option<u64>,
    pub(crate) timeout_seconds: Option<u64>,
    pub(crate) nodes: u64,
    /// Whether the command starts once for each GPU.
    pub(crate) is_per_gpu: bool,
}

impl Job {
    /// Reads the shell code `command`. The error gives the cause and the remedy.
    pub(crate) fn read(root: &Path, command: &str) -> Result<Self, String> {
        let mut job = Self::default();
        let command = slurm::convert(root, command.trim(), &mut job)?;
        job.run = credentials::replace(command.trim(), &mut job)?;

        if parse(&job.run)?.iter().all(|words| program_index(words) == words.len()) {
            return Err("it starts no program: name the one that trains, as in `runyard init -- python train.py`".into());
        }
        host::report_dependencies(&mut job)?;
        Ok(job)
    }

    /// Returns the gaps of the stage that runs this job.
    pub(crate) fn gaps(&self, stage: &str) -> Vec<PipelineGap> {
        let blockers = self.blockers.iter().map(|it| PipelineGap::blocking(Some(stage), it));
        blockers.chain(self.todos.iter().map(|it| PipelineGap::new(Some(stage), it))).collect()
    }

    fn add_note(&mut self, note: String) {
        if !self.notes.contains(&note) {
            self.notes.push(note);
        }
    }
}

/// Returns the simple commands of `source`.
fn parse(source: &str) -> Result<Vec<Vec<CommandWord>>, String> {
    Ok(shell::parse(source)?.commands)
}

/// Returns the index of the first word that is not a keyword, a variable or a wrapper such as `env`.
fn program_index(words: &[CommandWord]) -> usize {
    const PREFIXES: &[&str] =
        &["if", "then", "else", "do", "time", "!", "{", "env", "exec", "nohup"];
    let is_prefix = |word: &&CommandWord| {
        PREFIXES.contains(&word.text.as_str()) || shell::assignment(&word.text).is_some()
    };
    words.iter().take_while(is_prefix).count()
}
