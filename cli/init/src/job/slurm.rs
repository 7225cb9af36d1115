//! Reads what `sbatch`, its script and `srun` ask Slurm for.

mod setup;

use std::collections::BTreeMap;
use std::path::Path;

use runyard_pipeline::CommandWord;

use super::{Job, JobResources, parse, program_index};
use crate::repository::read_text;
use crate::shell::assignment;

const SHORT_OPTIONS: &[(char, &str)] = &[
    ('N', "nodes"),
    ('n', "ntasks"),
    ('c', "cpus-per-task"),
    ('G', "gpus"),
    ('t', "time"),
    ('a', "array"),
    ('D', "chdir"),
    ('d', "dependency"),
    ('C', "constraint"),
    ('p', "partition"),
    ('A', "account"),
    ('q', "qos"),
    ('J', "job-name"),
    ('o', "output"),
    ('e', "error"),
    ('w', "nodelist"),
    ('x', "exclude"),
    ('m', "distribution"),
];
/// Long options that take no value, or only one after `=`.
const SWITCHES: &[&str] = &[
    "exclusive",
    "requeue",
    "no-requeue",
    "wait",
    "parsable",
    "label",
    "unbuffered",
    "pty",
    "overlap",
    "exact",
    "verbose",
    "quiet",
    "kill-on-bad-exit",
    "oversubscribe",
    "overcommit",
    "contiguous",
    "hold",
    "nice",
];
/// Options that change what a job does, each with what replaces it.
const UNCONVERTED: &[(&str, &str)] = &[
    ("array", "`matrix:`"),
    ("chdir", "`cd` in `run:`"),
    ("dependency", "`needs:`"),
    ("export", "`env:`"),
    ("export-file", "`env:`"),
    ("input", "`<` in `run:`"),
    ("task-prolog", "its commands in `run:`"),
    ("container", "`image:`"),
    ("container-image", "`image:`"),
    ("container-name", "`image:`"),
    ("ntasks-per-gpu", "`launch: per-gpu`"),
];

/// Returns the shell code that `command` runs through `sbatch` or `srun`, and sets the job's resources.
/// Any other command is returned as it is.
pub(super) fn convert(root: &Path, command: &str, job: &mut Job) -> Result<String, String> {
    let commands = parse(command)?;
    let starts = |words: &[CommandWord], program: &str| {
        words.get(program_index(words)).is_some_and(|word| word.text == program)
    };

    let mut request = SlurmRequest::default();
    let script = match commands.as_slice() {
        [words] if starts(words, "sbatch") => {
            let (before, sbatch) = words.split_at(program_index(words));
            let variables = before.iter().filter(|word| assignment(&word.text).is_some());
            let exports = variables.map(|word| format!("export {}\n", &command[word.span.clone()]));
            exports.collect::<String>() + &request.read_batch(root, command, &sbatch[1..])?
        }
        all if all.iter().any(|words| starts(words, "srun")) => command.to_owned(),
        _ => return Ok(command.to_owned()),
    };

    let script = setup::remove_setup(&script, &mut request, job)?;
    request.apply(job)?;

    // The last line may continue into nothing, as it does if its last argument is commented out.
    let script = script.trim_end();
    Ok(script.strip_suffix(" \\").unwrap_or(script).to_owned())
}

/// The options of a job, by their long names.
#[derive(Debug, Default)]
struct SlurmRequest {
    options: BTreeMap<String, String>,
    is_batch: bool,
    uses_srun: bool,
}

impl SlurmRequest {
    /// Reads the script that `sbatch ARGUMENTS` submits, and returns its commands. `source` is the
    /// text of `arguments`.
    fn read_batch(
        &mut self,
        root: &Path,
        source: &str,
        arguments: &[CommandWord],
    ) -> Result<String, String> {
        let mut given = BTreeMap::new();
        let [file, script_arguments @ ..] = read_options(arguments, &mut given) else {
            return Err(
                "`sbatch` has no script: name one, or give `init` the command itself".into()
            );
        };
        let path = &file.text;
        let text = read_text(root, path).ok_or_else(|| {
            format!("cannot read {path}: name a file of at most 1 MiB, relative to the repository")
        })?;
        let text = text.replace("\r\n", "\n").replace('\r', "\n");

        let is_header = |line: &&str| line.trim().is_empty() || line.trim_start().starts_with('#');
        let header: Vec<&str> = text.split_inclusive('\n').take_while(is_header).collect();
        let body = &text[header.concat().len()..];
        let has_damaged_command =
            parse(body)?.iter().flatten().any(|word| word.text.contains('\u{fffd}'));
        if text.contains('\0') || has_damaged_command {
            return Err(format!("{path} is not UTF-8 text: save it as UTF-8"));
        }
        let interpreter = header.first().and_then(|line| line.strip_prefix("#!")).unwrap_or("sh");
        if !interpreter.split([' ', '/', '\n']).any(|word| matches!(word, "sh" | "bash")) {
            return Err(format!(
                "{path} is not a bash script: give `init` the command that it runs"
            ));
        }

        // Like Slurm, ignore the directives after the first command.
        for directive in header.iter().filter_map(|line| line.strip_prefix("#SBATCH")) {
            // A directive has quotes and comments, but `--account=<name>` and `a100|h100` are plain text.
            let directive = ['<', '>', '|', '&']
                .iter()
                .fold(directive.to_owned(), |text, sign| text.replace(*sign, &format!("\\{sign}")));
            let words = parse(&directive).map_err(|cause| format!("in {path}, {cause}"))?.concat();
            if let [unexpected, ..] = read_options(&words, &mut self.options) {
                return Err(format!(
                    "`{}` in a #SBATCH line of {path} is not an option: correct it",
                    unexpected.text
                ));
            }
        }
        self.options.append(&mut given);
        self.is_batch = true;

        Ok(match script_arguments.first().zip(script_arguments.last()) {
            Some((first, last)) => {
                format!("set -- {}\n{body}", &source[first.span.start..last.span.end])
            }
            None => body.to_owned(),
        })
    }

