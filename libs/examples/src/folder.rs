//! Reads a folder with one file for each example. Labels are its subfolders, its metadata, or other files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use runyard_tables::{Splits, is_hidden_or_auxiliary};
use runyard_text::decode_text;

use crate::error::ExamplesError;
use crate::example::{Example, LABEL, Value};
use crate::left_out::{self, has_extension};
use crate::metadata::{self, METADATA_NAMES, Metadata, base_name};
use crate::reader::{ExampleReader, Visitor};
use crate::yolo;

/// The extensions of images, audio and video.
const MEDIA: &str = "aac aif aiff avi avif bmp dcm flac gif heic jfif jp2 jpeg jpg m4a mkv mov mp3 mp4 \
                     ogg opus pbm pgm png ppm tif tiff wav webm webp";
/// Deeper folders are taken for a loop of symlinks.
const DEPTH_MAX: usize = 32;
/// Maximum size of a `.txt` file that is a label.
const LABEL_BYTES_MAX: u64 = 16 << 20;

pub(crate) fn read(
    reader: &ExampleReader<'_>,
    label_folder: Option<&str>,
    visit: &mut Visitor<'_>,
) -> Result<Vec<String>, ExamplesError> {
    let from = reader.examples.from.as_str();
    let mut notes = Vec::new();
    let files = list(reader, from)?;
    let Metadata { tables, labels: listed, split_column } =
        if label_folder.is_none() { metadata::read(reader, &files)? } else { Metadata::default() };
    // As in torchvision's and Hugging Face's loaders, annotations beside the media are no examples.
    let has_media = files.iter().any(|name| is_media(name));
    let is_example = |name: &String| {
        let is_data = is_media(name) || !has_media && !METADATA_NAMES.contains(&base_name(name));
        if listed.is_empty() { is_data } else { listed.contains_key(name) }
    };
    let (names, mut others): (Vec<_>, Vec<_>) =
        files.into_iter().filter(|name| !tables.contains(name)).partition(is_example);
    // A metric of the user's own may ignore the subfolders, and would then score training data too.
    let scores_subfolders = label_folder.is_none()
        && tables.is_empty()
        && (reader.examples.metric.is_none() || reader.metric_with_labels().is_some());
    let paths: Vec<&str> = names.iter().map(String::as_str).collect();
    let splits =
        Splits::of_files(&paths).filter(|it| !(scores_subfolders && it.may_be_classes(&paths)));
    let has_own_table = tables.iter().any(|table| !table.contains('/'));
    if let Some(splits) = &splits
        && !has_own_table
    {
        let remedy = ", or if they are classes, list the examples in a table such as `test.csv`";
        return Err(ExamplesError::several_splits(from, splits, remedy));
    }

    let labels: Vec<Value> = match label_folder {
        Some(folder) => {
            if folder == from && others.is_empty() {
                return Err(ExamplesError::new(
                    format!("`{from}` is its own folder of labels, but all its files are examples"),
                    "move the labels into another folder, or list each pair in a table",
                ));
            }
            let files = if folder == from { others.clone() } else { list(reader, folder)? };
            let paired = pair((from, &names), (folder, &files), &mut notes)?;
            let used: BTreeSet<&str> = paired.iter().flatten().copied().collect();
            let unused = Vec::from_iter(files.iter().filter(|it| !used.contains(it.as_str())));
            if folder == from {
                others = unused.into_iter().cloned().collect();
            } else {
                notes.extend(left_out::note(folder, &unused, "the label of no example"));
            }
            paired_labels(reader, &names, (folder, &paired), &mut notes)?
        }
        None if tables.is_empty() => classes(reader, &names)?,
        None => {
            names.iter().map(|name| listed.get(name).cloned().unwrap_or(Value::Missing)).collect()
        }
    };

    let reason = if tables.is_empty() { "no image, audio or video" } else { "not in the metadata" };
    let lost = left_out::without_sidecars(&stems(&names), &others);
    let remedy = "remove those files, or name a table that lists the examples as the test data";
    left_out::require_few(
        from,
        (&lost, reason),
        [lost.len(), names.len()].map(|it| it as u64),
        remedy,
    )?;
    notes.extend(left_out::note(from, &others, reason));
    // This comes last, because `init` then goes on with the table.
    if let Some(table) = tables.iter().min_by_key(|table| table.len())
        && (splits.is_some() || split_column.is_mixed())
    {
        return Err(ExamplesError::table_of_splits(&format!("{from}/{table}"), splits.as_ref()));
    }

    for (name, label) in names.into_iter().zip(labels) {
        let path = format!("{from}/{name}");
        let label_text = if let Value::Text(text) | Value::Json(text) = &label {
            Some(text.clone())
        } else {
            None
        };
        let values = vec![("path".into(), Value::File(path.clone())), (LABEL.into(), label)];
        visit(Example { id: Some(name), source: path, values, label_text })?;
    }
    Ok(notes)
}

