//! The page on health has the rules as they are.

use runyard_devices::health::{Action, RULES, Source, Until, Work};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/health.md");
const BEGIN: &str = "<!-- rules -->\n";
const END: &str = "<!-- end of rules -->";

fn printed() -> String {
    let mut text = "| Sign | What it means | Device | Work on it | Until | What helps | Source |\n\
                    |---|---|---|---|---|---|---|\n"
        .to_owned();
    for rule in RULES {
        let action = match rule.action {
            Action::Warn => "warn",
            Action::Cordon => "cordon",
            Action::Drain => "drain",
        };
        let work = match rule.work {
            Work::Untouched => "",
            Work::Own => "its own",
            Work::Excused => "excused",
            Work::Stopped => "stopped",
        };
        let until = match rule.until {
            Until::Gone => "it is gone",
            Until::Hour => "an hour without it",
            Until::Checked => "a check that goes well",
            Until::Reset => "a reset",
        };
        let source = match rule.source {
            Source::Catalogue => "XIDs",
            Source::Guidelines => "guidelines",
            Source::Plugin => "plugin",
            Source::Dcgm => "DCGM",
            Source::Nvml => "NVML",
            Source::Own => "",
        };
        let (sign, means, remedy) = (rule.sign, rule.means, rule.remedy);
        text +=
            &format!("| {sign} | {means} | {action} | {work} | {until} | {remedy} | {source} |\n");
    }
    text
}

#[test]
fn the_rules_are_in_the_docs_as_they_are() {
    let page = fs_err::read_to_string(PAGE).expect("the page");
    let (before, rest) = page.split_once(BEGIN).expect("where the table begins");
    let (table, after) = rest.split_once(END).expect("where it ends");
    if std::env::var_os("RUNYARD_UPDATE_DOCS").is_some() {
        fs_err::write(PAGE, format!("{before}{BEGIN}{}{END}{after}", printed())).expect("written");
        return;
    }
    let remedy = "RUNYARD_UPDATE_DOCS=1 cargo test -p runyard-devices prints it anew";
    assert_eq!(table, printed(), "{remedy}");
}