    /// Reads the options of `srun`, and returns the command after them.
    fn read_srun<'w>(&mut self, arguments: &'w [CommandWord]) -> &'w [CommandWord] {
        let mut given = BTreeMap::new();
        let command = read_options(arguments, &mut given);
        // In a batch script, a step only takes a part of what the job has.
        let has_tasks = |name: &str| name.starts_with("ntasks") && !self.options.contains_key(name);
        given.retain(|name, value| {
            if UNCONVERTED.iter().any(|(unconverted, _)| unconverted == name) {
                return value != "ALL";
            }
            !self.is_batch || has_tasks(name) && value.parse::<u32>().is_ok()
        });
        self.options.append(&mut given);
        self.uses_srun = true;
        command
    }

    /// Converts the request to that of each of a stage's nodes.
    fn apply(&self, job: &mut Job) -> Result<(), String> {
        let count = |text: &str| text.parse::<u16>().ok().map(u64::from);
        let positive = |text: &str| count(text).filter(|count| *count > 0);
        let nodes = self.value("nodes", |range| positive(range.split('-').next()?))?.unwrap_or(1);
        let total_tasks = self.value("ntasks", positive)?.map(|tasks| tasks.div_ceil(nodes));
        let tasks = self.value("ntasks-per-node", positive)?.or(total_tasks).unwrap_or(1);

        let typed_count = |text: &str| count(text.rsplit(':').next()?);
        let gres_count = |list: &str| match list
            .split(',')
            .find(|item| item.split(':').any(|part| part == "gpu"))
        {
            // `gpu` and `gpu:a100` ask for one.
            Some(item) if item.rsplit(':').next()?.contains(char::is_alphabetic) => Some(1),
            Some(item) => typed_count(item),
            None => Some(0),
        };
        let gpus = (self.value("gpus-per-node", typed_count)?)
            .or(self.value("gpus-per-task", typed_count)?.map(|gpus| gpus * tasks))
            .or(self.value("gpus", typed_count)?.map(|gpus| gpus.div_ceil(nodes)))
            .or(self.value("gres", gres_count)?)
            .unwrap_or(0);
        let cpus = (self.value("cpus-per-task", positive)?.map(|cpus| cpus * tasks))
            .or(self.value("cpus-per-gpu", positive)?.map(|cpus| cpus * gpus.max(1)))
            .unwrap_or(tasks);
        let memory_mib = (self.value("mem", mebibytes)?)
            .or(self.value("mem-per-cpu", mebibytes)?.map(|mib| mib.saturating_mul(cpus)))
            .or(self.value("mem-per-gpu", mebibytes)?.map(|mib| mib.saturating_mul(gpus)));

        // In Slurm, a size or time of 0 means no limit.
        let resources = JobResources {
            gpus,
            cpus,
            memory_mib: memory_mib.filter(|mib| *mib > 0),
            timeout_seconds: self.value("time", seconds)?.filter(|seconds| *seconds > 0),
            nodes,
            is_per_gpu: self.uses_srun && tasks > 1 && tasks == gpus,
        };
        self.report_differences(tasks, &resources, job);
        job.resources = Some(resources);
        Ok(())
    }

    fn report_differences(&self, tasks: u64, resources: &JobResources, job: &mut Job) {
        let JobResources { nodes, is_per_gpu, .. } = *resources;
        if self.uses_srun && (tasks > 1 || nodes > 1) {
            let starts = if is_per_gpu { "for each GPU" } else { "on each node" };
            job.todos.push(format!(
                "`srun` started {tasks} on each node, and the stage runs all of `run:` once {starts}, without \
                 Slurm's variables: check `launch:`, and that the program reads RANK and WORLD_SIZE"
            ));
        } else if nodes > 1 {
            job.todos.push(
                "Slurm ran the script on one node, but a stage runs it on each: check `launch:`"
                    .into(),
            );
        }
        for (name, remedy) in UNCONVERTED {
            if self.options.get(*name).is_some_and(|value| value != "ALL") {
                job.todos.push(format!("Slurm's `--{name}` was not converted: use {remedy}"));
            }
        }

        let names_gpu_model = self.options.iter().any(|(name, value)| {
            let is_model = |part: &str| part != "gpu" && part.contains(char::is_alphabetic);
            (name == "gres" || name.starts_with("gpus")) && value.split(':').any(is_model)
        });
        if names_gpu_model
            || ["partition", "constraint", "nodelist"]
                .iter()
                .any(|name| self.options.contains_key(*name))
        {
            job.add_note(
                "Slurm's partitions, constraints and GPU types were left out: choose nodes with `gpu: H100:4` or \
                 `labels:` under `resources:`"
                    .into(),
            );
        }
    }

    /// Parses the value of an option, if it is set.
    fn value(
        &self,
        name: &str,
        parse: impl Fn(&str) -> Option<u64>,
    ) -> Result<Option<u64>, String> {
        let Some(text) = self.options.get(name) else { return Ok(None) };
        let value = parse(text)
            .ok_or_else(|| format!("cannot read Slurm's `--{name}={text}`: write a plain value"))?;
        Ok(Some(value))
    }
}

