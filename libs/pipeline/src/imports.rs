//! Follows `import:` from a pipeline file to the files whose stages it takes.

use std::collections::BTreeSet;
use std::ops::Range;

use crate::bundle::{self, IMPORTS_MAX, main_file_text, resolve_import_path};
use crate::codes::Code;
use crate::diagnostic::{SourceFile, excerpt};
use crate::read::{FileTrees, ReadContext};
use crate::yaml::{self, FILE_BYTES_MAX, TreeSize, YamlNode, YamlValue};

/// Maximum length of a chain of imports.
const DEPTH_MAX: usize = 4;
const PATH_BYTES_MAX: usize = 255;

/// A pipeline file and the files that it imports, as the one text that [`parse`](crate::parse) takes.
///
/// The caller reads the files: it [adds](Self::add) the [missing](Self::missing_imports) ones until
/// there are none. That takes at most five rounds.
#[derive(Debug, Clone)]
pub struct PipelineText {
    file_name: String,
    bundle: String,
}

impl PipelineText {
    pub fn new(file_name: &str, text: &str) -> Self {
        Self { file_name: file_name.to_owned(), bundle: bundle::begin(text) }
    }

    /// Returns the files to add, relative to the main file's directory. They may start with `..`.
    /// Returns none if the text has an error that further files cannot correct.
    pub fn missing_imports(&self) -> Vec<String> {
        let mut cx = ReadContext::new(SourceFile::new(&self.file_name, &self.bundle));
        let mut loader = ImportLoader::default();
        loader.load_main(&mut cx);
        if cx.has_errors() {
            return Vec::new();
        }
        loader.missing.into_iter().map(|(path, _)| path).collect()
    }

    /// Adds the text of a missing file, or why it cannot be imported, such as "it does not exist".
    pub fn add(&mut self, path: &str, text: Result<String, String>) {
        bundle::append(&mut self.bundle, path, text);
    }

    pub fn into_string(self) -> String {
        self.bundle
    }
}

/// Parses the YAML of the main file and of its imports. Returns `None` after reporting an error.
pub(crate) fn load_files(cx: &mut ReadContext<'_>) -> Option<FileTrees> {
    let mut loader = ImportLoader::default();
    let main = loader.load_main(cx)?;
    if !cx.has_errors() {
        for (path, span) in &loader.missing {
            let message = format!("the imported file `{}` was not sent", excerpt(path));
            cx.error(Code::BadImport, span, message);
            cx.help("submit the pipeline with `runyard run`, which sends its imports");
        }
    }
    (!cx.has_errors()).then_some(FileTrees { main, imported: loader.imported })
}

/// The state of a depth-first walk over the imports. Paths are relative to the main file's directory.
#[derive(Default)]
struct ImportLoader {
    /// The file being read, after those through which it is imported.
    chain: Vec<String>,
    visited: BTreeSet<String>,
    imported: Vec<(String, YamlNode)>,
    /// The files that the bundle lacks, each with the location of its import.
    missing: Vec<(String, Range<usize>)>,
    /// All files share the limits of a single one.
    file_bytes: usize,
    tree_size: TreeSize,
}

impl ImportLoader {
    fn load_main(&mut self, cx: &mut ReadContext<'_>) -> Option<YamlNode> {
        let name = cx.source.name.rsplit('/').next().unwrap_or_default().to_owned();
        self.file_bytes = main_file_text(cx.source.text).len();
        self.load(cx, name, 0..self.file_bytes)
    }

    /// Parses the file at `range` of the bundle, and the files that it imports.
    fn load(
        &mut self,
        cx: &mut ReadContext<'_>,
        path: String,
        range: Range<usize>,
    ) -> Option<YamlNode> {
        let root = match yaml::read_part(cx.source.text, range, &mut self.tree_size) {
            Ok(root) => root,
            Err(error) => {
                cx.error(error.code, &error.span, error.message);
                return None;
            }
        };

        if let YamlValue::Map(entries) = &root.value
            && let Some(entry) = entries.iter().find(|entry| entry.key == "import")
        {
            self.chain.push(path);
            for item in cx.one_or_many(&entry.node, "`import`", IMPORTS_MAX) {
                if let Some(path) = self.read_path(cx, item) {
                    self.import(cx, path, &item.span);
                }
            }
            self.chain.pop();
        }
        Some(root)
    }

    fn read_path(&self, cx: &mut ReadContext<'_>, node: &YamlNode) -> Option<String> {
        let text = cx.non_blank(node, "an imported file's path")?;
        let path = resolve_import_path(self.chain.last()?, text);
        let reason = if text.starts_with(['/', '~']) || text.contains("://") {
            "is not relative"
        } else if text.contains(['*', '\\']) || text.contains("${{") {
            "contains `*`, `\\` or `${{ }}`"
        } else if text.chars().any(char::is_control) {
            "contains control characters"
        } else if path.len() > PATH_BYTES_MAX {
            "is longer than 255 bytes"
        } else if path.is_empty() {
            "is a directory"
        } else {
            return Some(path);
        };

        cx.error(Code::BadImport, &node.span, format!("the path `{}` {reason}", excerpt(text)));
        cx.help("name each file relative to this one, such as `stages/gate.yaml`");
        None
    }

    /// Loads the file at `path`, which is imported at `span`, unless that has been done.
    fn import(&mut self, cx: &mut ReadContext<'_>, path: String, span: &Range<usize>) {
        let refuse = |cx: &mut ReadContext<'_>, reason: &str| {
            cx.error(
                Code::BadImport,
                span,
                format!("cannot import `{}`: {reason}", excerpt(&path)),
            );
        };

        if self.chain.contains(&path) {
            refuse(cx, &format!("the imports form a cycle, {} → {path}", self.chain.join(" → ")));
            return cx.help("remove this import; a stage can use those of all files without one");
        }
        if !self.visited.insert(path.clone()) {
            return;
        }
        if self.chain.len() > DEPTH_MAX {
            refuse(cx, &format!("imports are nested more than {DEPTH_MAX} deep"));
            return cx.help("import it from the main file");
        }
        if self.visited.len() > IMPORTS_MAX {
            refuse(cx, &format!("a pipeline can import at most {IMPORTS_MAX} files"));
            return cx.help("put more stages into each file");
        }

        let Some(file) = cx.source.imports.iter().find(|file| file.path == path).cloned() else {
            return self.missing.push((path, span.clone()));
        };
        if let Some(reason) = file.failure {
            refuse(cx, reason);
            return cx.help("name a file of this repository, relative to the file that imports it");
        }
        self.file_bytes += file.range.len();
        if self.file_bytes > FILE_BYTES_MAX {
            refuse(cx, "the pipeline's files together exceed 1 MiB");
            return cx.help("move data into files of its own, and declare them as inputs");
        }

        if let Some(root) = self.load(cx, path.clone(), file.range) {
            self.imported.push((path, root));
        }
    }
}
