//! Checks that each secret a stage uses is declared at the top level, does not belong to `notify:`,
//! and does not collide with one of the stage's variables.

use std::collections::{BTreeMap, BTreeSet};

use crate::codes::Code;
use crate::diagnostic::nearest;
use crate::model::SecretName;
use crate::read::{PipelineDraft, ReadContext, StagePart};

pub(super) fn check(cx: &mut ReadContext<'_>, draft: &PipelineDraft) {
    // Suggestions are matched in lower case.
    let known: BTreeMap<String, &SecretName> =
        draft.secrets.keys().map(|name| (name.as_str().to_lowercase(), name)).collect();
    let mut given: BTreeSet<&SecretName> = draft.notify_secrets.keys().collect();
    for stage in &draft.stages {
        for name in &stage.stage.secrets {
            given.insert(name);
            let place = stage.spot(&StagePart::Secret(name.clone()));
            if let Some(webhook) = draft.notify_secrets.get(name) {
                let message = format!("a stage cannot use `{name}`, because `notify` uses it");
                cx.error(Code::NotifySecret, &place, message);
                cx.also(webhook, "used here");
                cx.help("remove it from the stage, or give the stage a secret of its own");
            } else if !draft.secrets.contains_key(name) {
                cx.error(Code::UnknownSecret, &place, format!("secret `{name}` is not declared"));
                let near = nearest(name.as_str(), known.keys().map(String::as_str));
                cx.help(match near.and_then(|near| known.get(near)) {
                    Some(near) => format!("did you mean `{near}`?"),
                    None => format!("declare it at the top level: `secrets: [{name}]`"),
                });
            }
            if stage.stage.env.contains_key(name.as_str()) {
                let message = format!("`{name}` is both a secret and a variable under `env:`");
                cx.error(Code::NamesCollide, &place, message);
                cx.also(&stage.spot(&StagePart::Env(name.to_string())), "variable defined here");
                cx.help("rename one of them");
            }
        }
    }
    for (name, place) in draft.secrets.iter().filter(|(name, _)| !given.contains(name)) {
        cx.warn(Code::UnusedSecret, place, format!("secret `{name}` is not used by any stage"));
        cx.help(format!("add `secrets: [{name}]` to a stage to pass it as `${name}`"));
    }
}
