//! Parses references to a sweep's best few trials: `search.top(3)` and `search.top(3).model`.

use runyard_types::{Name, StageName};

use crate::codes::Code;
use crate::diagnostic::excerpt;
use crate::model::Source;
use crate::read::context::ReadContext;
use crate::read::draft::{LinkKind, StageLink, TrialReference};
use crate::yaml::YamlNode;

/// Maximum number of trials in one reference.
const TOP_MAX: u32 = 100;

/// Returns whether `text` is meant as a `top(N)` reference. No name contains a parenthesis.
pub(super) fn is_top_trials(text: &str) -> bool {
    text.contains(".top(")
}

/// Parses the reference, and records the link for the second pass to resolve.
pub(super) fn read_top_trials(
    cx: &mut ReadContext<'_>,
    node: &YamlNode,
    text: &str,
    links: &mut Vec<StageLink>,
) -> Option<Source> {
    let Some((stage, count, output)) = split_reference(text) else {
        cx.error(Code::BadReference, &node.span, format!("invalid reference `{}`", excerpt(text)));
        cx.help(format!("use `SWEEP.top(N)` or `SWEEP.top(N).OUTPUT`, with N from 1 to {TOP_MAX}"));
        return None;
    };

    links.push(StageLink {
        to: stage.clone(),
        output: output.clone(),
        trial_reference: Some(TrialReference::Top(count)),
        span: node.span.clone(),
        kind: LinkKind::Input,
    });
    Some(Source::TopTrials { stage, count, output })
}

fn split_reference(text: &str) -> Option<(StageName, u32, Option<Name>)> {
    let (stage, rest) = text.split_once(".top(")?;
    let (count, rest) = rest.split_once(')')?;
    let count = count.trim().parse().ok().filter(|count| (1..=TOP_MAX).contains(count))?;
    let output = match rest {
        "" => None,
        _ => Some(Name::new(rest.strip_prefix(".outputs.").or(rest.strip_prefix('.'))?).ok()?),
    };
    Some((StageName::new(stage).ok()?, count, output))
}
