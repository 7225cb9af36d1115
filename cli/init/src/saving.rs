//! Finds where a training script saves checkpoints, and whether it resumes from them.

use std::collections::BTreeMap;
use std::path::Path;

use crate::paths::is_plain_relative;
use crate::python::{PyCall, PyValue, calls, constants_from_known, evaluate_path};

/// What to write for a script that saves checkpoints.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct CheckpointAdvice {
    /// The value for `checkpoint:`, if it is known.
    pub(crate) folder: Option<String>,
    /// What the user must do before the stage resumes.
    pub(crate) todo: Option<String>,
}

/// A script's calls, and the variables in it that hold known paths.
struct ScriptCalls {
    calls: Vec<PyCall>,
    paths: BTreeMap<String, String>,
}

/// How a script saves checkpoints.
struct CheckpointUse {
    folder: Option<String>,
    /// Whether it loads the newest checkpoint at the start, if there is one.
    resumes: bool,
    /// The Python code that would resume, with `DIR` for the directory.
    remedy: &'static str,
}

/// Returns the `output_dir` of a Hugging Face Trainer, if the script `text` names it.
pub(crate) fn trainer_output_dir(text: &str) -> Option<String> {
    let script = ScriptCalls::read(text, &[]);
    script.trainer_arguments().and_then(|call| script.first_argument_path(call, "output_dir"))
}

/// Analyses the script `name`. `path_arguments` holds the names and values of the path options that the
/// stage passes. Returns `None` if the script does not seem to save checkpoints.
pub(crate) fn checkpoint_advice(
    name: &str,
    text: &str,
    path_arguments: &[(String, String)],
) -> Option<CheckpointAdvice> {
    let script = ScriptCalls::read(text, path_arguments);
    let usage = script
        .trainer_checkpoints()
        .or_else(|| script.lightning_checkpoints(text))
        .or_else(|| script.accelerate_checkpoints())
        .or_else(|| script.torch_checkpoints())?;

    let remedy = usage.remedy.replace("DIR", usage.folder.as_deref().unwrap_or("DIR"));
    let todo = match (&usage.folder, usage.resumes) {
        (Some(_), true) => None,
        (Some(folder), false) => Some(format!(
            "`{folder}` is restored after an interruption, but {name} does not seem to load from it by \
             itself, so it would start over: {remedy}"
        )),
        (None, _) => Some(format!(
            "cannot determine a directory for the checkpoints of {name}, so an interruption would lose \
             them: save them in a directory DIR, declare `checkpoint: DIR`, and {remedy}"
        )),
    };
    Some(CheckpointAdvice { folder: usage.folder, todo })
}

impl ScriptCalls {
    fn read(text: &str, path_arguments: &[(String, String)]) -> Self {
        let mut initial_paths = BTreeMap::new();
        for (name, value) in path_arguments {
            for prefix in ["", "args.", "opt.", "opts."] {
                initial_paths.insert(format!("{prefix}{}", name.replace('-', "_")), value.clone());
            }
        }
        Self { calls: calls(text), paths: constants_from_known(text, initial_paths) }
    }

    fn call(&self, method: &str) -> Option<&PyCall> {
        self.calls.iter().find(|call| call.method() == method)
    }

    /// Evaluates a path inside the working directory.
    fn path(&self, value: Option<&PyValue>) -> Option<String> {
        let path = evaluate_path(value?, &self.paths)?;
        let path = path.trim_start_matches("./").trim_end_matches('/');
        (is_plain_relative(path) && path != ".").then(|| path.to_owned())
    }

    /// Evaluates a call's first argument, which may be passed as `keyword`.
    fn first_argument_path(&self, call: &PyCall, keyword: &str) -> Option<String> {
        self.path(call.keyword(keyword).or(call.positional.first()))
    }

    /// Returns whether the script checks what exists at or under `location`, as it must to resume by
    /// itself.
    fn checks_for_checkpoint(&self, location: Option<&str>) -> bool {
        const EXISTENCE_CHECKS: [&str; 7] =
            ["exists", "isfile", "is_file", "isdir", "is_dir", "glob", "listdir"];

        let is_inside =
            |path: String| location.is_some_and(|location| Path::new(&path).starts_with(location));
        let mut checks = self.calls.iter().filter(|call| EXISTENCE_CHECKS.contains(&call.method()));
        let checks_location = checks.any(|call| {
            let variable = call.name.rsplit_once('.').map(|(name, _)| PyValue::Code(name.into()));
            let subjects = [call.positional.first(), call.receiver.as_ref(), variable.as_ref()];
            subjects.into_iter().filter_map(|subject| self.path(subject)).any(is_inside)
        });

        (checks_location || self.call("get_last_checkpoint").is_some()) && !self.has_resume_option()
    }

