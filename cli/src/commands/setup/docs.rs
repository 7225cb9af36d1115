//! `runyard docs`: prints the manual.

mod pages;
mod section;

use runyard_client::CommandContext;
use runyard_errors::{CliError, ExitOutcome, Result};
use runyard_output::{Cell, Column, Printable, RenderOptions, Table};
use serde_json::{Value, json};

use self::pages::{PAGES, Page};
use self::section::{find_section, headings};

/// Arguments of `runyard docs`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// A name such as `tutorial`, or a path as a message or a link spells it; lists all pages if
    /// omitted
    page: Option<String>,
    /// Print only the section with this heading; `PAGE#ANCHOR` does the same
    section: Option<String>,
}

/// Runs `runyard docs`.
pub(crate) async fn run(args: Args, env: &CommandContext) -> Result<ExitOutcome> {
    let Some(reference) = &args.page else {
        env.printer.show(&PageList)?;
        return Ok(ExitOutcome::OK);
    };

    // Messages write `PATH#anchor` or `PATH, "Heading"`.
    let (path, anchor) = reference.split_once(['#', ',']).unwrap_or((reference.as_str(), ""));
    let page = find_page(path)?;
    let text = match args.section.as_deref().unwrap_or(anchor) {
        "" => page.markdown,
        name => find_section(page.markdown, name).ok_or_else(|| unknown_section(page, name))?,
    };

    if env.printer.is_structured_format() {
        let document = json!({ "name": page.name, "title": page.title(), "text": text });
        env.printer.show_if_structured(&document)?;
    } else {
        env.printer.write_stdout(text.as_bytes())?;
    }
    Ok(ExitOutcome::OK)
}

/// Returns the page at `path`, which may lack its directories and extension, or end a sentence.
fn find_page(path: &str) -> Result<&'static Page> {
    let lowercase = path.to_lowercase();
    let name = lowercase.trim_start_matches(['.', '/']).trim_start_matches("docs/");
    let name = name.trim_end_matches('.').trim_end_matches(".md");
    let is_named = |page: &&Page| page.name == name || page.name.rsplit('/').next() == Some(name);

    let mut matches = PAGES.iter().filter(is_named);
    match (matches.next(), matches.next()) {
        (Some(page), None) => Ok(page),
        (Some(first), Some(second)) => {
            Err(CliError::usage(format!("two pages are named `{name}`"))
                .help(format!("use `{}` or `{}`", first.name, second.name)))
        }
        (None, _) => Err(CliError::not_found(format!("the manual has no page `{path}`"))
            .help(suggest_pages(name))),
    }
}

/// Names the pages whose names resemble `word`, and then those that use it most.
fn suggest_pages(word: &str) -> String {
    let mut ranked = Vec::new();
    for page in PAGES {
        let stem = page.name.rsplit('/').next().unwrap_or_default();
        let is_similar = strsim::jaro_winkler(word, stem) >= 0.9;
        let mentions = page.markdown.to_lowercase().matches(word).count();
        if is_similar || mentions > 0 {
            ranked.push((is_similar, mentions, page.name));
        }
    }
    if ranked.is_empty() || word.contains('/') {
        return "`runyard docs` lists the guides and reference pages; other files are only in the source tree".to_owned();
    }

    ranked.sort_unstable();
    let names = Vec::from_iter(ranked.iter().rev().take(3).map(|(_, _, name)| *name));
    format!("try {}; `runyard docs` lists all pages", names.join(", "))
}

fn unknown_section(page: &Page, name: &str) -> CliError {
    let anchors: Vec<String> =
        headings(page.markdown).into_iter().map(|heading| heading.anchor).collect();
    CliError::not_found(format!("{} has no section `{}`", page.name, name.trim()))
        .help(format!("its sections are {}", anchors.join(", ")))
}

struct PageList;

impl Printable for PageList {
    fn json(&self) -> Result<Value> {
        let items: Vec<Value> =
            PAGES.iter().map(|page| json!({ "name": page.name, "title": page.title() })).collect();
        Ok(json!({ "index": 0, "items": items }))
    }

    fn names(&self) -> Vec<String> {
        PAGES.iter().map(|page| page.name.to_owned()).collect()
    }

    fn table(&self, _options: &RenderOptions) -> Table {
        let mut table =
            Table::new([Column::untruncated("PAGE"), Column::new("TITLE")], "No pages.");
        for page in PAGES {
            table.row([Cell::new(page.name), Cell::new(page.title())]);
        }
        table
    }
}
