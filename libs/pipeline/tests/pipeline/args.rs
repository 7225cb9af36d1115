//! Tests that `args:` reaches the program, or that the file is rejected.

use std::collections::BTreeMap;
use std::process::Command;

use runyard_pipeline::{Pipeline, argument_variables, command_line, param_variable};

use crate::common::{accepted, codes, name, only, with_script, with_stages};

/// Runs the first stage's command, in which `show` prints its arguments, and returns the output.
fn received(pipeline: &Pipeline, values: &[(&str, &str)]) -> String {
    let params: BTreeMap<_, _> = values.iter().map(|(k, v)| (name(k), (*v).to_owned())).collect();
    let command = command_line(pipeline, &pipeline.stages[0], &params);
    let output = Command::new("/bin/sh")
        .args(["-ec", &format!("show() {{ printf '[%s]' \"$@\"; }}\n{command}")])
        .envs(params.iter().map(|(name, value)| (param_variable(name), value)))
        .envs(argument_variables(&pipeline.stages[0], &params))
        .output()
        .expect("sh starts");
    assert!(output.status.success(), "{command}: {output:?}");
    String::from_utf8(output.stdout).expect("UTF-8")
}

#[test]
fn accepted_commands_receive_their_arguments_as_text() {
    let value = "a b; $(exit 1) '\" *";
    for script in [
        "show",
        "show  \n\n",
        "# it's a comment\nshow",
        "#!/usr/bin/env -S bash -e\nshow",
        "show 'a && b' \"# c\" d\\;e f#g",
        "show \"$(echo a | cat)\" ${X:-a;b}",
        "show \\\n  --epochs 2",
        "X=1 show 2>&1 < /dev/null",
        "cd / && show",
        "set -e; export A=1 # why\nshow",
        "sh -c 'printf \"[%s]\" \"$@\"' sh",
    ] {
        let pipeline = accepted(&with_script(script, "args: flags")).pipeline;
        let got = received(&pipeline, &[("lr", value)]);
        assert!(got.ends_with(&format!("[--lr][{value}]")), "{script:?} got {got}");
    }
}

#[test]
fn commands_that_could_lose_their_arguments_are_rejected() {
    for (script, obstacle) in [
        ("train # small", "a trailing comment"),
        ("train\n# small\n", "a trailing comment"),
        ("train && echo done", "several commands"),
        ("train || true", "several commands"),
        ("train; plot", "several commands"),
        ("train\nplot\n", "several commands"),
        ("export A=$(train); echo $A", "several commands"),
        ("source train.sh && echo done", "several commands"),
        ("train;", "a trailing operator"),
        ("train | tee log", "a pipe"),
        ("train &", "a background command"),
        ("python - <<E\nprint(1)\nE\n", "a here-document"),
        ("train >", "a redirection without a file"),
        ("train \\\n", "a trailing backslash"),
        ("train 'a", "an unclosed quote"),
        ("train $(a", "an unclosed substitution"),
        ("(train)", "a compound command"),
        ("for s in 1; do train; done", "a compound command"),
        ("cd src", "no program at its end"),
        ("uv run bash -eo pipefail -c 'train'", "does not pass on \"$@\""),
        ("sh -c 'train \"$@\"'", "does not pass on \"$@\""),
    ] {
        let source = with_script(script, "args: hydra");
        let error = only(&source);
        assert!(error.contains("RY0121") && error.ends_with(obstacle), "{script:?}: {error}");
    }
}

#[test]
fn args_require_a_shell_as_interpreter() {
    for (script, keys) in
        [("print(1)", "args: flags, shell: python -u"), ("#!/usr/bin/env python\nf", "args: flags")]
    {
        assert!(only(&with_script(script, keys)).ends_with("runs with `python`"));
    }
    accepted(&with_script("train", "args: flags, shell: /bin/zsh -e"));
}

#[test]
fn args_error_points_into_a_block_and_args_none_overrides_the_default() {
    let stages = "  a:\n    run: |\n      cd src\n      train # small\n";
    let file = with_stages(stages) + "KEYS\nparams: { lr: 1 }\ndefaults: { args: flags }";
    assert!(only(&file.replace("KEYS", "")).starts_with("7:13 RY0121"));
    assert_eq!(accepted(&file.replace("KEYS", "    args: none")).pipeline.stages[0].args, None);
}

