//! Tests outputs with `logged-model:`.

use runyard_pipeline::RegisterAs;

use crate::common::{clean, codes, name, with_task};

fn with_output(output: &str) -> String {
    with_task(&format!("outputs: {{ net: {output} }}"))
}

#[test]
fn logged_model_is_an_output_of_type_model() {
    let pipeline = clean(&with_output("{ logged-model: forest, register: churn }"));
    let output = &pipeline.stages[0].outputs[&name("net")];
    assert_eq!((output.logged_model.as_deref(), output.kind.as_str()), (Some("forest"), "model"));
    assert!(matches!(output.register, Some(RegisterAs::Model(_))));
}

#[test]
fn logged_model_excludes_the_keys_of_a_path() {
    for key in ["path: out", "from: all", "exclude: x"] {
        let source = with_output(&format!("{{ logged-model: m, {key} }}"));
        assert_eq!(codes(&source).len(), 1, "{key}");
    }
}
