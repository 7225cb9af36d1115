// The figures with which model versions passed their gates.

import type { Alias, Event } from "../../api/types";
import { measureName, type DecisionRecord } from "../gate/record";

export interface GateScores {
  /** The candidate's value on the whole evaluation set, by the name of what is measured. */
  values: Map<string, { value: number; isShare: boolean }>;
  /** Identifies the evaluation set; null if the results have no rows. */
  setDigest: string | null;
}

export function gateScores(record: DecisionRecord): GateScores {
  const values: GateScores["values"] = new Map();
  for (const check of record.checks) {
    // A comparison leaves out the examples on which the champion failed, so an absolute bound's value is preferred.
    const whole = check.conditions.filter((it) => it.slice === null && it.candidate !== null);
    const best = whole.find((it) => it.champion === null) ?? (values.has(measureName(check)) ? undefined : whole[0]);
    if (best && best.candidate !== null) values.set(measureName(check), { value: best.candidate, isShare: best.is_share });
  }
  return { values, setDigest: record.candidate.set_digest };
}

export interface AliasMove {
  atMs: number;
  /** Undefined if the alias was removed. */
  version: number | undefined;
}

/** Returns an alias's moves, oldest first. The last is always its present target, even if the events have expired. */
export function aliasMoves(model: string, alias: Alias, events: Event[]): AliasMove[] {
  const moves = events
    .filter((event) => event.kind === "alias.moved" && event.subject === `${model}@${alias.name}` && event.at_ms < alias.moved_ms)
    .map((event) => ({ atMs: event.at_ms, version: Number(event.attributes.version) || undefined }));
  return [...moves, { atMs: alias.moved_ms, version: alias.version }];
}
