// The release history of a model or a deployment.

import { useRpc, type Release } from "../../api";
import { Age, Card, CliCommand, DataTable, EmptyState, Loaded, Message, StateBadge, type Column } from "../../components";
import { formatCount } from "../../format";
import { links, useParam } from "../../router";
import { formatValue } from "../gate/figures";
import { RunLink, ShortHash, SLOW_POLL } from "./shared";

const RELEASES_SHOWN = 10;

const COLUMNS: Column<Release>[] = [
  { key: "when", title: "When", class: "muted", render: (it) => <Age ms={it.created_ms} /> },
  { key: "model", title: "Model", class: "long-name", render: ({ model, model_version: version }) => (version > 0 ? <a href={links.model(model, { version })}>{model}@{version}</a> : model) },
  { key: "outcome", title: "Outcome", render: ({ state }) => <StateBadge state={state} tone={state === "waiting" ? "warn" : undefined} /> },
  { key: "reason", title: "Reason", wide: true, render: (it) => <Reason release={it} /> },
  { key: "by", title: "By", class: "long-name", render: (it) => (it.run ? <RunLink run={it.run} /> : it.principal) },
  { key: "commit", title: "Commit", class: "muted", render: (it) => <ShortHash hash={it.commit} /> },
  { key: "data", title: "Data", render: (it) => it.datasets.map((reference) => <DatasetLink key={reference} reference={reference} />) },
  { key: "verdict", title: "Verdict", render: (it) => it.verdict.replace("_", " ") + (it.overridden ? ", overridden" : "") },
  { key: "approver", title: "Approver", render: (it) => it.approvers.join(", ") },
];

/** Leaves out the columns that no release has a value for, and adds one for each check after the outcome. */
function columnsFor(releases: Release[]): Column<Release>[] {
  const isFilled: Record<string, boolean> = {
    commit: releases.some((it) => it.commit),
    data: releases.some((it) => it.datasets.length > 0),
    verdict: releases.some((it) => it.verdict),
    approver: releases.some((it) => it.approvers.length > 0),
  };
  const checks = new Set(releases.flatMap((it) => it.metrics.map(({ check }) => check)));
  const columns = COLUMNS.filter(({ key }) => isFilled[key] ?? true).map((it): Column<Release> => ({ ...it, class: `release-${it.key} ${it.class ?? ""}` }));
  return columns.toSpliced(columns.findIndex(({ key }) => key === "reason"), 0, ...[...checks].map(metricColumn));
}

function metricColumn(check: string): Column<Release> {
  const render = ({ metrics }: Release) => metrics.filter((it) => it.check === check).map((it) => formatValue(it.value, it.is_share));
  return { key: `check ${check}`, title: check, numeric: true, class: "release-metric", render };
}

function Reason({ release: { detail, decisions, experiment, overridden } }: { release: Release }) {
  return (
    <>
      {experiment && <div class="warn">Experiment: {experiment}</div>}
      {overridden && <div>Overridden by {overridden.principal}: “{overridden.reason}”</div>}
      <Message text={detail} />
      {decisions.map((text) => <div key={text} class="release-decision">{text}</div>)}
    </>
  );
}

function DatasetLink({ reference }: { reference: string }) {
  const [name, version] = reference.split("@");
  return <div><a href={links.dataset(name, { version })}>{reference}</a></div>;
}

export function Releases({ kind, name }: { kind: "model" | "deployment"; name: string }) {
  const [extent, setExtent] = useParam("releases");
  const isExpanded = extent === "all";
  const query = useRpc("Models/ListReleases", { kind, name, limit: isExpanded ? 0 : RELEASES_SHOWN }, { ...SLOW_POLL, keepPrevious: true });

  return (
    <Loaded query={query}>
      {({ items, total }) => (
        <Card title="Releases" actions={<CliCommand args={["releases", name, "--kind", kind]} />} flush>
          <DataTable label="Releases" columns={columnsFor(items)} rows={items} rowKey={(it) => total - items.indexOf(it)} empty={<EmptyState title="No releases yet" />} />
          {total > RELEASES_SHOWN && (
            <div class="table-foot">
              {formatCount(items.length)} of {formatCount(total)} releases
              <button type="button" onClick={() => setExtent(isExpanded ? "" : "all")}>{isExpanded ? "Show fewer" : "Show more"}</button>
            </div>
          )}
        </Card>
      )}
    </Loaded>
  );
}
