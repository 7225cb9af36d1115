//! Tables as common tools write them pass, and no bad file passes unnoticed.

use std::path::Path;

use crate::{check, check_path};

#[test]
fn one_table_passes_in_every_format_of_the_reader() {
    let checks = "{ columns: { id: string, latency: float, fluent: bool }, min-rows: 4, unique: id, \
                  values: { id: [a, b, c, d] }, max-nulls: { id: 0, latency: 25% } }";
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tables/tests/files/same");
    for entry in std::fs::read_dir(dir).expect("the fixtures") {
        let path = entry.expect("an entry").path();
        let report = check_path(&path, checks);
        assert!(report.passed.concat().contains(": 4 rows in"), "{path:?}: {report:?}");
    }
}

#[test]
fn values_as_common_tools_write_them_pass() {
    let cases = [
        ("a.csv", "text,n\na,0.0\nb,\nc,27.0\n", "columns: { n: int }"),
        ("a.jsonl", "{\"n\":27.0}\n{\"n\":null}\n", "columns: { n: int }"),
        ("a.csv", " Text , LABEL\na, 1\n", "columns: { text: string, label: int }"),
        ("a.csv", "x,X\n1,a\n", "columns: { x: int, X: string }"),
        ("a.csv", "at\n2024-03-01 10:00:00.123456 UTC\n", "columns: { at: timestamp }"),
        ("a.csv", "at,ok\n2024-03-01 10:00:00+00,t\n,f\n", "columns: { at: timestamp, ok: bool }"),
        ("a.csv", "n,country\n1,\"NA\"\n2,US\n", "max-nulls: { country: 0 }"),
        ("a.csv", "\"n\",\"m\"\n\"NA\",\"NULL\"\n\"2\",\"3\"\n", "columns: { n: int, m: int }"),
        ("label=0/a.csv", "text\na\n", "columns: { label: int }, ranges: { label: [0, 1] }"),
        ("a.tsv", "text\tn\n\"Never, he said.\t0\nFine.\t1\n", "columns: { n: int }, min-rows: 2"),
        ("a.csv", "a,b\n1,\n", "columns: { b: int }, max-nulls: { b: 100% }"),
    ];
    for (name, content, checks) in cases {
        let report = check(&[(name, content), ("._a.csv", "\0\x05")], &format!("{{ {checks} }}"));
        assert!(report.failures.is_empty() && report.passed.len() == 1, "{content}: {report:?}");
    }
}

#[test]
fn values_that_only_resemble_good_ones_fail() {
    let cases = [
        ("x\n1\ninf\n", "ranges: { x: { min: 0 } }", "must be finite, but line 3 has inf"),
        ("x\n-inf\n", "ranges: { x: { max: 0 } }", "must be finite, but line 2 has -inf"),
        ("x\n27.0\n27.5\n", "columns: { x: int }", "must be int, but line 3 has `27.5`"),
        ("x\n1.2345678901234568e+18\n", "columns: { x: int }", "must be int"),
        ("x,y\n,1\nNA,2\n", "columns: { x: int }", "`x` has only nulls in `a.csv`"),
        ("x,y\n,1\n", "ranges: { x: [0, 1] }", "`x` has only nulls"),
        ("x,y,z\n,,1\n,,2\n", "unique: [x, y]", "`x` has only nulls"),
        ("x\na\n\nb\n", "max-nulls: { x: 0 }", "null in 1 of 3 rows"),
        (
            "x,y\nNA,1\n\"\",1\n\"NULL\",1\n\"NA\",1\nUS,1\n",
            "max-nulls: { x: 0 }",
            "in 3 of 5 rows",
        ),
        ("Ab,AB\n1,2\n", "columns: [ab]", "appears twice"),
    ];
    for (content, checks, words) in cases {
        let report = check(&[("a.csv", content)], &format!("{{ {checks} }}"));
        assert!(report.failures.concat().contains(words), "{words}: {report:?}");
    }

    let report = check(&[("a.json", "{\"x\":1}\n{\"x\":\"7\"}\n")], "{ columns: { x: int } }");
    assert_eq!(report.failures, ["a.json: column `x` must be int, but line 2 has `\"7\"`"]);
}

#[test]
fn whatever_is_left_out_or_odd_is_named() {
    let files: [(&str, &[u8]); 10] = [
        ("test.csv", b"name,x\na,1\nb,2\nTotal,3\n"),
        ("latin.csv", b"name,x\nK\xf6ln,1\n"),
        ("nulls.csv", b"name,x\nTotal,\nTotal,\n"),
        ("train.csv", b""),
        ("book.xlsx", b"PK"),
        ("a.txt", b"text"),
        ("b.txt", b"text"),
        ("settings.json", b"{\"seed\": 1}"),
        ("README.md", b"text"),
        ("_SUCCESS", b""),
    ];
    let report = check(&files, "{ columns: { x: int } }");
    assert_eq!(report.passed, ["1 column: 6 rows in 3 files"], "{report:?}");

    let expected = [
        "train.csv was not checked: it is empty",
        "book.xlsx was not checked",
        "settings.json was not checked",
        "(likewise `b.txt`)",
        "latin.csv: ",
        "test.csv: line 4: the last row looks like a total",
        "column `x` has only nulls in `nulls.csv`",
    ];
    for words in expected {
        assert!(report.warnings.iter().any(|line| line.contains(words)), "{words}: {report:?}");
    }
    assert_eq!(report.warnings.len(), expected.len(), "{report:?}");
}

#[test]
fn json_that_describes_the_data_is_named_and_left_out() {
    let files = [("a.csv", "price\n1\n"), ("schema.json", r#"[{"name": "price"}, {"name": "n"}]"#)];
    let report = check(&files, "{ columns: [price] }");
    assert_eq!(report.passed, ["1 column: 1 row in 1 file"]);
    assert_eq!(report.warnings, ["schema.json was not checked: it is JSON without `price`"]);
}
