// What a gate's page says about the comparison, beyond what the checks show.

import { championRole, type DecisionRecord } from "./record";

/** Returns what limits the comparison. */
export function notes(record: DecisionRecord): string[] {
  const unchecked = record.champion_check?.unchecked;
  return [
    ...(record.champion_broken === null ? [] : [`The ${championRole(record)} could not be evaluated: ${record.champion_broken}`]),
    ...(record.anchor_broken === null ? [] : [`The anchor could not be evaluated: ${record.anchor_broken}`]),
    ...(record.remedy ? [record.remedy] : []),
    ...(unchecked ? [`The gate could not check whether the champion scores worse than at its release: ${unchecked}.`] : []),
    ...(record.remarks ?? []).map(({ text }) => text),
    ...record.reasons.filter((reason) => reason.startsWith("compared with stored results")),
    ...(record.notes ?? []),
    ...(record.changes?.unknown_columns ?? []).map((name) => `\`show\` names \`${name}\`, which the results lack`),
  ];
}

/** Says what of the model changed. Empty unless the evaluation declares its `test:`. */
export function modelChanges({ differences }: DecisionRecord): string {
  return differences?.model ? `Changed in the model: ${differences.model.join(", ") || "nothing"}.` : "";
}
