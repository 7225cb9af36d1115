//! Tests of the Python parser.

use super::*;

fn one(text: &str) -> PyCall {
    calls(text).into_iter().next().expect("a call")
}

#[test]
fn python_call_arguments_of_all_types_are_parsed() {
    let call = one("p.add_argument('--lr', type=float, default=-1e-3, help='learning' ' rate')");
    assert_eq!(call.name, "p.add_argument");
    assert_eq!(call.method(), "add_argument");
    assert_eq!(call.positional, [PyValue::Text("--lr".into())]);
    assert_eq!(call.keyword("default"), Some(&PyValue::Float(-1e-3)));
    assert_eq!(call.keyword("type"), Some(&PyValue::Code("float".into())));
    assert_eq!(call.keyword("help"), Some(&PyValue::Text("learning rate".into())));
    let call = one("f(1_000, [\"a\", 'b'], Path('x/y'), None, True, 0x10, g(1, 2), k=(1, -2))");
    assert_eq!(call.positional[0], PyValue::Int(1_000));
    assert_eq!(
        call.positional[1],
        PyValue::List(vec![PyValue::Text("a".into()), PyValue::Text("b".into())])
    );
    assert_eq!(call.positional[2], PyValue::Text("x/y".into()));
    assert_eq!(call.positional[3..5], [PyValue::None, PyValue::Bool(true)]);
    assert_eq!(call.keyword("k"), Some(&PyValue::List(vec![PyValue::Int(1), PyValue::Int(-2)])));
}

#[test]
fn python_comments_strings_and_definitions_are_not_parsed_as_calls() {
    let text = "# f(1)\n\"\"\"\nf(2)\n\"\"\"\ndef f(x): pass\nx = 'f(3)'\nf(4)\n";
    let found = calls(text);
    assert_eq!(found.len(), 1);
    assert_eq!(found[0].positional, [PyValue::Int(4)]);
}

#[test]
fn nested_multiline_python_calls_are_parsed() {
    let text = "joblib.dump(\n    make(a, b),  # the model\n    os.path.join('out', 'm.pkl'),\n)\n";
    let names: Vec<String> = calls(text).into_iter().map(|call| call.name).collect();
    assert_eq!(names, ["joblib.dump", "make", "os.path.join"]);
}

#[test]
fn python_parser_terminates_on_malformed_input() {
    for text in [
        "f(", "f((((", "f('", "f(\"\"\"", "f(r'\\", ")", "f(a=", "f(=)", "f(,,)", "é(ü)", "f'{",
        "1e+", "f(x==1)",
    ] {
        calls(text);
        strings(text);
    }
    let deep = "f(".repeat(5_000);
    assert_eq!(calls(&deep).len(), 5_000);
}

#[test]
fn python_paths_are_resolved_from_constants() {
    let text = "ROOT = Path('models')\nNET = ROOT / 'v1' / 'net.pt'\nf(mode='w')\n\
                OTHER = os.path.join(ROOT, \"b.pkl\")\nX = args.out / 'c'\nNAME = 'a'\ny = 1\n";
    let known = constants(text);
    let get = |name: &str| known.get(name).map(String::as_str);
    assert_eq!(
        (get("ROOT"), get("NET"), get("OTHER")),
        (Some("models"), Some("models/v1/net.pt"), Some("models/b.pkl"))
    );
    assert_eq!((get("X"), get("NAME"), get("mode"), get("y")), (None, Some("a"), None, None));
    let text = "(ROOT / 'm.json').write_text(x)\nPath('a.txt').open('w')\nm = f(1)\n";
    let calls = calls(text);
    let written: Vec<_> =
        calls.iter().filter_map(|call| evaluate_path(call.receiver.as_ref()?, &known)).collect();
    assert_eq!(written, ["models/m.json", "a.txt"]);
    assert_eq!(calls.last().and_then(|call| call.assigned_to.as_deref()), Some("m"));
}

#[test]
fn python_function_signature_is_parsed() {
    let text = "def train(data: Path, lr: float = 1e-3, n: Annotated[int, typer.Option(help='x')] = 5, *,\n    \
                deep: bool = typer.Option(False, '--deep')) -> None: ...\n";
    let found = signature(text, "train");
    let names: Vec<&str> = found.iter().map(|parameter| parameter.name.as_str()).collect();
    assert_eq!(names, ["data", "lr", "n", "deep"]);
    assert_eq!((&found[0].default, &found[1].default), (&None, &Some(PyValue::Float(1e-3))));
    assert_eq!(found[2].annotation, ["Annotated", "int", "typer.Option", "help"]);
    let call = found[3].call.as_ref().expect("a call");
    assert_eq!((call.method(), call.positional.len()), ("Option", 2));
    assert!(signature(text, "eval").is_empty());
}
