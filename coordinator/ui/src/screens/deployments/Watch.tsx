// The tests that compare a revision with its predecessor, and their alarm.

import type { Deployment, WatchSignal } from "../../api";
import { Age, Card, DataTable, Notice, type Column } from "../../components";
import { formatCount } from "../../format";
import { revisionToUndo, servingRevision } from "./rollout";

const COLUMNS: Column<WatchSignal>[] = [
  { key: "name", title: "Signal", render: (it) => it.name },
  { key: "samples", title: "Samples", numeric: true, render: (it) => formatCount(it.samples) },
  { key: "evidence", title: "Evidence", numeric: true, render: ({ evidence }) => <span class={evidence >= 1 ? "bad" : undefined}>{Math.floor(evidence * 100)}%</span> },
  { key: "detail", title: "Detail", wide: true, class: "muted", render: (it) => (it.blind_reason ? <span class="warn">blind: {it.blind_reason}</span> : it.detail) },
];

/** Shows the tests of the revision that is rolling out, or else of the serving one. */
export function WatchSignals({ deployment }: { deployment: Deployment }) {
  const revision = revisionToUndo(deployment);
  if (!revision?.signals.length) return null;
  return (
    <Card title={`Watch of revision ${revision.number}`} actions={<span class="muted small">100% evidence raises the alarm</span>} flush>
      <DataTable label="Watch" columns={COLUMNS} rows={revision.signals} rowKey={(it) => it.name} />
    </Card>
  );
}

export function AlarmNotice({ deployment }: { deployment: Deployment }) {
  const alarm = servingRevision(deployment)?.alarm;
  if (!alarm) return null;
  return <Notice tone="bad"><b>Revision {deployment.serving_revision} raised an alarm</b> <Age ms={alarm.at_ms} />: {alarm.reason}; {alarm.action}</Notice>;
}

export function UnprovenNotice({ deployment }: { deployment: Deployment }) {
  const serving = servingRevision(deployment);
  if (!serving?.unproven) return null;

  const hasPredecessor = deployment.revisions.some((it) => it.number < serving.number && ["warm", "retired"].includes(it.state));
  return <Notice tone="idle"><b>Revision {serving.number} is unproven</b>: it has yet to answer enough requests well{hasPredecessor && ", so any alarm rolls it back"}.</Notice>;
}
