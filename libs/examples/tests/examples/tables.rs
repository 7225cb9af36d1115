//! Tests examples that are rows.

use super::{Project, assert_refused};

const SHOW: &str = "' '.join(f'{name}={value!r}' for name, value in example.items())";

fn table(name: &str, text: &str, id: &str) -> Project {
    Project::new(&[(name, text)], &format!("from: {name}, id: {id}, label: y, metric: accuracy"))
}

#[test]
fn function_gets_typed_values_without_the_label() {
    let data = "\u{feff};n;f;code;b;word;y\r\n0;1;2,5;007;True;1;a\r\n\r\n1;NA;3;8;False;x;b\r\n;;;;;;\r\n";
    let outcome = table("t.csv", data, "[n]").predict(SHOW).expect("succeeds");
    assert_eq!(
        outcome.column("y_pred"),
        ["n=1 f=2.5 code='007' b=True word='1'", "n=None f=3 code='8' b=False word='x'"]
    );
}

#[test]
fn missing_value_is_none_in_every_column_but_the_label() {
    let data = "id,town,y\n1,,NA\n2,NA,EU\n3,Oslo,None\n";
    let outcome = table("t.csv", data, "id").predict("repr(example['town'])").expect("succeeds");
    assert_eq!(outcome.column("y_pred"), ["None", "None", "'Oslo'"]);
    assert_eq!(outcome.column("y_true"), ["NA", "EU", "None"]);

    let data = "{\"a\": 1, \"y\": 0}\n{\"a\": null, \"b\": \"NA\", \"y\": 0}\n";
    let outcome = table("t.jsonl", data, "[a]").predict(SHOW).expect("succeeds");
    assert_eq!(outcome.column("y_pred"), ["a=1 b=None", "a=None b='NA'"]);
}

#[test]
fn infinity_is_a_number_among_numbers_and_a_word_among_words() {
    let data = "x,word,y\n1.5,inf,a\ninf,sup,b\n-Infinity,inf,a\n";
    let outcome = table("t.csv", data, "[x]").predict(SHOW).expect("succeeds");
    assert_eq!(
        outcome.column("y_pred"),
        ["x=1.5 word='inf'", "x=inf word='sup'", "x=-inf word='inf'"]
    );
}

#[test]
fn closing_row_of_sums_is_refused_under_every_metric() {
    for (metric, last) in [("mine", "Total,0.3,"), ("mae", "Total,,3")] {
        let data = format!("name,x,y\na,0.1,1\nb,0.2,2\n{last}\n,,\n");
        let keys = format!("from: t.csv, id: [name, x], label: y, metric: {metric}");
        let outcome = Project::new(&[("t.csv", data.as_str())], &keys).predict("1");
        assert_refused(outcome, "`t.csv`, line 4: the row “Total” has the sum");
    }
}

#[test]
fn row_of_units_is_refused_but_a_word_among_numbers_is_not() {
    let project = |rows: &str| {
        let data = format!("name,x,z\n{rows}");
        Project::new(&[("t.csv", data.as_str())], "from: t.csv, id: [name, x], metric: mine")
    };
    let outcome = project(",kg,cm\na,1,2\nb,3,4\n").predict("1");
    assert_refused(outcome, "starts with “kg” in `x` and “cm” in `z`");

    let script = "def predict(e): return 1\ndef score(e, a): return 1";
    for rows in [
        "c,?,5\na,1,2\nb,3,4\n",
        "a,1,2\nc,?,?\nb,3,4\n",
        "c,007,1/2\na,1,2\nb,3,4\n",
        "d,,\nc,?,?\na,1,2\nb,3,4\n",
    ] {
        let ids = project(rows).run(script).expect(rows).column("id");
        assert_eq!(ids.len(), rows.lines().count());
    }
}

#[test]
fn example_or_class_named_total_stays() {
    for rows in [
        "a,1,p\nb,2,q\nTotal,7,p\n",
        "a,1,p\nb,0,q\nTotal,1,p\n",
        "a,1,Total\nb,2,q\nc,3,Total\n",
        "a,1,p\nb,2,q\nTotal,3,p\nc,4,q\n",
    ] {
        let project = table("t.csv", &format!("name,x,y\n{rows}"), "[name]");
        assert_eq!(project.predict("1").expect(rows).column("id").len(), rows.lines().count());
    }

    let data = "name,x,part,y\na,1,u,p\nb,2,u,q\nTotal,3,,\n";
    let keys = "from: t.csv, id: name, label: y, metric: accuracy, where: { part: u }";
    let outcome = Project::new(&[("t.csv", data)], keys).predict("1").expect("succeeds");
    assert_eq!(outcome.column("id"), ["a", "b"]);
}

