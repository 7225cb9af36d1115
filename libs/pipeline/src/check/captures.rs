//! Checks that nothing else in the file writes to a dataset that a deployment captures to.

use std::collections::BTreeMap;

use crate::codes::Code;
use crate::model::{RegisterAs, StageKind};
use crate::read::{PipelineDraft, ReadContext, StagePart};

pub(super) fn check(cx: &mut ReadContext<'_>, pipeline: &PipelineDraft) {
    let mut owners = BTreeMap::new();
    for draft in &pipeline.stages {
        let StageKind::Deploy(deploy) = &draft.stage.kind else { continue };
        let Some(settings) = &deploy.capture else { continue };
        let span = draft.span_of(&StagePart::Deployment);

        let (owner, owner_span) =
            owners.entry(&settings.to).or_insert((&deploy.name, span.clone()));
        if **owner != deploy.name {
            let message = format!(
                "the deployments `{owner}` and `{}` both capture to `{}`",
                deploy.name, settings.to
            );
            cx.error(Code::NamesCollide, &span, message);
            cx.related(owner_span, "conflicts with this deployment");
            cx.help("a dataset holds the traffic of one deployment; change one `to`");
        }
    }

    for draft in &pipeline.stages {
        for (name, output) in &draft.stage.outputs {
            if let Some(RegisterAs::Dataset(dataset)) = &output.register
                && let Some((owner, owner_span)) = owners.get(dataset)
            {
                let message =
                    format!("the output registers `{dataset}`, to which `{owner}` captures");
                let span = draft.span_of(&StagePart::Output(name.clone()));
                cx.error(Code::NamesCollide, &span, message);
                cx.related(owner_span, "captures to this dataset");
                cx.help("a captured dataset holds only traffic; register under another name");
            }
        }
    }
}
