//! Checks that `test = false` in a library's manifest hides no test.

use std::path::Path;

use crate::faults::rust_files;
use crate::layers::packages;

#[test]
fn library_without_a_test_binary_has_no_tests() {
    let packages = packages();
    let targets =
        packages.iter().flat_map(|package| package["targets"].as_array().expect("targets"));
    let roots = targets
        .filter(|target| target["test"] == false)
        .filter_map(|target| target["src_path"].as_str()?.strip_suffix("lib.rs"));
    let files = Vec::from_iter(roots.flat_map(|root| rust_files(Path::new(root))));
    assert!(!files.is_empty());

    for file in files {
        let text = fs_err::read_to_string(&file).expect("text");
        assert!(
            !text.contains("#[test]") && !text.contains("#[tokio::test"),
            "the tests in {} never run; remove `test = false` from its Cargo.toml",
            file.display()
        );
    }
}
