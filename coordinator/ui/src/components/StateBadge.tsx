import type { ComponentChildren } from "preact";
import type { Run } from "../api/types";
import { Icon, type IconName } from "./Icon";

export type Tone = "good" | "bad" | "busy" | "warn" | "idle";

const STATES: [Tone, IconName, string[]][] = [
  ["good", "check", ["succeeded", "complete", "serving", "ready", "ok", "pass", "passed", "promoted", "approved", "live", "healthy", "published"]],
  ["bad", "cross", ["failed", "failure", "error", "lost", "rolled_back", "wedged", "rejected", "refused", "fail", "down", "alarm", "needs_rollback", "failing"]],
  ["busy", "spinner", ["running", "starting", "preparing", "publishing", "canary", "warming", "placed"]],
  ["warn", "alert", ["unknown", "unreachable", "draining", "drained", "cordoned", "inconclusive", "cannot_test", "waiting_approval", "overridden", "degraded"]],
  ["idle", "clock", ["queued", "waiting", "pending"]],
];

function appearance(state: string): [Tone, IconName] {
  const found = STATES.find(([, , states]) => states.includes(state));
  return found ? [found[0], found[1]] : ["idle", "dash"];
}

/** Returns the tone of a state of a run, task, gate, node or revision. The class `tone-TONE` sets its colours. */
export function toneOf(state: string): Tone {
  return appearance(state)[0];
}

export function StateBadge({ state, tone }: { state: string; tone?: Tone }) {
  return (
    <span class={`state tone-${tone ?? toneOf(state)}`}>
      <Icon name={appearance(state)[1]} size={12} />
      {state.replaceAll("_", " ")}
    </span>
  );
}

/** A run's state as people read it: why it ended, or that only a person can go on. */
export function RunStateBadge({ run: { state, outcome, awaits_person } }: { run: Pick<Run, "state" | "outcome" | "awaits_person"> }) {
  return awaits_person ? <StateBadge state="waiting" tone="warn" /> : <StateBadge state={outcome || state} />;
}

/** A state as a small symbol, for places without space for its name. */
export function StateIcon({ state }: { state: string }) {
  const [tone, icon] = appearance(state);
  return (
    <span class={`state-icon tone-${tone}`} role="img" aria-label={state} title={state}>
      <Icon name={icon} size={12} />
    </span>
  );
}

/** A small label, such as an alias or a tag. */
export function Chip({ tone = "idle", title, children }: { tone?: Tone; title?: string; children: ComponentChildren }) {
  return <span class={`chip tone-${tone}`} title={title}>{children}</span>;
}
