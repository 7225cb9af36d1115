//! Words the notice about files outside all outputs, with the `outputs` that would keep them.

use runyard_pipeline::output_path::OutputMatcher;
use runyard_proto::unkept_notice;
use runyard_text::{escape_controls, numbered_name_globs, shorten};
use runyard_types::{ByteSize, Name};

use super::{
    LOGGED_MODEL_PREFIX, SCRATCH_FILE, UnkeptFiles, UnkeptSearch, is_below, is_output_empty,
    prefixes,
};

const NAMED_FILES_MAX: usize = 3;
const OUTPUTS_MAX: usize = 5;
/// A longer path is shortened where it is named, and gets no output.
const PATH_CHARS_MAX: usize = 120;
const NAME_CHARS_MAX: usize = 40;
/// The name of an ad hoc run's only stage.
const AD_HOC_STAGE: &str = "main";

/// An output that would keep some of the files.
#[derive(Debug)]
struct SuggestedOutput {
    name: String,
    path: String,
}

pub(super) fn describe(search: &UnkeptSearch<'_>, found: &UnkeptFiles) -> String {
    let largest = found.files.iter().take(NAMED_FILES_MAX);
    let largest = largest
        .map(|(bytes, path)| format!("`{}` ({})", plain_text(path.as_str()), ByteSize(*bytes)));
    let mut details = Vec::from_iter(largest).join(", ");
    match (found.files.len().saturating_sub(NAMED_FILES_MAX), found.is_truncated) {
        (0, false) => {}
        (0, true) => details.push_str(" and possibly more"),
        (more, false) => details.push_str(&format!(" and {more} more")),
        (more, true) => details.push_str(&format!(" and at least {more} more")),
    }

    let has_succeeded = true;
    let are_kept = search.lacks_output(has_succeeded);
    if are_kept {
        let run = &search.spec.run;
        details.push_str(&format!(
            ". `runyard artifacts get {run} --partial` downloads them until they expire, by default after 14 days"
        ));
    }
    details.push_str(&format!(". {}.", remedy(search, found)));
    if let Some(error) = &found.scratch_error {
        details.push_str(&format!(" `{SCRATCH_FILE}` is ignored: {}.", plain_text(error)));
    }
    if are_kept { unkept_notice::compose_kept(&details) } else { unkept_notice::compose(&details) }
}

/// Makes `text` short, and unable to end a code span or to control a terminal.
fn plain_text(text: &str) -> String {
    escape_controls(&shorten(text, PATH_CHARS_MAX)).replace('`', "'")
}

fn remedy(search: &UnkeptSearch<'_>, found: &UnkeptFiles) -> String {
    // The leader adds the outputs of logged models, so their names are unknown here.
    let spec = search.spec;
    let logged_models =
        spec.fresh_paths.iter().filter_map(|it| it.strip_prefix(LOGGED_MODEL_PREFIX));
    let mut taken_names = Vec::from_iter(logged_models.flat_map(|name| [name, "model"]));
    taken_names.extend(spec.outputs.iter().map(|output| output.name.as_str()));
    let has_outputs = !taken_names.is_empty();
    taken_names.push("results");

    let (outputs, is_complete) = suggest_outputs(search, found, &taken_names);
    if outputs.is_empty() {
        return "To keep them, write them to a directory that the stage's `outputs` name".into();
    }

    // With one more output, this one would still be missing.
    if spec.keeps_undeclared_files
        && let Some(empty) = spec.outputs.iter().find(|it| is_output_empty(&search.work, spec, it))
    {
        let paths = Vec::from_iter(outputs.iter().map(|output| output.path.as_str()));
        return format!(
            "If they belong in the output `{}`, change its path to `{}`",
            empty.name,
            paths.join("` or `")
        );
    }

    // A single entry fits both a block and a flow mapping.
    let entries = outputs.iter().map(|it| format!("{}: {}", yaml(&it.name), yaml(&it.path)));
    let entries = Vec::from_iter(entries);
    let subject = if is_complete { "them" } else { "some of them" };
    let mut text = if has_outputs {
        format!("To keep {subject}, add `{}` to the stage's `outputs`", entries.join("` and `"))
    } else {
        format!("To keep {subject}, add `outputs: {{ {} }}` to the stage", entries.join(", "))
    };

    if spec.stage == AD_HOC_STAGE {
        let flags = outputs.iter().map(|SuggestedOutput { name, path }| {
            format!("--out {}", runyard_text::shell_quote_if_needed(&format!("{name}={path}")))
        });
        text.push_str(&format!(", or `{}` to an ad hoc run", Vec::from_iter(flags).join(" ")));
    }
    text
}

