// The tests that compare a revision with its predecessor.

import type { Deployment, WatchSignal } from "../../api";
import { Card, DataTable, Facts, Message, type Column } from "../../components";
import { formatCount } from "../../format";
import { feedbackFacts } from "./feedback";
import { revisionToUndo } from "./rollout";

const COLUMNS: Column<WatchSignal>[] = [
  { key: "name", title: "Signal", render: (it) => it.name },
  { key: "samples", title: "Samples", numeric: true, render: (it) => formatCount(it.samples) },
  { key: "evidence", title: "Evidence", numeric: true, render: ({ evidence }) => <span class={evidence >= 1 ? "bad" : undefined}>{Math.floor(evidence * 100)}%</span> },
  { key: "detail", title: "Detail", wide: true, class: "muted", render: (it) => (it.blind_reason ? <span class="warn">blind: <Message text={it.blind_reason} /></span> : <Message text={it.detail} />) },
];

/** Shows the tests of the revision that is rolling out, or else of the serving one. */
export function WatchSignals({ deployment }: { deployment: Deployment }) {
  const revision = revisionToUndo(deployment);
  if (!revision?.signals.length) return null;
  return (
    <Card title={`Watch of revision ${revision.number}`} actions={<span class="muted small">100% evidence raises the alarm. Times omit the wait for a replica</span>} flush>
      <DataTable label="Watch" columns={COLUMNS} rows={revision.signals} rowKey={(it) => it.name} />
    </Card>
  );
}

/** Compares the scores that the watched revision and its predecessor got while they split the traffic. */
export function FeedbackCard({ deployment }: { deployment: Deployment }) {
  const revision = revisionToUndo(deployment);
  if (!revision?.feedback) return null;
  return (
    <Card title="Feedback side by side" actions={<span class="muted small">The interval holds however often you look</span>}>
      <Facts items={feedbackFacts(revision.number, revision.feedback)} />
    </Card>
  );
}
