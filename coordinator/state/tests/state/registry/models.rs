//! Tests added models, their descriptions and tags, and versions that a gate promotes.

use runyard_state::entity::GateVerdict;
use runyard_state::{Command, ModelNotes, UpdateModelVersion};
use runyard_types::Outcome;

use super::{add_model, content, finalized, registered};
use crate::common::{project, task};
use crate::deployments::model;
use crate::gates::{before_gate, decide};
use crate::pipelines::DIGITS;

#[test]
fn added_model_is_the_champion_until_a_gate_replaces_and_protects_it() {
    let mut env = finalized();
    assert_eq!(env.ok(add_model("digits", "old", Some("champion"))), registered(1, false));
    assert_eq!(env.ok(add_model("digits", "old", Some("champion"))), registered(1, true));
    let run = before_gate(&mut env);
    assert_eq!(env.state.champion_of(&task("digits-1/gate")), Some(content("old").root));
    env.ok(Command::DecideGate(Box::new(decide(&env, &run, GateVerdict::Pass))));
    assert_eq!(env.champion(), Some(2));
    assert!(env.refused(add_model("digits", "other", Some("champion"))).contains("is protected"));
    assert_eq!(model(&env).versions.len(), 2, "a refused alias adds no version");
}

#[test]
fn gate_promotes_the_version_that_its_run_registered() {
    let mut env = finalized();
    env.submit(&DIGITS.replace("type: model", "type: model, register: digits"));
    for key in ["digits-1/train", "digits-1/eval"] {
        env.resolve();
        env.work(key, &["n1"], Outcome::Succeeded);
    }
    assert_eq!((model(&env).versions.len(), env.champion()), (1, None));
    env.resolve();
    env.ok(Command::DecideGate(Box::new(decide(&env, "digits-1", GateVerdict::Pass))));
    assert_eq!((model(&env).versions.len(), env.champion()), (1, Some(1)));
    assert_eq!(model(&env).versions[0].gate, Some(task("digits-1/gate")));
}

#[test]
fn tags_are_set_and_removed_together_or_not_at_all() {
    let update = |tags: &[(&str, Option<&str>)]| {
        let tags = tags.iter().map(|(key, value)| ((*key).to_owned(), value.map(str::to_owned)));
        Command::UpdateModelVersion(UpdateModelVersion {
            project: project(),
            model: "digits".parse().expect("a name"),
            version: 1,
            notes: ModelNotes { description: Some("baseline".into()), tags: tags.collect() },
            principal: "ann".into(),
        })
    };
    let mut env = finalized();
    env.ok(add_model("digits", "old", None));
    env.ok(update(&[("arch", Some("cnn")), ("reviewed", Some(""))]));
    assert!(env.refused(update(&[("arch", None), ("b*c", Some(""))])).contains("invalid tag"));
    assert_eq!(env.refused(update(&[("size", None)])), "tag `size` not found");
    env.ok(update(&[("reviewed", None)]));
    let version = &model(&env).versions[0];
    assert_eq!(version.description, "baseline");
    assert_eq!(version.tags, [("arch".to_owned(), "cnn".to_owned())].into());
}

#[test]
fn tags_have_mlflows_limits_from_version_5_and_a_total_size() {
    let set = |key: &str, value_chars: usize| {
        let tags = [(key.to_owned(), Some("v".repeat(value_chars)))].into();
        Command::UpdateModelVersion(UpdateModelVersion {
            project: project(),
            model: "digits".parse().expect("a name"),
            version: 1,
            notes: ModelNotes { description: None, tags },
            principal: "ann".into(),
        })
    };
    let mut env = finalized();
    env.ok(add_model("digits", "old", None));
    env.state.version = 4;
    assert!(env.refused(set("Trained by", 1)).contains("invalid tag"));

    env.state.version = 5;
    env.ok(set("Trained by: größe", 100_000));
    assert!(env.refused(set("a", 100_001)).contains("100000 characters"));
    assert!(env.refused(set("b", 100_000)).contains("128 KiB"));
    assert!(env.refused(set("a\u{202e}", 1)).contains("invalid tag"));
}
