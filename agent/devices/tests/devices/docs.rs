//! Checks that the health reference page matches the rule table.

use runyard_devices::health::{ClearCondition, HealthAction, RULES, RuleSource, WorkloadImpact};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/health.md");
const BEGIN: &str = "<!-- rules -->\n";
const END: &str = "<!-- end of rules -->";

fn printed() -> String {
    let mut text =
        "| Condition | Meaning | Device | Running work | Clears after | Remedy | Source |\n\
         |---|---|---|---|---|---|---|\n"
            .to_owned();
    for rule in RULES {
        let action = match rule.action {
            HealthAction::Warn => "warn",
            HealthAction::Cordon => "cordon",
            HealthAction::Drain => "drain",
        };
        let work = match rule.impact {
            WorkloadImpact::Unaffected => "",
            WorkloadImpact::CausedByWorkload => "likely cause",
            WorkloadImpact::FailureExcused => "excused",
            WorkloadImpact::Stopped => "stopped",
        };
        let until = match rule.cleared_by {
            ClearCondition::NoLongerSeen => "the cause disappears",
            ClearCondition::UnseenForAnHour => "an hour without recurrence",
            ClearCondition::SelfTestPassed => "a passed self-test",
            ClearCondition::CudaStarts => "CUDA starts",
            ClearCondition::Reset => "a reset",
        };
        let source = match rule.source {
            RuleSource::Catalogue => "XID catalog",
            RuleSource::Guidelines => "guidelines",
            RuleSource::Plugin => "plugin",
            RuleSource::Dcgm => "DCGM",
            RuleSource::Nvml => "NVML",
            RuleSource::FabricManager => "Fabric Manager",
            RuleSource::Runyard => "",
        };
        let (sign, means, remedy) = (rule.symptom, rule.summary, rule.remedy);
        text +=
            &format!("| {sign} | {means} | {action} | {work} | {until} | {remedy} | {source} |\n");
    }
    text
}

#[test]
fn health_rule_table_in_docs_is_up_to_date() {
    let page = fs_err::read_to_string(PAGE).expect("the page");
    let (before, rest) = page.split_once(BEGIN).expect("where the table begins");
    let (table, after) = rest.split_once(END).expect("where it ends");
    if std::env::var_os("RUNYARD_UPDATE_DOCS").is_some() {
        fs_err::write(PAGE, format!("{before}{BEGIN}{}{END}{after}", printed())).expect("written");
        return;
    }
    let remedy = "RUNYARD_UPDATE_DOCS=1 cargo test -p runyard-devices regenerates the table";
    assert_eq!(table, printed(), "{remedy}");
}
