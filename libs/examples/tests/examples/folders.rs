//! Tests examples that are files.

use super::{Project, assert_refused};

const PAIRED: &str = "from: in, label-folder: out, metric: own";
const SHOW_LABEL: &str = "
def predict(example): return ' '.join(example)
def score(example, answer): return {'own': 1, 'seen': example['label'] or '-'}
";

fn named<'a>(names: &[&'a str]) -> Vec<(&'a str, &'a str)> {
    names.iter().map(|name| (*name, *name)).collect()
}

#[test]
fn subfolders_are_the_classes_and_paths_the_ids() {
    let junk =
        ["v/.DS_Store", "v/cat/Thumbs.db", "v/README.md", "v/__MACOSX/cat/._1.jpg", "v/cat/1.xml"];
    let files = named(&[&["v/cat/1.JPG", "v/NA/deep/2.png"][..], &junk].concat());
    let outcome =
        Project::new(&files, "from: v, metric: accuracy").predict("open(example['path']).read()");
    let outcome = outcome.expect("succeeds");
    assert_eq!(outcome.column("id"), ["NA/deep/2.png", "cat/1.JPG"]);
    assert_eq!(outcome.column("y_true"), ["NA", "cat"]);
    assert_eq!(outcome.column("y_pred"), outcome.column("example.path"));
    assert_eq!(outcome.notes, ["left out `v/cat/1.xml`: no image, audio or video"]);
}

#[test]
fn single_class_is_blamed_on_shards_only_with_for_each() {
    let project =
        |keys| Project::new(&named(&["v/a/1.txt"]), "from: v, metric: accuracy").with_keys(keys);
    let sharded = project("inputs: { v: { from: 'file:v', at: v } }, for-each: v");
    assert_refused(sharded.predict("1"), "a task reads only its shard");

    let grid = project("matrix: { axes: { shard: [1, 2] } }");
    assert_refused(grid.predict("1"), "name the folder whose subfolders are the classes");
}

#[test]
fn file_without_a_class_is_refused_unless_the_user_scores() {
    let project =
        |names, metric| Project::new(&named(names), &format!("from: v, metric: {metric}"));
    assert_refused(
        project(&["v/a/1.txt", "v/2.txt"], "accuracy").predict("1"),
        "`v/2.txt` is in none",
    );
    assert_refused(project(&["v/a/1.txt"], "accuracy").predict("1"), "only the class `a`");
    assert_refused(project(&["v/1.wav"], "accuracy").predict("1"), "needs labels");
    assert_refused(project(&["w/1.wav"], "accuracy").predict("1"), "does not exist");
    assert_eq!(
        project(&["v/1.wav"], "own").run(SHOW_LABEL).expect("succeeds").column("seen"),
        ["-"]
    );
}

#[test]
fn two_folders_pair_their_files_by_name() {
    for (names, labels) in [
        (["in/1.jpg", "in/a/2.jpg", "out/1.png", "out/a/2.png"], ["out/1.png", "out/a/2.png"]),
        (
            ["in/1.jpg", "in/2.jpg", "out/1_mask.gif", "out/2_mask.gif"],
            ["out/1_mask.gif", "out/2_mask.gif"],
        ),
        (
            ["in/a_1_img.png", "in/b_2_img.png", "out/a_1_gt.png", "out/b_2_gt.png"],
            ["out/a_1_gt.png", "out/b_2_gt.png"],
        ),
        (
            ["in/img_1.png", "in/img_2.png", "out/mask_1.png", "out/mask_2.png"],
            ["out/mask_1.png", "out/mask_2.png"],
        ),
    ] {
        let outcome = Project::new(&named(&names), PAIRED).run(SHOW_LABEL).expect("succeeds");
        assert_eq!(
            (outcome.column("seen"), outcome.column("answer")),
            (labels.map(String::from).into(), vec!["path".into(); 2])
        );
    }

    let refusal = |names: &[&str]| Project::new(&named(names), PAIRED).run(SHOW_LABEL);
    assert_refused(
        refusal(&["in/1.jpg", "in/2.jpg", "out/1.png"]),
        "`in/2.jpg` has no file of the same name",
    );
    assert_refused(refusal(&["in/1.jpg", "out/1.png", "out/1.json"]), "could be the label");
    let splits = ["in/val_1.jpg", "in/val_2.jpg", "out/train_1.png", "out/train_2.png"];
    let notes = refusal(&splits).expect("succeeds").notes;
    assert!(notes[0].ends_with("`train_1.png` is the label of `val_1.jpg`"), "{notes:?}");
    let larger = [splits.as_slice(), &["out/train_3.png"]].concat();
    assert_refused(refusal(&larger), "has no file of the same name");
    let unused = refusal(&["in/1.jpg", "out/1.png", "out/2.png"]).expect("succeeds");
    assert_eq!(unused.notes, ["left out `out/2.png`: the label of no example"]);
}

#[test]
fn text_file_is_the_label_itself_also_in_the_same_folder() {
    for text in ["\u{feff}hello there\r\n", "\u{feff}\u{feff}hello there"] {
        let files = [("in/1.wav", ""), ("in/1.txt", text)];
        let outcome =
            Project::new(&files, &PAIRED.replace("out", "in")).run(SHOW_LABEL).expect("succeeds");
        assert_eq!((outcome.column("seen"), outcome.notes.len()), (vec!["hello there".into()], 0));
    }
}

#[test]
fn changed_mask_changes_the_target() {
    let hash = |mask| {
        let project = Project::new(&[("in/1.jpg", ""), ("out/1.png", mask)], PAIRED);
        project.run(SHOW_LABEL).expect("succeeds").column("target_hash")
    };
    assert!(hash("a") == hash("a") && hash("a") != hash("b"));
}

