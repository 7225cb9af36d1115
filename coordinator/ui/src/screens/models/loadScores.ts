import { rpc } from "../../api";
import { parseRecord } from "../gate/record";
import { gateScores, type GateScores } from "./scores";

/** By MODEL@VERSION. A version's gate record does not change once it has one. */
const known = new Map<string, GateScores>();

/** Loads the scores of the versions that passed a gate, one request at a time. */
export async function loadScores(model: string, versions: number[], signal: AbortSignal): Promise<Map<number, GateScores>> {
  const found = new Map<number, GateScores>();
  for (const version of new Set(versions)) {
    const key = `${model}@${version}`;
    if (!known.has(key)) {
      const record = parseRecord((await rpc("Runs/Lineage", { model, selector: String(version) }, signal)).gate_json);
      if (record) known.set(key, gateScores(record));
    }
    const scores = known.get(key);
    if (scores) found.set(version, scores);
  }
  return found;
}
