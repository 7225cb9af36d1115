import type { Run } from "../../api";

/** Returns why a run ended, as the CLI words it. The stored reason of a rejected run reads like a crash. */
export function runReason({ outcome, reason, stages }: Run): string {
  const names = outcome === "rejected" ? /^(.*) did not succeed$/.exec(reason)?.[1] : undefined;
  const describe = (name: string) =>
    stages.some((stage) => stage.name === name && stage.kind !== "gate") ? `${name} was not approved` : `${name} did not accept the model`;
  return names ? names.split(", ").map(describe).join("; ") : reason;
}
