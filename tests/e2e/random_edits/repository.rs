//! A repository with data on the host, and random edits to both.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use runyard_harness::{SeededRng, write_script};
use runyard_testkit::{path_with_python, python3};
use tempfile::TempDir;

use self::Presence::{Absent, Always, Present};
use crate::containers::podman::IMAGE;

// In these templates, `@N@` is a number that each edit changes, and `@HOST@` is the folder of `HostData`.

const PIPELINE: &str = "# @N@
version: 3
name: edits
stages:
  train:
    run: sh train.sh > model.txt
    resources: { cpu: 0.1 }
    outputs: { model: model.txt }
";

/// Like every program here, it prints a line of `PATH CONTENT` for each file that it uses.
const TRAIN_SH: &str = r#"set -e
export LC_ALL=C
echo "train.sh @N@"
show() { echo "$1 $(cat "$1")"; }
load() { . "./$1"; echo "$1 $value"; }

load lib/common.sh
if [ $((value % 2)) = 1 ]; then load lib/odd.sh; else load lib/even.sh; fi
for path in site/paths.sh lib/paths.sh; do
  if [ -e $path ]; then load $path; break; fi
done

if [ -e local.conf ]; then show local.conf; else show default.conf; fi
for path in conf.d/*.conf data/train/*; do show "$path"; done
show @HOST@/read/rows.csv
for path in @HOST@/read/shards/*; do show "$path"; done

sh tools/prepare.sh
for path in hooks/*; do
  if [ -x "$path" ]; then "$path"; fi
done
if [ -e train.py ]; then python3 -S train.py; fi
"#;

const TRAIN_PY: &str = r#"import os, sys
sys.path.insert(1, "vendor")
import colorsys, frozen, metrics, net.layers, sourceless
if net.REVISION % 2:
    import net.wide
else:
    import net.deep
try:
    import plugin
except ImportError:
    pass

print("train.py @N@")
labels = "@HOST@/read/labels.csv"
print(labels, open(labels).read())
for _, module in sorted(sys.modules.items()):
    if hasattr(module, "REVISION"):
        for path in module.__spec__.origin, module.__spec__.cached:
            print(os.path.relpath(path), module.REVISION)
"#;

const TEXT: &str = "@N@\n";
const HOST_TEXT: &str = "on the host: @N@\n";
const SOURCED: &str = "value=@N@\n";
const SCRIPT: &str = "#!/bin/sh\necho \"$0 @N@\"\n";
const MODULE: &str = "REVISION = @N@\n";
/// The source of a `.pyc` file.
const COMPILED: &str = "REVISION = -@N@\n";

/// Compiles its argument to a `.pyc` file that Python uses without a look at the source.
const COMPILE: &str = "import importlib.util, marshal, sys
header = importlib.util.MAGIC_NUMBER + (1).to_bytes(4, 'little') + bytes(8)
sys.stdout.buffer.write(header + marshal.dumps(compile(sys.argv[1], 'module', 'exec')))";

/// Whether a file exists at the start. One that exists `Always` is never removed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Presence {
    Always,
    Present,
    Absent,
}

const SHELL_FILES: &[(&str, &str, Presence)] = &[
    ("runyard.yaml", PIPELINE, Always),
    ("README.md", TEXT, Present),
    ("docs/notes.md", TEXT, Absent),
    ("serve.sh", SCRIPT, Present),
    ("train.sh", TRAIN_SH, Always),
    ("lib/common.sh", SOURCED, Always),
    ("lib/odd.sh", SOURCED, Always),
    ("lib/even.sh", SOURCED, Always),
    ("lib/unused.sh", SOURCED, Present),
    ("lib/paths.sh", SOURCED, Always),
    ("site/paths.sh", SOURCED, Absent),
    ("default.conf", TEXT, Always),
    ("local.conf", TEXT, Absent),
    ("conf.d/a.conf", TEXT, Always),
    ("conf.d/b.conf", TEXT, Present),
    ("conf.d/c.conf", TEXT, Absent),
    ("conf.d/c.disabled", TEXT, Present),
    ("data/train/a.csv", TEXT, Always),
    ("data/train/b.csv", TEXT, Absent),
    ("data/test.csv", TEXT, Always),
    ("tools/prepare.sh", SCRIPT, Always),
    ("hooks/a.sh", SCRIPT, Always),
    ("hooks/b.sh", SCRIPT, Absent),
    ("@HOST@/read/rows.csv", HOST_TEXT, Always),
    ("@HOST@/read/shards/a.csv", HOST_TEXT, Always),
    ("@HOST@/read/shards/b.csv", HOST_TEXT, Absent),
    ("@HOST@/unread/rows.csv", HOST_TEXT, Always),
];

const PYTHON_FILES: &[(&str, &str, Presence)] = &[
    ("train.py", TRAIN_PY, Always),
    ("serve.py", MODULE, Always),
    ("net/__init__.py", MODULE, Always),
    ("net/layers.py", MODULE, Always),
    ("net/wide.py", MODULE, Always),
    ("net/deep.py", MODULE, Always),
    ("net/unused.py", MODULE, Present),
    ("plugin.py", MODULE, Absent),
    ("vendor/metrics.py", MODULE, Always),
    // These two shadow the file above and a module of the standard library.
    ("metrics.py", MODULE, Present),
    ("colorsys.py", MODULE, Absent),
    ("frozen.py", MODULE, Always),
    ("__pycache__/frozen.@TAG@.pyc", COMPILED, Present),
    ("sourceless.pyc", COMPILED, Always),
    ("@HOST@/read/labels.csv", HOST_TEXT, Always),
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Runtime {
    Process,
    /// The image has no Python, and sees the host's data only as a `mount:`.
    Container,
}

/// A folder that every user can read, outside the temporary directories that a stage has of its own.
pub(super) struct HostData(TempDir);

impl HostData {
    pub(super) fn new() -> Self {
        let dir = tempfile::Builder::new()
            .prefix("host-data-")
            .permissions(Permissions::from_mode(0o755))
            .tempdir_in(crate::target_tmpdir());
        let host = Self(dir.expect("a folder"));
        fs_err::create_dir(host.read_folder()).expect("a folder");
        host
    }

    /// Returns the folder with the data that the training reads.
    pub(super) fn read_folder(&self) -> PathBuf {
        self.0.path().join("read")
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Content {
    number: u64,
    is_executable: bool,
}

/// A path at which the repository or the host can have a file.
struct Slot {
    path: String,
    template: &'static str,
    is_optional: bool,
}

/// The content of each slot, if it has a file.
type Tree = Vec<Option<Content>>;

#[derive(Debug)]
pub(super) struct Edit {
    /// Relative to the repository, or absolute.
    pub(super) paths: Vec<String>,
    /// What a message may call those files.
    pub(super) names: Vec<String>,
    /// No file was added or removed, and none has another mode.
    pub(super) changes_only_content: bool,
    /// Everything is as it was before the previous edit. Data on the host never is, because its times change.
    pub(super) restores_last_run: bool,
}

pub(super) struct Repository {
    folder: PathBuf,
    host: String,
    runtime: Runtime,
    rng: SeededRng,
    slots: Vec<Slot>,
    /// Every state so far. The last one is on disk.
    history: Vec<Tree>,
}

impl Repository {
    pub(super) fn create(folder: &Path, host: &HostData, runtime: Runtime, rng: SeededRng) -> Self {
        let host = host.0.path().display().to_string();
        let (python_files, tag) = match runtime {
            Runtime::Process => {
                let tag = python(&["import sys; print(sys.implementation.cache_tag, end='')"]);
                (PYTHON_FILES, String::from_utf8(tag).expect("UTF-8"))
            }
            Runtime::Container => (&PYTHON_FILES[..0], String::new()),
        };

        let (mut slots, mut tree) = (Vec::new(), Tree::new());
        for &(path, template, presence) in SHELL_FILES.iter().chain(python_files) {
            let path = path.replace("@HOST@", &host).replace("@TAG@", &tag);
            slots.push(Slot { path, template, is_optional: presence != Always });
            let content = Content { number: 100_000, is_executable: template == SCRIPT };
            tree.push((presence != Absent).then_some(content));
        }

        let repository =
            Self { folder: folder.to_owned(), host, runtime, rng, slots, history: vec![tree] };
        for (slot, content) in repository.slots.iter().zip(&repository.history[0]) {
            if let Some(content) = content {
                repository.write(slot, *content);
            }
        }
        repository
    }

    /// Runs the training without Runyard, and returns its output.
    pub(super) fn run_directly(&self) -> String {
        let mut command = Command::new("sh");
        command.arg("train.sh").current_dir(&self.folder).env("PATH", path_with_python());
        // The stage generates `.pyc` files. Here they would be edits that the test does not know of.
        let output = command.env("PYTHONDONTWRITEBYTECODE", "1").output().expect("sh starts");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).expect("UTF-8")
    }

    /// Makes one random edit.
    pub(super) fn edit(&mut self) -> Edit {
        let before = self.history.last().expect("the first state").clone();
        let after = loop {
            let tree = self.draw(&before);
            if tree != before {
                break tree;
            }
        };

        let (mut paths, mut changes_only_content) = (Vec::new(), true);
        for (index, slot) in self.slots.iter().enumerate() {
            if before[index] == after[index] {
                continue;
            }
            match after[index] {
                Some(content) => self.write(slot, content),
                None => fs_err::remove_file(self.folder.join(&slot.path)).expect("removed"),
            }
            let mode = |tree: &Tree| tree[index].map(|content| content.is_executable);
            changes_only_content &= mode(&before) == mode(&after);
            paths.push(slot.path.clone());
        }

        let is_on_host = paths.iter().any(|path| path.starts_with('/'));
        let names = match (is_on_host, self.runtime) {
            (false, _) => paths.clone(),
            (true, Runtime::Process) => vec![format!("{}/read", self.host)],
            (true, Runtime::Container) => vec!["input host".to_owned()],
        };
        let restores_last_run = !is_on_host && self.history.iter().nth_back(1) == Some(&after);
        self.history.push(after);
        Edit { paths, names, changes_only_content, restores_last_run }
    }

    /// Returns `before` with a random edit, or unchanged if that edit is impossible.
    fn draw(&mut self, before: &Tree) -> Tree {
        let mut below = |count: usize| self.rng.between(0, count as u64) as usize;
        let (kind, index) = (below(20), below(before.len()));
        let slot = &self.slots[index];
        let is_free =
            |it: &usize| self.slots[*it].template == slot.template && before[*it].is_none();
        let free: Vec<usize> = (0..before.len()).filter(is_free).collect();
        let new_place = free.get(below(free.len()));
        let earlier = &self.history[below(self.history.len())];
        // Equal lengths keep a file's size from giving the edit away.
        let number = self.rng.between(100_001, 1_000_000);

        // Most edits of the rarer kinds are impossible, so those kinds are drawn more often.
        let mut tree = before.clone();
        match (kind, before[index]) {
            (0..=3, Some(content)) => tree[index] = Some(Content { number, ..content }),
            (0..=3, None) => {
                tree[index] = Some(Content { number, is_executable: slot.template == SCRIPT });
            }
            (4..=6, Some(_)) if slot.is_optional => tree[index] = None,
            (7..=14, Some(content)) if slot.template == SCRIPT => {
                tree[index] = Some(Content { is_executable: !content.is_executable, ..content });
            }
            (15..=17, Some(_)) if slot.is_optional => {
                tree.swap(index, *new_place.unwrap_or(&index))
            }
            (18, _) => tree[index] = earlier[index],
            (19, _) => tree.clone_from(self.history.iter().nth_back(1).unwrap_or(before)),
            _ => {}
        }
        tree
    }

    fn write(&self, slot: &Slot, content: Content) {
        let mut text = slot.template.to_owned();
        if slot.template == PIPELINE && self.runtime == Runtime::Container {
            text += &format!("    image: {IMAGE}\n    shell: sh\n");
            text += "    inputs: { host: 'mount:@HOST@/read' }\n";
        }
        let text = text.replace("@N@", &content.number.to_string()).replace("@HOST@", &self.host);

        let path = self.folder.join(&slot.path);
        fs_err::create_dir_all(path.parent().expect("a folder")).expect("a folder");
        match slot.template {
            SCRIPT => write_script(&path, &text),
            COMPILED => fs_err::write(&path, python(&[COMPILE, &text])).expect("written"),
            _ => fs_err::write(&path, text).expect("written"),
        }
        let mode = if content.is_executable { 0o755 } else { 0o644 };
        fs_err::set_permissions(&path, Permissions::from_mode(mode)).expect("the file is ours");
    }
}

/// Runs a Python program with its arguments, and returns what it printed.
fn python(arguments: &[&str]) -> Vec<u8> {
    let output = Command::new(python3()).args(["-S", "-c"]).args(arguments).output();
    let output = output.expect("Python starts");
    assert!(output.status.success(), "{output:?}");
    output.stdout
}
