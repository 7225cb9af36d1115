// What a gate's page warns of. The coordinator words the report's differences, warnings and notes.

import type { GateView } from "../../api/types";
import { byAnchor, championRole, type DecisionRecord } from "./record";

/** Returns the report's warnings, and the verdict's reasons that no check shows. */
export function gateWarnings(gate: GateView, record: DecisionRecord): string[] {
  return [
    ...gate.warnings,
    ...(record.champion_broken === null ? [] : [`The ${championRole(record)} could not be evaluated: ${record.champion_broken}`]),
    ...byAnchor(record).flatMap((it) => (it.anchor_broken === null ? [] : [`The anchor could not be evaluated: ${it.anchor_broken}`])),
  ];
}
