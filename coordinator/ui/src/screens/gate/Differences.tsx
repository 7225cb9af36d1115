// What differs between the candidate and the champion, and the notes on their comparison.

import type { GateView } from "../../api";
import { Card, Facts, Message } from "../../components";

export function Differences({ gate: { differences, notes } }: { gate: GateView }) {
  if (differences.length + notes.length === 0) return null;
  return (
    <div class="gate-context">
      {differences.length > 0 && (
        <Card title="What differs" class="gate-differences">
          <Facts items={differences.map(({ label, text, is_unchanged }) => [label, <span class={is_unchanged ? "muted" : undefined}><Message text={text} /></span>])} />
        </Card>
      )}
      {notes.length > 0 && <Card title="Notes" class="gate-notes">{notes.map((note) => <p key={note}><Message text={note} /></p>)}</Card>}
    </div>
  );
}