/// Lists the files below `folder`, sorted, without hidden files, READMEs and what tools leave there.
pub(crate) fn list(reader: &ExampleReader<'_>, folder: &str) -> Result<Vec<String>, ExamplesError> {
    let root = reader.require(folder)?;
    if !root.is_dir() {
        let remedy = "name a folder; a table needs `id` under `examples`";
        return Err(ExamplesError::new(format!("`{folder}` is not a folder"), remedy));
    }

    let (mut names, mut pending) = (Vec::new(), vec![String::new()]);
    while let Some(prefix) = pending.pop() {
        if prefix.matches('/').count() > DEPTH_MAX {
            let problem = format!("`{folder}` has more than {DEPTH_MAX} levels of folders");
            return Err(ExamplesError::new(problem, "remove the symlink that leads back into it"));
        }
        for entry in fs_err::read_dir(root.join(&prefix))? {
            let entry = entry?;
            let name = entry.file_name().into_string().map_err(|name| {
                let problem =
                    format!("the name `{folder}/{prefix}{}` is not UTF-8", name.display());
                ExamplesError::new(problem, "rename the file")
            })?;
            let path = format!("{prefix}{name}");
            if is_hidden_or_auxiliary(&path) {
                continue;
            }
            if fs_err::metadata(entry.path())?.is_dir() {
                pending.push(path + "/");
            } else if !is_document(&name) {
                names.push(path);
            }
        }
    }
    names.sort();
    Ok(names)
}

/// Returns whether a file is named like an image, audio or video.
pub fn is_media(name: &str) -> bool {
    has_extension(name, MEDIA)
}

fn is_document(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let stem = name.strip_suffix(".md").or(name.strip_suffix(".txt")).unwrap_or(&name);
    matches!(stem, "readme" | "license" | "licence")
}

/// Returns each file's subfolder, or no labels if the folder has none.
fn classes(reader: &ExampleReader<'_>, names: &[String]) -> Result<Vec<Value>, ExamplesError> {
    let from = &reader.examples.from;
    let classes: BTreeSet<_> =
        names.iter().map(|name| name.split_once('/').map(|it| it.0)).collect();
    if let (Some(Some(class)), 1, Some(_)) =
        (classes.first(), classes.len(), reader.metric_with_labels())
    {
        return Err(ExamplesError::without_classes(
            format!(
                "`{from}` has only the class `{class}`, so a constant answer would always be right"
            ),
            "name the folder whose subfolders are the classes",
        ));
    }
    let class = |name: &String| match (name.split_once('/'), reader.metric_with_labels()) {
        (Some((class, _)), _) => Ok(Value::Text(class.to_owned())),
        (None, _) if classes.len() > 1 => Err(ExamplesError::new(
            format!("`{from}/{name}` is in none of the subfolders that are the classes"),
            "move it into its class's folder, or remove it",
        )),
        (None, Some(metric)) => Err(ExamplesError::without_classes(
            format!("`{metric}` needs labels, but `{from}` has no subfolders that are the classes"),
            "name a second folder that has the labels, or a table that lists each file with its label",
        )),
        (None, None) => Ok(Value::Missing),
    };
    names.iter().map(class).collect()
}

/// Returns the name of each example's label. Extensions do not count, nor does a start or an ending that
/// all names in a folder share, such as `mask_` or `_mask`.
fn pair<'a>(
    (from, names): (&str, &[String]),
    (folder, labels): (&str, &'a [String]),
    notes: &mut Vec<String>,
) -> Result<Vec<Option<&'a str>>, ExamplesError> {
    let (mut wanted, mut offered) = (stems(names), stems(labels));
    if !has_common_stem(&wanted, &offered) {
        (wanted, offered) = (without_shared_ending(wanted), without_shared_ending(offered));
    }
    // A start may also name a split, as `val_` and `train_` do, so both folders must be equally large.
    let ignores_starts = !has_common_stem(&wanted, &offered) && wanted.len() == offered.len();
    if ignores_starts {
        (wanted, offered) = (without_shared_start(wanted), without_shared_start(offered));
    }

    let mut by_stem = BTreeMap::<&str, Vec<&str>>::new();
    for (stem, label) in offered.into_iter().zip(labels) {
        by_stem.entry(stem).or_default().push(label);
    }
    let label_of = |(stem, name): (&&str, &String)| match by_stem.get(stem).map(Vec::as_slice) {
        Some([label]) => Ok(Some(*label)),
        Some([first, second, ..]) => Err(ExamplesError::new(
            format!("both `{first}` and `{second}` in `{folder}` could be the label of `{name}`"),
            "keep one file for each example there",
        )),
        _ => Ok(None),
    };
    let paired: Vec<_> = wanted.iter().zip(names).map(label_of).collect::<Result<_, _>>()?;

    if ignores_starts && let Some((name, Some(label))) = names.first().zip(paired.first()) {
        notes.push(format!(
            "the names in `{from}` and `{folder}` start differently, so `{label}` is the label of `{name}`"
        ));
    }
    Ok(paired)
}

