//! Checks that each secret a stage uses is declared at the top level, does not belong to `notify:`,
//! and does not collide with one of the stage's variables.

use std::collections::{BTreeMap, BTreeSet};

use crate::codes::Code;
use crate::diagnostic::closest_match;
use crate::model::SecretName;
use crate::read::{PipelineDraft, ReadContext, StagePart};

pub(super) fn check(cx: &mut ReadContext<'_>, draft: &PipelineDraft) {
    // Suggestions are matched in lower case.
    let by_lowercase_name: BTreeMap<String, &SecretName> =
        draft.secrets.keys().map(|name| (name.as_str().to_lowercase(), name)).collect();
    let mut used_secrets: BTreeSet<&SecretName> = draft.notify_secrets.keys().collect();

    for stage in &draft.stages {
        let names = stage.stage.own_definitions().flat_map(|it| &it.secrets);
        for name in names.collect::<BTreeSet<_>>() {
            used_secrets.insert(name);
            let span = stage.span_of(&StagePart::Secret(name.clone()));
            if let Some(notify_span) = draft.notify_secrets.get(name) {
                let message = format!("a stage cannot use `{name}`, because `notify` uses it");
                cx.error(Code::NotifySecret, &span, message);
                cx.related(notify_span, "used here");
                cx.help("remove it from the stage, or give the stage a secret of its own");
            } else if !draft.secrets.contains_key(name) {
                cx.error(Code::UnknownSecret, &span, format!("secret `{name}` is not declared"));
                let suggestion =
                    closest_match(name.as_str(), by_lowercase_name.keys().map(String::as_str));
                cx.help(
                    match suggestion.and_then(|suggestion| by_lowercase_name.get(suggestion)) {
                        Some(suggestion) => format!("did you mean `{suggestion}`?"),
                        None => format!("declare it at the top level: `secrets: [{name}]`"),
                    },
                );
            }

            let collides =
                |it: &crate::Stage| it.secrets.contains(name) && it.env.contains_key(name.as_str());
            if stage.stage.own_definitions().any(collides) {
                let message = format!("`{name}` is both a secret and a variable under `env:`");
                cx.error(Code::NamesCollide, &span, message);
                let mut variable = StagePart::Env(name.to_string());
                if !stage.stage.env.contains_key(name.as_str()) {
                    variable = StagePart::OfServer(Box::new(variable));
                }
                cx.related(&stage.span_of(&variable), "variable defined here");
                cx.help("rename one of them");
            }
        }
    }

    for (name, span) in draft.secrets.iter().filter(|(name, _)| !used_secrets.contains(name)) {
        cx.warn(Code::UnusedSecret, span, format!("secret `{name}` is not used by any stage"));
        cx.help(format!("add `secrets: [{name}]` to a stage to pass it as `${name}`"));
    }
}
