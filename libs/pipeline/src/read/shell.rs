//! Parses `shell:`, the interpreter of a stage's command.

use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::read::context::{MapFields, ReadContext};
use crate::read::draft::{StageDraft, StagePart};

/// Maximum length of `shell:`, in bytes.
const SHELL_BYTES_MAX: usize = 256;

/// Parses the `shell:` of a stage or of `defaults`: a program and its arguments, separated by
/// spaces.
pub(super) fn read_shell(cx: &mut ReadContext<'_>, fields: MapFields<'_>) -> Option<String> {
    let entry = fields.entry("shell")?;
    let text = cx.non_blank(&entry.node, "`shell`")?.trim();
    let (problem, help) = if text.contains("{0}") {
        ("has a `{0}` placeholder", "remove it; Runyard passes the command to the interpreter")
    } else if text.len() > SHELL_BYTES_MAX
        || text.starts_with('-')
        || text.contains(|c: char| c.is_control() || "\"'`$\\;&|<>#".contains(c))
    {
        (
            "is not a program with arguments",
            "write words without quotes or variables, such as `python` or `zsh -e`",
        )
    } else {
        return Some(text.split_whitespace().collect::<Vec<_>>().join(" "));
    };

    cx.error(Code::OutOfRange, &entry.node.span, format!("`shell` `{}` {problem}", excerpt(text)));
    cx.help(help);
    None
}

/// Returns the `shell:` that applies to a stage whose command has been read. A command with a `#!`
/// line, an image's own command and a preset's do not inherit the default, and reject a `shell:` of
/// their own.
pub(super) fn effective_shell(
    cx: &mut ReadContext<'_>,
    fields: MapFields<'_>,
    draft: &StageDraft,
    stage_shell: Option<String>,
    default_shell: Option<&String>,
) -> Option<String> {
    let command = draft.stage.command()?;
    let (message, help) = if command.starts_with("#!") {
        (
            "a stage cannot have both `shell` and a `#!` line",
            "both choose the interpreter; remove one of them",
        )
    } else if command.is_empty() {
        (
            "`shell` has no effect, because the stage runs its image's own command",
            "remove `shell`, or add `run` inside `deploy:`",
        )
    } else if !draft.spans.contains_key(&StagePart::Run) {
        (
            "`shell` has no effect, because the stage runs its preset's command",
            "remove `shell`, or add `run` inside `deploy:`",
        )
    } else {
        return stage_shell.or_else(|| default_shell.cloned());
    };

    if let (Some(entry), Some(_)) = (fields.entry("shell"), stage_shell) {
        cx.error(Code::KeyOutOfPlace, &entry.key_span, message);
        cx.help(help);
    }
    None
}
