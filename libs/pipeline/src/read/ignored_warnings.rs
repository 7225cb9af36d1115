//! Parses `ignore-warnings:`.

use crate::codes::{Code, RETIRED_WARNINGS};
use crate::diagnostic::excerpt;
use crate::model::IgnoredWarnings;
use crate::read::context::ReadContext;
use crate::yaml::YamlNode;

pub(super) fn read_ignored_warnings(cx: &mut ReadContext<'_>, node: &YamlNode) -> IgnoredWarnings {
    let mut ignored = IgnoredWarnings::default();
    for item in cx.items(node, "`ignore-warnings`") {
        let Some(name) = cx.text(item, "the code of a warning") else { continue };
        match Code::from_name(name) {
            Some(code) if code.can_warn() => {
                ignored.0.insert(code.to_string());
            }
            Some(code) => {
                let message =
                    format!("{code} ({}) is an error, which cannot be ignored", code.title());
                cx.error(Code::BadReference, &item.span, message);
                cx.help(format!(
                    "remove it from the list; `runyard explain {code}` describes the error"
                ));
            }
            None if RETIRED_WARNINGS.iter().any(|code| code.eq_ignore_ascii_case(name)) => {}
            None => {
                cx.error(
                    Code::BadReference,
                    &item.span,
                    format!("unknown warning code `{}`", excerpt(name)),
                );
                cx.help("write a whole code, such as `RY0503`; `runyard explain` lists those of this release");
            }
        }
    }
    ignored
}
