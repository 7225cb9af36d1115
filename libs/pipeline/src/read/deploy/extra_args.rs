//! Parses `extra-args:`, the arguments that are appended to a preset's command.

use runyard_text::shell_quote_if_needed;

use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::read::context::ReadContext;
use crate::yaml::YamlNode;

const ARGUMENTS_MAX: usize = 256;
/// The flags with which the presets make a server listen where gateways expect it.
const ADDRESS_FLAGS: [&str; 6] =
    ["--host", "--port", "--http-address", "--http-port", "--grpc-address", "--grpc-port"];

/// The user's arguments for a preset's server.
#[derive(Debug, Default)]
pub(super) struct ExtraArgs(Vec<String>);

impl ExtraArgs {
    /// Returns whether the arguments include `flag`, with or without `=VALUE`.
    pub(super) fn has(&self, flag: &str) -> bool {
        self.0.iter().any(|argument| flag_name(argument) == flag)
    }

    /// Returns the value of the last `flag VALUE` or `flag=VALUE`.
    pub(super) fn value(&self, flag: &str) -> Option<&str> {
        let position = self.0.iter().rposition(|argument| flag_name(argument) == flag)?;
        let attached = self.0[position].split_once('=').map(|(_, value)| value);
        attached.or_else(|| self.0.get(position + 1).map(String::as_str))
    }

    /// Makes `value` one of the values of `flag`, if the arguments have that flag.
    pub(super) fn include_value(&mut self, flag: &str, value: &str) {
        let Some(position) = self.0.iter().rposition(|it| flag_name(it) == flag) else { return };
        // The form with `=` takes only one value.
        if let Some(attached) = self.0[position].split_once('=').map(|it| it.1.to_owned()) {
            self.0[position] = flag.to_owned();
            self.0.insert(position + 1, attached);
        }
        let values = || self.0[position + 1..].iter().take_while(|it| !it.starts_with('-'));
        let end = position + 1 + values().count();
        if !values().any(|it| it == value) {
            self.0.insert(end, value.to_owned());
        }
    }

    /// Appends the arguments to a shell command, each as one literal word.
    pub(super) fn append_to(&self, command: &mut String) {
        for argument in &self.0 {
            command.push(' ');
            command.push_str(&shell_quote_if_needed(argument));
        }
    }
}

/// Parses `extra-args:`.
pub(super) fn read_extra_args(cx: &mut ReadContext<'_>, node: &YamlNode) -> ExtraArgs {
    let items = cx.one_or_many(node, "`extra-args`", ARGUMENTS_MAX);
    ExtraArgs(items.iter().filter_map(|item| read_argument(cx, item)).collect())
}

fn read_argument(cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<String> {
    let text = cx.text(node, "an item of `extra-args`")?;
    let flag = flag_name(text);

    let (code, problem, help) = if ["${{", "$RUNYARD_", "${RUNYARD_"]
        .iter()
        .any(|reference| text.contains(reference))
    {
        (
            Code::Interpolation,
            "would reach the server unexpanded",
            "an input is at `inputs/NAME`, or at its `at`; for other variables, replace `preset` \
             and `extra-args` with `run`",
        )
    } else if flag.starts_with('-') && flag.contains(char::is_whitespace) {
        (
            Code::OutOfRange,
            "would reach the server as one argument",
            "write a list with one item per argument, such as `[--max-model-len, 4096]`",
        )
    } else if ADDRESS_FLAGS.contains(&flag.as_str()) {
        (
            Code::KeyOutOfPlace,
            "would move the server away from the address that gateways use",
            "remove it; the preset listens on `$HOST:$PORT`",
        )
    } else {
        return Some(text.to_owned());
    };

    cx.error(code, &node.span, format!("`{}` in `extra-args` {problem}", excerpt(text)));
    cx.help(help);
    None
}

/// Returns an argument without its `=VALUE`. vLLM accepts `_` in place of `-`.
fn flag_name(argument: &str) -> String {
    argument.split_once('=').map_or(argument, |(name, _)| name).replace('_', "-")
}
