//! Gaps: the parts of a generated pipeline that the user must fill in or check.

/// Something that `init` could not determine. Each gap is also a `TODO` comment in the file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PipelineGap {
    /// The stage concerned, or `None` for the whole pipeline.
    pub stage: Option<String>,
    /// What is missing and what to do about it, on one line.
    pub message: String,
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
        Self { stage: stage.map(str::to_owned), message: message.chars().map(printable).collect() }
    }

    /// Formats the gap as comment lines, indented by `indent` spaces.
    pub(crate) fn todo_comment(&self, indent: usize) -> String {
        let margin = " ".repeat(indent);
        let mut text = String::new();
        let mut line = format!("{margin}# TODO:");
        for word in self.message.split_whitespace() {
            if line.len() + word.len() >= COMMENT_WIDTH && line.len() > indent + "# TODO:".len() {
                text.push_str(&format!("{line}\n"));
                line = format!("{margin}#      ");
            }
            line.push_str(&format!(" {word}"));
        }
        format!("{text}{line}\n")
    }
}
