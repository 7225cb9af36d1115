//! Gaps: the parts of a generated pipeline that the user must fill in or check.

/// Something that `init` could not determine. Each gap is also a `TODO` comment in the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PipelineGap {
    /// The stage concerned, or `None` for the whole pipeline.
    pub stage: Option<String>,
    /// What is missing and what to do about it, on one line.
    pub message: String,
    /// Whether a run fails until the gap is filled in. Otherwise the user only has to check it.
    pub is_blocking: bool,
}

/// The column after which comments are wrapped.
const COMMENT_WIDTH: usize = 110;

impl PipelineGap {
    /// Creates a gap. Control characters in `message`, which quotes the repository, are replaced.
    pub(crate) fn new(stage: Option<&str>, message: &str) -> Self {
        let printable = |c: char| match c {
            '\n' | '\t' => ' ',
            c if c.is_control() => '?',
            c => c,
        };
        let message = message.chars().map(printable).collect();
        Self { stage: stage.map(str::to_owned), message, is_blocking: false }
    }

    /// Creates a gap that makes a run fail.
    pub(crate) fn blocking(stage: Option<&str>, message: &str) -> Self {
        Self { is_blocking: true, ..Self::new(stage, message) }
    }

    /// Formats the gap as comment lines, indented by `indent` spaces.
    pub(crate) fn todo_comment(&self, indent: usize) -> String {
        self.comment("TODO", indent)
    }

    /// Formats the message as comment lines that start with `label`, which has four letters.
    pub(crate) fn comment(&self, label: &str, indent: usize) -> String {
        let margin = " ".repeat(indent);
        let mut text = String::new();
        let mut line = format!("{margin}# {label}:");
        let start = line.len();
        for word in self.message.split_whitespace() {
            if line.len() + word.len() >= COMMENT_WIDTH && line.len() > start {
                text.push_str(&format!("{line}\n"));
                line = format!("{margin}#      ");
            }
            line.push_str(&format!(" {word}"));
        }
        format!("{text}{line}\n")
    }
}

impl std::fmt::Display for PipelineGap {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.stage {
            Some(stage) => write!(formatter, "{stage}: {}", self.message),
            None => formatter.write_str(&self.message),
        }
    }
}
