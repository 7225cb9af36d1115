//! Tests of the rewrite from version 1 to version 2.

use runyard_pipeline::{ChangeTopic, Code, upgrade};

use crate::common::{with_script, with_stages};

#[test]
fn only_the_version_digit_changes_and_a_second_upgrade_changes_nothing() {
    for template in [
        "version: @\nname: t\nstages: { a: { run: x } }",
        "\u{feff}# é version: 1\r\nname: t\r\nversion:   @  # 1\r\nstages:\r\n  a: { run: x }\r\n",
        "\u{feff}version: @\rname: t\rstages: { a: { run: x } }\r",
        "---\nstages: { a: { run: x, env: { version: 1 } } }\nname: t\n'version': \"@\"\n",
        "version: &v1 !!str\n  @\nname: t\nstages: { a: { run: x } }",
        r#"{"name": "t", "version": @, "stages": {"a": {"run": "x"}}}"#,
    ] {
        let upgraded = upgrade("f", &template.replace('@', "1")).expect("upgrades");
        assert_eq!((upgraded.from_version, &upgraded.text), (1, &template.replace('@', "2")));
        let again = upgrade("f", &upgraded.text).expect("is valid");
        assert_eq!((again.from_version, again.text, again.changes), (2, upgraded.text, Vec::new()));
    }
}

#[test]
fn invalid_result_is_refused() {
    let code = |source: &str| upgrade("f", source).expect_err("is refused")[0].code;
    assert_eq!(code(&with_script("train # small", "args: flags")), Code::ArgsMisplaced);
    assert_eq!(code("version: 1\nname: ["), Code::Syntax);
    assert_eq!(code("version: 3\nname: t\nstages: { a: { run: x } }"), Code::UnsupportedVersion);
    let shared = "version: &one 1\nname: t\nstages: { a: { run: x, nodes: *one } }";
    assert_eq!(code(shared), Code::UnsupportedVersion);
}

#[test]
fn file_that_needs_version_2_for_its_shell_can_be_upgraded() {
    let upgraded = upgrade("f", &with_script("print(1)", "shell: python")).expect("upgrades");
    assert_eq!(upgraded.changes[0].message, "it runs with `python`, not `/bin/sh -c`");
}

#[test]
fn changes_are_listed_per_stage() {
    use ChangeTopic::{Args, Checkpoint, FreshPaths, GpuModels, GpuNumbers, Shell};
    let source = with_stages(
        "  a: { run: 'fetch; parse | head' }\n  b:\n    run: train\n    args: flags\n    \
         resources: { gpu: L4 }\n    checkpoint: saved\n    outputs: { model: out }\nparams: { amp: false }\n",
    );
    let changes = upgrade("f", &source).expect("upgrades").changes;
    let of = |stage: &'static str| changes.iter().filter(move |c| c.stage.as_str() == stage);
    assert_eq!(of("a").map(|change| change.topic).collect::<Vec<_>>(), [Shell; 3]);
    let topics: Vec<_> = of("b").map(|change| change.topic).collect();
    assert_eq!(topics, [Shell, FreshPaths, Args, GpuNumbers, GpuModels, Checkpoint]);
    for part in ["failure of `fetch`, `parse`", "`out`, `saved`", "NVIDIA L40, NVIDIA L40S"] {
        assert!(changes.iter().any(|change| change.message.contains(part)), "{part}: {changes:?}");
    }
}