/// Reads the `paired` label of each example. Only among YOLO's boxes may one be missing.
fn paired_labels(
    reader: &ExampleReader<'_>,
    names: &[String],
    (folder, paired): (&str, &[Option<&str>]),
    notes: &mut Vec<String>,
) -> Result<Vec<Value>, ExamplesError> {
    let read = |name: &str| file_label(reader, format!("{folder}/{name}"));
    let labels = paired.iter().map(|name| name.map(read).transpose());
    let labels: Vec<Option<Value>> = labels.collect::<Result<_, _>>()?;

    if let Some((name, _)) = names.iter().zip(&labels).find(|(_, label)| label.is_none()) {
        if reader.metric_with_labels().is_some() || !yolo::are_boxes(labels.iter().flatten()) {
            return Err(ExamplesError::new(
                format!(
                    "`{}/{name}` has no file of the same name in `{folder}`",
                    reader.examples.from
                ),
                "add its label, which may be an empty `.txt` file, or remove it; only the extension, and a \
                 part such as `_mask` or `mask_`, may differ",
            ));
        }
        let count = labels.iter().filter(|label| label.is_none()).count();
        notes
            .push(format!("no label file means no objects, as in YOLO, for {count} of the images"));
    }
    Ok(labels.into_iter().map(|label| label.unwrap_or(Value::Text(String::new()))).collect())
}

fn has_common_stem(first: &[&str], second: &[&str]) -> bool {
    let second: BTreeSet<&&str> = second.iter().collect();
    first.iter().any(|stem| second.contains(stem))
}

fn stems(names: &[String]) -> Vec<&str> {
    let stem_bytes = |name: &str| match Path::new(name).extension() {
        Some(extension) => name.len() - extension.len() - 1,
        None => name.len(),
    };
    names.iter().map(|name| &name[..stem_bytes(name)]).collect()
}

/// Removes the longest ending that starts with a separator, and that all of `stems` have.
fn without_shared_ending(stems: Vec<&str>) -> Vec<&str> {
    let first = stems.first().copied().unwrap_or_default();
    let mut endings = first.match_indices(['_', '-', '.']).map(|(start, _)| &first[start..]);
    let shared =
        endings.find(|it| !it.contains('/') && stems.iter().all(|stem| stem.ends_with(it)));
    let shared_bytes = shared.map_or(0, str::len);
    stems.into_iter().map(|stem| &stem[..stem.len() - shared_bytes]).collect()
}

/// Removes the longest start that ends with a separator, and that all of `stems` have.
fn without_shared_start(stems: Vec<&str>) -> Vec<&str> {
    let first = stems.first().copied().unwrap_or_default();
    let mut starts = first.rmatch_indices(['_', '-', '.']).map(|(end, _)| &first[..=end]);
    let shared = starts.find(|it| stems.iter().all(|stem| stem.starts_with(it)));
    let shared_bytes = shared.map_or(0, str::len);
    stems.into_iter().map(|stem| &stem[shared_bytes..]).collect()
}

/// Returns the text of a `.txt` file, and any other file as it is.
fn file_label(reader: &ExampleReader<'_>, path: String) -> Result<Value, ExamplesError> {
    if !has_extension(&path, "txt") {
        let Some(metric) = reader.metric_with_labels() else { return Ok(Value::File(path)) };
        return Err(ExamplesError::new(
            format!("`{metric}` needs a class or a number, but the label `{path}` is a file"),
            "name a metric that your own function scores, such as `dice`",
        ));
    }

    let file = reader.require(&path)?;
    if fs_err::metadata(&file)?.len() > LABEL_BYTES_MAX {
        let problem = format!("the label `{path}` has more than {} MiB", LABEL_BYTES_MAX >> 20);
        return Err(ExamplesError::new(
            problem,
            "give it another extension, to get its path instead",
        ));
    }
    let text = decode_text(&fs_err::read(file)?).ok().filter(|text| !text.contains('\0'));
    let text = text.ok_or_else(|| {
        ExamplesError::new(format!("the label `{path}` is not UTF-8"), "save it as UTF-8")
    })?;
    // A program that reads a marked file as plain UTF-8 and saves it again doubles the mark.
    let text = text.trim_start_matches('\u{feff}').trim().replace("\r\n", "\n");
    if text.is_empty() && reader.metric_with_labels().is_some() {
        return Err(ExamplesError::new(format!("the label `{path}` is empty"), "write it there"));
    }
    Ok(Value::Text(text))
}