#[test]
fn hydra_gets_a_value_in_quotes_only_if_it_needs_them() {
    let pipeline = accepted(&with_script("show", "args: hydra")).pipeline;
    let values = [("a", "[1, 2]"), ("b", "dt=$(exit 1)")];
    assert_eq!(received(&pipeline, &values), "[a=[1, 2]][b='dt=$(exit 1)']");

    // The command is in the cache key, so that of a plain value must never change.
    let params = values.iter().map(|(k, v)| (name(k), (*v).to_owned())).collect();
    let command = command_line(&pipeline, &pipeline.stages[0], &params);
    assert!(command.contains(r#" a="$RUNYARD_PARAM_A" "#) && !command.contains("exit"));
}

#[test]
fn boolean_is_a_switch_only_for_flags_and_not_in_a_stored_run_of_version_1() {
    let values = [("amp", "true"), ("debug", "false"), ("tag", "true")];
    for (version, args, expected) in [
        (3, "flags", "[--amp][--tag][true]"),
        (3, "hydra", "[amp=true][debug=false][tag=true]"),
        (1, "flags", "[--amp][true][--debug][false][--tag][true]"),
    ] {
        let source = format!(
            "version: 3\nname: t\nparams: {{ amp: true, debug: true, tag: x }}\n\
             stages: {{ a: {{ run: show, args: {args} }} }}"
        );
        let stored = Pipeline { version, ..accepted(&source).pipeline };
        assert_eq!(received(&stored, &values), expected);
    }
}

/// Returns a file with the booleans `amp` and `anneal`, and a stage with these keys.
fn with_booleans(keys: &str) -> String {
    format!(
        "version: 3\nname: t\nparams: {{ amp: false, anneal: true, lr: 1 }}\n\
         stages: {{ a: {{ run: show, {keys} }} }}\n"
    )
}

const SWEEP: &str = "tune: { metric: { name: loss, goal: min }, trials: 2, parameters: { \
                     Use_EMA: { values: [true, false] }, fixed: { value: true } } }";

#[test]
fn if_false_passes_its_words_for_parameters_and_hyperparameters() {
    let args = "{ style: flags, if-false: { anneal: --no-anneal, Use_EMA: --ema False, amp: '' } }";
    let own = with_booleans(&format!("{SWEEP}, args: {args}"));
    let inherited = with_booleans(SWEEP) + &format!("defaults: {{ args: {args} }}");
    for source in [own, inherited] {
        let pipeline = accepted(&source).pipeline;
        let all =
            |value| received(&pipeline, &["amp", "anneal", "use_ema"].map(|key| (key, value)));
        assert_eq!(all("false"), "[--no-anneal][--ema][False]");
        assert_eq!(all("true"), "[--amp][--anneal][--Use_EMA]");
    }
}

#[test]
fn false_without_an_argument_is_refused_wherever_it_comes_from() {
    let refusal = |source: &str, given: &[(&str, &str)]| {
        let given = given.iter().map(|(name, value)| (name.to_string(), value.to_string()));
        let parsed = runyard_pipeline::parse_with_params("", source, &given.collect());
        parsed.err().into_iter().flatten().map(|it| it.message).collect::<String>()
    };
    let args = "args: { style: flags, if-false: { amp: '' } }";
    let source = with_booleans(args);
    assert_eq!(refusal(&source, &[("amp", "false"), ("anneal", "true")]), "");

    let trigger = "triggers: { schedule: [{ cron: '0 3 * * *', params: { anneal: false } }] }";
    for (source, given, expected) in [
        (with_booleans("args: flags"), &[][..], "`amp=false`"),
        (source.clone(), &[("anneal", "false")][..], "`anneal=false`"),
        (format!("{source}{trigger}"), &[][..], "`anneal=false`"),
        (with_booleans(&format!("{SWEEP}, {args}")), &[][..], "`Use_EMA=false`"),
    ] {
        let message = refusal(&source, given);
        assert!(message.contains(expected), "{source}: {message}");
    }
    assert_eq!(refusal(&with_booleans("args: hydra"), &[("anneal", "false")]), "");
}

#[test]
fn if_false_that_could_have_no_effect_is_rejected() {
    for (args, expected) in [
        ("style: flags, if-false: { aneal: --no }", "RY0114"),
        ("style: flags, if-false: { lr: --no }", "RY0114"),
        ("style: flags, if-false: { amp: false }", "RY0106"),
        ("style: flags, if-false: { amp: '--amp \"$X\"; rm' }", "RY0113"),
        ("style: flags, if-false: { amp: --a, AMP: --b }", "RY0104"),
        ("style: hydra, if-false: { amp: --no }", "RY0112"),
    ] {
        let source = with_booleans(&format!("args: {{ {args} }}"));
        let error = only(&source.replace("amp: false, anneal", "amp: true, anneal"));
        assert!(error.contains(expected), "{args}: {error}");
    }
    let source = with_booleans("args: { style: flags, if-false: { amp: --no } }");
    assert!(codes(&source.replace("style: flags, ", "")).contains(&"RY0107".to_owned()));
}
