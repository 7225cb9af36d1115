use super::super::{FileListing, FileOrigin, ScanLimits, scan_checkout, scan_code};
use super::*;

fn write(dir: &Path, name: &str, text: &str) {
    let path = dir.join(name);
    fs_err::create_dir_all(path.parent().expect("a parent")).expect("creates");
    fs_err::write(path, text).expect("writes");
}

fn project(gitignore: &str, runyardignore: &str, files: &str) -> tempfile::TempDir {
    let dir = tempfile::tempdir().expect("a directory");
    write(dir.path(), ".gitignore", gitignore);
    write(dir.path(), ".runyardignore", runyardignore);
    for name in files.split_whitespace() {
        write(dir.path(), name, "*\n");
    }
    dir
}

fn scan(dir: &Path) -> FileListing {
    scan_code(dir, ScanLimits::default()).expect("lists")
}

fn warnings(dir: &Path) -> String {
    scan(dir).missing_content_warnings("the code", FileOrigin::WorkTree).join("\n")
}

fn notes(dir: &Path) -> String {
    scan(dir).git_ignored.failure_notes(&[Path::new("out")]).join("\n")
}

/// Adds the patterns that `message` advises to `.runyardignore`.
fn follow_advice(dir: &Path, message: &str) {
    let mut text = fs_err::read_to_string(dir.join(".runyardignore")).expect("reads");
    text.extend(message.split('`').filter(|it| it.starts_with("!/")).map(|it| format!("\n{it}")));
    write(dir, ".runyardignore", &text);
}

#[test]
fn partly_included_folder_gets_a_warning_whose_pattern_includes_the_rest() {
    let files = "d[1]/a.png d[1]/b.jpg d[1]/c.jpg d[1]/x/d.jpg d[1]/raw/e other.jpg";
    let dir = project("d*/\n*.jpg\nraw/", "!/d*/", files);
    let warning = warnings(dir.path());
    assert!(warning.contains(r"lacks `d[1]/raw/`, `d\[1\]/*.jpg`, `d[1]/x/d.jpg`, "), "{warning}");
    assert_eq!(scan(dir.path()).files.len(), 3, "the warning does not change the snapshot");

    follow_advice(dir.path(), &warning);
    assert_eq!((scan(dir.path()).files.len(), &*warnings(dir.path())), (7, ""));
}

#[test]
fn pattern_is_relative_to_the_file_that_includes_the_folder() {
    let dir = project("*.jpg", "", "ml/data/a.jpg");
    write(dir.path(), "ml/.runyardignore", "!data/");
    let warning = warnings(dir.path());
    assert!(warning.contains("add `!/data/**` to ml/.runyardignore"), "{warning}");
}

#[test]
fn files_of_tools_and_files_left_out_on_purpose_are_not_named() {
    let files = "data/__pycache__/a.pyc data/b.pyc data/.DS_Store data/big.jpg env/pyvenv.cfg \
                 env/lib/a.py uv/pyvenv.cfg uv/.gitignore uv/lib/a.py old/x/__pycache__/a.pyc \
                 a.egg-info/PKG-INFO artifacts/a-1/.gitignore artifacts/a-1/train/m.pt out/m.pt";
    let gitignore = "__pycache__/\n*.pyc\n.DS_Store\n*.jpg\nenv/\nold/\n*.egg-info/\nout/";
    let dir = project(gitignore, "!/data/\n/data/*.jpg", files);
    assert_eq!(warnings(dir.path()) + &notes(dir.path()), "");
}

#[test]
fn failure_note_names_ignored_paths_with_advice_that_includes_them() {
    let dir = project("data/\n*.jpg\n*.pt", "", "data/a.jpg m.pt img/a.jpg img/b.jpg");
    assert_eq!(warnings(dir.path()), "");
    for expected in ["`data/`, `m.pt`, `img/*.jpg`", "`m.pt`, `img/*.jpg`", "`img/*.jpg`"] {
        let note = notes(dir.path());
        assert!(note.contains(&format!("without {expected}, which")), "{note}");
        follow_advice(dir.path(), &note);
    }
    assert_eq!((scan(dir.path()).files.len(), &*notes(dir.path())), (6, ""));
}

#[test]
fn only_a_few_paths_are_kept_and_hidden_ones_come_last() {
    let files: String = (10..60).map(|number| format!("data/{number}/a ")).collect();
    let dir = project("data/*\n.mine", "", &(files + ".mine"));
    let note = notes(dir.path());
    assert!(note.contains("without `data/10/`, ") && note.contains("15/` and more"), "{note}");
}

#[test]
fn checkout_of_a_commit_lacks_nothing() {
    let dir = project("*.jpg", "!/data/", "data/a.jpg b.jpg");
    let listing = scan_checkout(dir.path(), ScanLimits::default()).expect("lists");
    assert_eq!(listing.git_ignored.failure_notes(&[]), Vec::<String>::new());
}