    /// Returns whether resuming depends on an option, which the pipeline does not set.
    fn has_resume_option(&self) -> bool {
        let options =
            self.calls.iter().filter(|call| matches!(call.method(), "add_argument" | "option"));
        options.flat_map(|call| &call.positional).any(|name| {
            matches!(name, PyValue::Text(name) if name.contains("resume") || name.contains("ckpt"))
        })
    }

    /// Returns whether a call of `method` passes `keyword` a checkpoint that the script found.
    fn resumes_with(&self, method: &str, keyword: &str, folder: Option<&str>) -> bool {
        let calls = self.calls.iter().filter(|call| call.method() == method);
        calls.filter_map(|call| call.keyword(keyword)).any(|value| match value {
            PyValue::Text(name) => name == "last",
            PyValue::Code(_) => self.checks_for_checkpoint(folder),
            _ => false,
        })
    }

    fn trainer_arguments(&self) -> Option<&PyCall> {
        self.calls.iter().find(|call| {
            call.method().ends_with("TrainingArguments")
                || matches!(call.method(), "SFTConfig" | "DPOConfig" | "GRPOConfig")
        })
    }

    fn trainer_checkpoints(&self) -> Option<CheckpointUse> {
        let arguments = self.trainer_arguments()?;
        let is_disabled = arguments.keyword("save_strategy") == Some(&PyValue::Text("no".into()));
        let folder = self.first_argument_path(arguments, "output_dir");
        (!is_disabled).then(|| CheckpointUse {
            resumes: self.resumes_with("train", "resume_from_checkpoint", folder.as_deref()),
            folder,
            remedy: "call `trainer.train(resume_from_checkpoint=get_last_checkpoint(\"DIR\"))`",
        })
    }

    fn lightning_checkpoints(&self, text: &str) -> Option<CheckpointUse> {
        let is_disabled =
            self.call("Trainer").and_then(|call| call.keyword("enable_checkpointing"))
                == Some(&PyValue::Bool(false));
        // Without `dirpath`, Lightning picks a new `version_N` directory for each attempt.
        let folder =
            self.call("ModelCheckpoint").and_then(|call| self.first_argument_path(call, "dirpath"));

        (text.contains("lightning") && self.call("fit").is_some() && !is_disabled).then(|| {
            CheckpointUse {
                resumes: self.resumes_with("fit", "ckpt_path", folder.as_deref()),
                folder,
                remedy: "use `ModelCheckpoint(dirpath=\"DIR\", save_last=True)` with \
                     `trainer.fit(…, ckpt_path=\"last\")`",
            }
        })
    }

    fn accelerate_checkpoints(&self) -> Option<CheckpointUse> {
        let save = self.call("save_state")?;
        let automatic_naming = self.call("ProjectConfiguration").filter(|call| {
            call.keyword("automatic_checkpoint_naming") == Some(&PyValue::Bool(true))
        });
        let folder = match automatic_naming {
            Some(call) => self
                .first_argument_path(call, "project_dir")
                .map(|dir| format!("{dir}/checkpoints")),
            None => self.first_argument_path(save, "output_dir"),
        };

        Some(CheckpointUse {
            resumes: self.call("load_state").is_some()
                && self.checks_for_checkpoint(folder.as_deref()),
            folder,
            remedy: "call `accelerator.load_state(…)` if `DIR` is not empty",
        })
    }

    /// Recognises `torch.save` in a script that serializes its optimizer. Weights alone are a final
    /// model, not a checkpoint.
    fn torch_checkpoints(&self) -> Option<CheckpointUse> {
        let is_optimizer =
            |call: &PyCall| call.method() == "state_dict" && call.name.contains("opt");
        let saves: Vec<&PyCall> =
            self.calls.iter().filter(|call| call.name == "torch.save").collect();
        if saves.is_empty() || !self.calls.iter().any(is_optimizer) {
            return None;
        }

        let is_weights = |call: &&&PyCall| matches!(call.positional.first(), Some(PyValue::Code(code)) if code.ends_with(".state_dict ( )"));
        let save = saves.iter().find(|call| !is_weights(call))?;
        let file = self.path(save.positional.get(1));
        let loads_saved_file = self.calls.iter().any(|call| {
            call.name == "torch.load"
                && file.is_some()
                && self.first_argument_path(call, "f") == file
        });

        let folder =
            file.as_deref().and_then(|file| file.rsplit_once('/')).map(|(folder, _)| folder);
        Some(CheckpointUse {
            folder: folder.map(str::to_owned),
            resumes: loads_saved_file && self.checks_for_checkpoint(file.as_deref()),
            remedy: "make the script load the checkpoint in `DIR` if there is one",
        })
    }
}