#[test]
fn folder_with_several_splits_is_refused() {
    let files = named(&["v/train/a/1.jpg", "v/val/a/2.jpg"]);
    assert_refused(Project::new(&files, "from: v, metric: accuracy").predict("1"), "`v/val`");
}

#[test]
fn missing_label_file_is_background_only_among_yolo_boxes() {
    let seen = |label| {
        let files =
            [("in/1.jpg", ""), ("in/2.jpg", ""), ("out/1.txt", label), ("out/classes.txt", "a")];
        Project::new(&files, PAIRED).run(SHOW_LABEL)
    };
    for label in ["0 0.4 0.6 0.1 0.3", "7 0 0 1 0 1 1"] {
        assert_eq!(seen(label).expect(label).column("seen"), [label, "-"]);
    }
    for label in ["a transcript", "3", "0 40 60 10 30", ""] {
        assert_refused(seen(label), "`in/2.jpg` has no file of the same name");
    }
}

#[test]
fn metadata_file_has_the_labels_in_place_of_the_subfolders() {
    let outcome = |table| {
        let files = [("v/metadata.csv", table), ("v/cam0/1.jpg", ""), ("v/cam1/2.jpg", "")];
        Project::new(&files, "from: v, metric: accuracy").predict("1")
    };
    let labels = |table| outcome(table).expect("succeeds").column("y_true");
    assert_eq!(labels("file_name,label\ncam1/2.jpg,dog\ncam0/1.jpg,cat\n"), ["cat", "dog"]);

    assert_refused(outcome("filename,label\ncam0/1.jpg,cat\n"), "its columns are filename, label");
    assert_refused(outcome("file_name,label\n"), "it has no rows");
    assert_refused(outcome("image,pet\n1.jpg,cat\n"), "its columns are image, pet");
    assert_refused(outcome("id,label\n1,cat\n"), "its columns are id, label");
    assert_eq!(labels("camera,place\ncam0,door\n"), ["cam0", "cam1"]);
    let mixed = "file_name,label,split\ncam0/1.jpg,cat,train\ncam1/2.jpg,dog,test\n";
    assert_refused(outcome(mixed), "`v/metadata.csv` lists several splits");
    assert_refused(outcome("file_name,pet\ncam0/1.jpg,cat\n"), "has no `label`");
    assert_refused(outcome("file_name,label\ncam0/9.jpg,cat\n"), "is not in the folder");
    assert_refused(outcome("file_name,label\ncam0/1.jpg,cat\n"), "left out `v/cam1/2.jpg`");
}

#[test]
fn metadata_without_file_name_is_no_example_and_may_not_name_examples_by_their_stems() {
    let outcome = |table| {
        let files = [("v/metadata.csv", table), ("v/a/doc1.txt", "x"), ("v/b/2.txt", "y")];
        Project::new(&files, "from: v, metric: accuracy").predict("1")
    };
    assert_eq!(outcome("source,pages\na,2\n").expect("succeeds").column("y_true"), ["a", "b"]);
    assert_refused(outcome("id,topic\ndoc1,sport\n"), "its columns are id, topic");
}

#[test]
fn leaving_out_over_one_percent_is_refused_except_for_sidecars() {
    let outcome = |image_count: usize, others: &[&str]| {
        let mut project = Project::new(&named(others), "from: v, metric: accuracy");
        (0..image_count).for_each(|n| project.write(&format!("v/{}/{n}.png", n % 2), b""));
        project.predict("1")
    };
    outcome(99, &["v/0/x.pdf"]).expect("is 1%");
    assert_refused(
        outcome(98, &["v/0/x.pdf"]),
        "over 1% of the test would be left out `v/0/x.pdf`",
    );

    outcome(2, &["v/0/0.png.json", "v/1/1_points.npy", "v/classes.txt"]).expect("are sidecars");
    outcome(2, &["v/val.zip", "v/0/fetch.py"]).expect("are no examples");
    outcome(2, &["v/labels/0.txt", "v/labels/1.txt", "v/labels/classes.txt"]).expect("are labels");
    let texts = ["v/0/a.txt", "v/0/b.txt", "v/0/c.txt", "v/1/d.txt", "v/1/e.txt"];
    assert_refused(outcome(2, &texts), "over 1%");
}

#[test]
fn class_may_be_named_train() {
    let files = named(&["v/bus/1.jpg", "v/train/2.jpg", "v/train/3.jpg"]);
    let outcome = Project::new(&files, "from: v, metric: accuracy").predict("1");
    assert_eq!(outcome.expect("succeeds").column("y_true"), ["bus", "train", "train"]);
}

#[test]
fn classes_may_be_named_like_two_splits_unless_the_metric_can_ignore_them() {
    let files =
        named(&["v/bus/1.jpg", "v/car/2.jpg", "v/test/3.jpg", "v/train/4.jpg", "v/train/5.jpg"]);
    let outcome = |keys| Project::new(&files, keys).predict("1");
    let labels = outcome("from: v, metric: accuracy").expect("succeeds").column("y_true");
    assert_eq!(labels, ["bus", "car", "test", "train", "train"]);
    assert_refused(outcome("from: v, metric: psnr"), "several splits");
}

#[test]
fn name_in_another_normal_form_is_explained() {
    let files = [("v/metadata.csv", "file_name,label\n\u{e9}.jpg,cat\n"), ("v/e\u{301}.jpg", "")];
    assert_refused(Project::new(&files, "from: v").predict("1"), "Unicode normalization");
}