/// Adds the options at the start of `words` to `options`, and returns the other words.
fn read_options<'w>(
    mut words: &'w [CommandWord],
    options: &mut BTreeMap<String, String>,
) -> &'w [CommandWord] {
    while let [word, rest @ ..] = words
        && let Some(flag) = word.text.strip_prefix('-')
    {
        words = rest;
        let (name, attached) = match flag.strip_prefix('-') {
            Some(long) => {
                long.split_once('=').map_or((long, None), |(name, value)| (name, Some(value)))
            }
            None => {
                let Some((_, name)) =
                    SHORT_OPTIONS.iter().find(|(letter, _)| flag.starts_with(*letter))
                else {
                    continue;
                };
                (*name, Some(&flag[1..]).filter(|value| !value.is_empty()))
            }
        };

        let value = match (attached, words) {
            (None, [next, rest @ ..])
                if !SWITCHES.contains(&name) && !next.text.starts_with('-') =>
            {
                words = rest;
                next.text.as_str()
            }
            _ => attached.unwrap_or_default(),
        };
        let name = if name == "tasks-per-node" { "ntasks-per-node" } else { name };
        options.insert(name.to_owned(), value.to_owned());
    }
    words
}

/// Parses a size such as `32G`. Slurm's units are powers of 1024, and the default is MiB.
fn mebibytes(text: &str) -> Option<u64> {
    let digits = text.trim_end_matches(char::is_alphabetic);
    let number = u64::from(digits.parse::<u32>().ok()?);
    match text[digits.len()..].to_ascii_uppercase().trim_end_matches('B') {
        "K" => Some(number.div_ceil(1024)),
        "" | "M" => Some(number),
        "G" => Some(number << 10),
        "T" => Some(number << 20),
        _ => None,
    }
}

/// Parses `M`, `M:S`, `H:M:S`, `D-H`, `D-H:M` or `D-H:M:S`.
fn seconds(text: &str) -> Option<u64> {
    if ["unlimited", "infinite"].contains(&text.to_ascii_lowercase().as_str()) {
        return Some(0);
    }

    let numbers = text.split(['-', ':']).map(|part| part.parse::<u32>().ok().map(u64::from));
    let numbers: Vec<u64> = numbers.collect::<Option<_>>()?;
    let units: &[u64] = match (text.contains('-'), numbers.len()) {
        (true, 2..=4) => &[86_400, 3600, 60, 1],
        (false, 3) => &[3600, 60, 1],
        (false, 1 | 2) => &[60, 1],
        _ => return None,
    };
    Some(numbers.iter().zip(units).map(|(number, unit)| number * unit).sum())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_and_sizes_have_slurms_units() {
        let times = ["90", "1:30", "1:00:30", "2-1", "1-0:30", "1-0:0:5", "1h"].map(seconds);
        assert_eq!(
            times,
            [Some(5400), Some(90), Some(3630), Some(176_400), Some(88_200), Some(86_405), None]
        );
        let sizes = ["500", "32G", "2gb", "1T", "1.5G"].map(mebibytes);
        assert_eq!(sizes, [Some(500), Some(32_768), Some(2048), Some(1 << 20), None]);
    }
}
