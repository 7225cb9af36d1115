// The newest replay of captured requests, also if it stopped its revision.

import type { Deployment, ReplayChange, ReplayFailure, ReplayField } from "../../api";
import { Card, DataTable, Message, StateBadge, type Column, type Tone } from "../../components";
import { entryOf, formatCount, formatNumber } from "../../format";

const TONES: Record<string, Tone> = { running: "busy", passed: "good", failed: "bad" };

type FailureRow = ReplayFailure & { failedBy: string; key: number };

const FAILURE_COLUMNS: Column<FailureRow>[] = [
  { key: "request", title: "Request", render: (it) => <code>{it.request_id}</code> },
  { key: "by", title: "Failed by", render: (it) => it.failedBy },
  { key: "path", title: "Path", render: (it) => it.path },
  { key: "problem", title: "Problem", wide: true, render: (it) => it.problem },
];

function Change({ change }: { change: ReplayChange }) {
  const value = (text: string) => (text ? <code>{text}</code> : <i class="muted">absent or not JSON</i>);
  return <div>{value(change.old_value)} → {value(change.new_value)} <span class="muted small">{change.request_id}</span></div>;
}

const FIELD_COLUMNS: Column<ReplayField>[] = [
  { key: "name", title: "Field", render: (it) => it.name },
  { key: "changed", title: "Changed", numeric: true, render: (it) => formatCount(it.changed) },
  { key: "difference", title: "Largest difference", numeric: true, render: (it) => formatNumber(it.largest_difference) },
  { key: "examples", title: "Examples, old → new", wide: true, render: (it) => it.examples.map((change, index) => <Change key={index} change={change} />) },
];

export function ReplayCard({ deployment }: { deployment: Deployment }) {
  const revision = deployment.revisions.findLast((it) => it.replay);
  if (!revision?.replay) return null;

  const { outcome, summary, old_revision: oldRevision, details } = revision.replay;
  const failures = [
    ...(details?.failures ?? []).map((it) => ({ ...it, failedBy: `revision ${revision.number}` })),
    ...(details?.shared_failures ?? []).map((it) => ({ ...it, failedBy: "both" })),
  ].map((it, key) => ({ ...it, key }));
  const badge = <StateBadge state={outcome} tone={entryOf(TONES, outcome) ?? "warn"} />;
  return (
    <Card title={<>Replay to revision {revision.number} and revision {oldRevision} {badge}</>} class="replay">
      <div class="stack">
        <p><Message text={summary} /></p>
        {failures.length > 0 && <DataTable label="Failed requests" columns={FAILURE_COLUMNS} rows={failures} rowKey={(it) => it.key} />}
        {details && details.fields.length > 0 && <DataTable label="Changed answers" columns={FIELD_COLUMNS} rows={details.fields} rowKey={(it) => it.name} />}
        {details?.has_more_fields && <p class="muted">More fields changed.</p>}
      </div>
    </Card>
  );
}