/// Returns outputs for the largest files, and whether they keep all files.
fn suggest_outputs(
    search: &UnkeptSearch<'_>,
    found: &UnkeptFiles,
    taken_names: &[&str],
) -> (Vec<SuggestedOutput>, bool) {
    let mut outputs: Vec<SuggestedOutput> = Vec::new();
    let mut files = Vec::from_iter(found.files.iter().map(|(_, path)| path.as_str()));
    let mut is_complete = !found.is_truncated;

    while outputs.len() < OUTPUTS_MAX
        && let Some(position) = files.iter().position(|file| is_plain(root_of(search, found, file)))
    {
        let root = root_of(search, found, files[position]);
        let is_separate = |pattern: &String| {
            !outputs.iter().any(|output| OutputMatcher::new(pattern).covers(&output.path))
        };
        let pattern = numbered_pattern(search, found, root).filter(is_separate);
        let path = pattern.unwrap_or_else(|| root.to_owned());
        let matcher = OutputMatcher::new(&path);
        files.retain(|file| !matcher.covers(file));

        let is_taken = |name: &str| {
            taken_names.contains(&name) || outputs.iter().any(|output| output.name == name)
        };
        let name = output_name(&path.replace("[0-9]", ""), is_taken);
        outputs.push(SuggestedOutput { name, path });
    }
    is_complete &= files.is_empty();
    (outputs, is_complete)
}

/// Returns the outermost directory of `file` that can be an output, or else `file`. A stage starts
/// without the code at its outputs' paths, so the directory must be new.
fn root_of<'a>(search: &UnkeptSearch<'_>, found: &UnkeptFiles, file: &'a str) -> &'a str {
    let is_free = |dir: &&str| {
        let mut declared = search.kept_paths.iter().chain(&search.input_paths);
        !found.start_paths.contains_key(*dir) && !declared.any(|path| is_below(path.as_str(), dir))
    };
    prefixes(file).find(is_free).unwrap_or(file)
}

/// Returns whether `path` means only itself in a pipeline file.
fn is_plain(path: &str) -> bool {
    path.len() <= PATH_CHARS_MAX
        && path.chars().all(|c| c.is_alphanumeric() || " _-./,+=@()#%&'".contains(c))
}

/// Returns `run-*.pt` for `run-12_03.pt`, unless that matches something else than new files. The next
/// run may use other numbers, and would fail for a missing output.
fn numbered_pattern(search: &UnkeptSearch<'_>, found: &UnkeptFiles, path: &str) -> Option<String> {
    numbered_name_globs(path)?.into_iter().find(|pattern| {
        let matcher = OutputMatcher::new(pattern);
        let declared = search.kept_paths.iter().chain(&search.input_paths).map(|it| it.as_str());
        let mut others = found.start_paths.keys().map(String::as_str).chain(declared);
        pattern != "*" && !others.any(|other| matcher.covers(other))
    })
}

/// Derives a valid and unused output name from `path`.
fn output_name(path: &str, is_taken: impl Fn(&str) -> bool) -> String {
    let stem = path.rsplit('/').next().and_then(|name| name.split('.').next()).unwrap_or_default();
    let words = stem.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let name = Vec::from_iter(words).join("-").to_ascii_lowercase();
    let is_usable = name.len() <= NAME_CHARS_MAX && Name::new(&name).is_ok();
    let base = if is_usable { name } else { "files".to_owned() };

    let mut name = base.clone();
    let mut number = 1;
    while is_taken(&name) {
        number += 1;
        name = format!("{base}-{number}");
    }
    name
}

/// Quotes plain `text` unless YAML reads it as that very string.
fn yaml(text: &str) -> String {
    let keywords = ["true", "false", "null", "yes", "no", "on", "off", "y", "n"];
    let is_bare = text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "_-./".contains(c))
        && !keywords.contains(&text.to_ascii_lowercase().as_str());
    if is_bare { text.to_owned() } else { format!("\"{text}\"") }
}