#[test]
fn ids_survive_growth_reordering_relabeling_a_new_column_and_another_format() {
    let ids = |name, text| table(name, text, "[x]").predict("1").expect("succeeds").column("id");
    let before = ids("t.csv", "x,y\n1,0\n2,1\n1,0\n");
    let after = ids("t.csv", "y,new,x\n1,a,7\n0,b,2.0\n0,c,1\n0,d,1\n");
    assert_eq!(after[1..], [1, 0, 2].map(|index| before[index].clone()));
    assert_ne!(before[0], before[2]);
    assert_eq!(ids("t.jsonl", "{\"x\": 2, \"y\": true}\n\n"), before[1..2]);
    // The script of release 0.5.0 gives this row the same ID.
    assert_eq!(before[0], "613fe5aa6534-1");
}

#[test]
fn column_digests_change_only_with_their_column_or_its_files() {
    let digests = |text, image: &str| {
        let files = [("t.csv", text), ("a.png", image), ("b.png", "b")];
        let project = Project::new(&files, "from: t.csv, id: id, label: y, files: { f: . }");
        let text = project.predict("1").expect("succeeds").files["columns.sha256"].clone();
        text.lines().map(str::to_owned).collect::<Vec<_>>()
    };
    let before = digests("id,f,y\n1,a.png,0\n2,b.png,1\n", "a");
    let changed = |after: Vec<String>| {
        let gone = before.iter().filter(|line| !after.contains(line));
        gone.map(|line| line[66..].to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(changed(digests("id,f,y,z\n2,b.png,1,5\n1,a.png,0,6\n", "a")), [""; 0]);
    assert_eq!(changed(digests("id,f,y\n1,a.png,0\n2,b.png,0\n", "a")), ["y"]);
    assert_eq!(changed(digests("id,f,y\n1,a.png,0\n2,b.png,1\n", "exported again")), ["f"]);
}

#[test]
fn unclear_test_data_is_refused_with_its_place() {
    for (name, text, message) in [
        ("t.csv", "y,x,y\n1,0,1\n", "several columns of `t.csv` are named `y`"),
        ("t.csv", "x,y\n1,0\n2\n", "line 3"),
        ("t.csv", "x,y\n1,0\n2,\n", "line 3: it has no `y`"),
        ("t.csv", "x,y\n1,0\n2,NA\n", "line 3: it has no `y`"),
        ("t.csv", "x,y\n1,0\n1,1\n", "line 3: line 2 has the ID “1” too"),
        ("t.csv", "x,Y\n1,0\n", "no column `y`; its first line gives the columns x, Y"),
        ("t.csv", "x,y\n", "no examples"),
        ("t.xlsx", "PK", "its name does not end in .csv"),
        ("t.jsonl", "{\"x\": 1, \"y\": 1}\n{\"x\": 2}\n", "line 2: it has no `y`"),
        ("t.jsonl", "{\"x\": 1, \"y\": 1}\n{\"y\": \n", "line 2"),
    ] {
        assert_refused(table(name, text, "x").predict("1"), message);
    }
    assert_refused(
        table("t.csv", "x,y\n1,0\n", "[x, gone]").predict("1"),
        "gives every example a new ID",
    );
}

#[test]
fn irregular_tables_are_read() {
    let utf16: Vec<u8> =
        "\u{feff}y\tx\n0\té b\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (name, bytes) in [
        ("t.csv", "sep=;\ny;x\n0;é b\n".as_bytes()),
        ("t.csv", "y,x\n0,é b\ny,x\n".as_bytes()),
        ("t.csv", b"y,x\n0,\xe9 b\n"),
        ("t.tsv", &utf16),
        ("t.json", "[\n{\"y\": 0, \"x\": \"é b\"}]".as_bytes()),
    ] {
        let mut project = table(name, "", "[x]");
        project.write(name, bytes);
        assert_eq!(
            project.predict("example['x']").expect(name).column("y_pred"),
            ["é b"],
            "{bytes:?}"
        );
    }
}

#[test]
fn folder_of_tables_is_one_test_with_its_partitions() {
    let files = [("t/y=a/0.csv", "x\n1\n"), ("t/y=b/0.csv", "x\n2\n"), ("t/README.md", "")];
    let outcome =
        Project::new(&files, "from: t, id: x, label: y").predict("'a'").expect("succeeds");
    assert_eq!(outcome.column("y_true"), ["a", "b"]);
}

#[test]
fn embedded_images_and_audio_become_files() {
    let mut project = Project::new(&[], "from: t.parquet, id: [image], label: label");
    project.write("t.parquet", include_bytes!("../files/media.parquet"));
    let script = "
import os
def show(path): return path.rsplit('.')[-1] + ':' + open(path, 'rb').read()[-1:].decode() if os.path.isfile(path) else path
def predict(example): return ' '.join([*map(show, [example['image'], example['raw'], *example['clips']]), str(example['size'])])
";
    let outcome = project.run(script).expect("succeeds");
    assert_eq!(outcome.column("y_pred"), ["png:a png:r wav:E None", "svg:> word 2.5"]);
    assert!(outcome.column("example.image")[0].starts_with("runyard-examples/"), "{outcome:?}");
}

#[test]
fn every_named_file_must_exist_and_be_part_of_the_test() {
    let project = |cell: &str, files: &str, keys: &str| {
        let table = format!("f,y\n{cell},1\n");
        let examples = format!("from: t.csv, id: f, label: y{files}");
        Project::new(&[("t.csv", &table), ("pics/1.png", "1")], &examples).with_keys(keys)
    };
    let (read, declared) = ("open(example['f']).read()", ", files: { f: pics }");
    for keys in ["code: [pics]", "test: { files: [pics] }", "code-exclude: [README.md]"] {
        let outcome = project("1.png", declared, keys).predict(read).expect(keys);
        assert_eq!(
            (outcome.column("id"), outcome.column("example.f")),
            (vec!["1.png".into()], vec!["pics/1.png".into()])
        );
    }

    for keys in ["code: [runyard_eval.py]", "test: { files: [runyard_eval.py] }"] {
        assert_refused(
            project("1.png", declared, keys).predict(read),
            "`pics/1.png`, which is not part of the test",
        );
        assert_refused(
            project("./pics/1.png", "", keys).predict(read),
            "which is not part of the test",
        );
    }
    assert_refused(
        project("2.png", declared, "code: [pics]").predict(read),
        "`pics/2.png` does not exist",
    );
    assert_refused(project("../../1.png", declared, "code: [pics]").predict(read), "outside");

    let by_number = "open(f'pics/{example[\"f\"]}.png').read()";
    for keys in ["code: [runyard_eval.py]", "test: { files: [runyard_eval.py] }"] {
        assert_refused(project("1", "", keys).predict(by_number), "the script read `pics/1.png`");
    }
    project("1", "", "code: [pics]").predict(by_number).expect("is listed");
}

#[test]
fn where_selects_rows_before_they_are_checked() {
    let files = [("t.csv", "x,fold,split,y\n1,1.0,test,a\n2,2,test,\n3,1,train,\n4,1,test,b\n")];
    let project = |filter| {
        Project::new(
            &files,
            &format!("from: t.csv, id: x, label: y, metric: accuracy, where: {filter}"),
        )
    };
    let outcome = project("{ fold: 1, split: test }").predict("1").expect("succeeds");
    assert_eq!(outcome.column("id"), ["1", "4"]);
    assert_eq!(outcome.notes, ["`where` leaves out 2 of the rows"]);
    assert_refused(project("{ split: Test }").predict("1"), "no examples; `where` leaves out 4");
    assert_refused(project("{ set: test }").predict("1"), "no column `set`");
}

#[test]
fn script_can_read_any_data_that_is_part_of_the_test() {
    let files = [("batch", "ab"), ("other", "cd")];
    let project = Project::new(&files, "from: batch, read-by: script, metric: accuracy")
        .with_keys("code: [x.py]");
    let run = |rows: &str| {
        project.run(&format!(
            "def examples(): return {rows}\ndef predict(e): return open(e['f']).read()"
        ))
    };
    let outcome =
        run("({'f': it.encode(), 'label': it, 'cluster_id': 7} for it in open('batch').read())")
            .expect("succeeds");
    assert_eq!([outcome.column("y_pred"), outcome.column("y_true")], [["a", "b"]; 2]);
    assert_eq!(outcome.column("cluster_id"), ["7", "7"]);
    assert_eq!(run("[{'id': 5, 'f': b'a', 'label': 1}]").expect("succeeds").column("id"), ["5"]);

    for (rows, message) in [
        ("[{'f': b'a', 'label': it} for it in open('other').read()]", "the script read `other`"),
        ("[{'f': b'a'}]", "has no `label`"),
        ("[{'id': 1, 'label': 1}] * 2", "2 have `1`"),
        ("[{'f': object(), 'label': 1}]", "cannot be hashed"),
        ("[(1, 2)]", "must return dicts"),
        ("[]", "no example"),
    ] {
        assert_refused(run(rows), message);
    }
}

#[test]
fn only_one_split_of_a_folder_is_read_and_no_hidden_table() {
    let files = [
        ("t/train-0.csv", "x,y\n1,a\n"),
        ("t/test-0.csv", "x,y\n2,a\n"),
        ("t/test-1.csv", "x,y\n3,a\n"),
        ("t/.old/test-1.csv", "x,y\n4,a\n"),
    ];
    let outcome =
        |keys: &str| Project::new(&files, &format!("from: t, id: x, label: y{keys}")).predict("1");
    assert_refused(outcome(""), "`t` has several splits");
    assert_eq!(outcome(", where: { split: test }").expect("succeeds").column("id"), ["2", "3"]);
}

#[test]
fn unread_table_among_others_is_refused_but_a_sidecar_is_not() {
    let outcome = |name| {
        Project::new(&[("t/a.csv", "x,y\n1,a\n"), (name, "text")], "from: t, id: x, label: y")
            .predict("1")
    };
    assert_refused(outcome("t/b.csv.bz2"), "over 1% of the test would be left out `t/b.csv.bz2`");
    assert_eq!(outcome("t/classes.txt").expect("succeeds").notes.len(), 1);
}

#[test]
fn minus_one_is_no_label_only_in_a_class_label() {
    for (name, bytes) in [
        ("t.parquet", &include_bytes!("../files/class-label.parquet")[..]),
        ("t.arrow", &include_bytes!("../files/class-label.arrow")[..]),
    ] {
        for (label, expected) in [("label", &["1"][..]), ("sign", &["-1", "1"][..])] {
            let mut project = Project::new(&[], &format!("from: {name}, id: x, label: {label}"));
            project.write(name, bytes);
            assert_eq!(project.predict("1").expect(name).column("y_true"), expected);
        }
    }
}

#[test]
fn split_column_takes_precedence_over_the_names_of_files() {
    let files = [
        ("t/train.csv", "x,split\n1,train\n"),
        ("t/test.csv", "x,split\n2,test\n3,hard\n"),
        ("t/extra.csv", "x,split\n4,test\n"),
    ];
    let ids = |split: &str| {
        let project = Project::new(&files, &format!("from: t, id: x, where: {{ split: {split} }}"));
        project.predict("1").expect(split).column("id")
    };
    assert_eq!(ids("test"), ["4", "2"]);
    assert_eq!(ids("hard"), ["3"]);
}

#[test]
fn sidecar_is_no_split_and_a_longer_name_selects_no_other_split() {
    let files =
        [("t/test_a.csv", "x\n1\n"), ("t/test_b.csv", "x\n2\n"), ("t/train_ids.txt", "3\n")];
    let outcome = |keys: &str| Project::new(&files, &format!("from: t, id: x{keys}")).predict("1");
    assert_eq!(outcome("").expect("succeeds").column("id"), ["1", "2"]);
    assert_refused(outcome(", where: { split: test_a }"), "has no column `split`");
}

#[test]
fn json_is_a_split_only_if_it_has_rows() {
    let outcome = |json| {
        let files = [("t/test.csv", "x\n1\n"), ("t/training_args.json", json)];
        Project::new(&files, "from: t, id: x").predict("1")
    };
    assert_eq!(outcome(r#"{"lr": 0.1}"#).expect("succeeds").column("id"), ["1"]);
    assert_refused(outcome(r#"[{"x": 2}]"#), "several splits");
}

#[test]
fn table_that_lists_several_splits_needs_where() {
    for table in ["f\ntrain/1\ntest/2\n", "f,split\ntrain/1,train\ntest/2,test\n"] {
        let files = [("d/t.csv", table), ("d/train/1", ""), ("d/test/2", "")];
        let outcome = |keys: &str| {
            Project::new(&files, &format!("from: d/t.csv, id: f, files: {{ f: d }}{keys}"))
                .predict("1")
        };
        assert_refused(outcome(""), "lists several splits");
        assert_eq!(outcome(", where: { split: test }").expect(table).column("id"), ["test/2"]);
    }
}

#[test]
fn split_without_labels_suggests_another() {
    let mut project = Project::new(&[], "from: t.arrow, id: x, label: label, where: { label: -1 }");
    project.write("t.arrow", include_bytes!("../files/class-label.arrow"));
    assert_refused(project.predict("1"), "such as `validation`");
}
