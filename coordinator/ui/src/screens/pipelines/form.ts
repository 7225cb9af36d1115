// The values of the form that starts a run.

import type { Parameter } from "../../api/types";
import { newUlid } from "./ulid";

/** What the user has entered, by parameter. */
export type Edits = ReadonlyMap<string, string>;

/** Returns the entered values that differ from the declared ones. Those of parameters that another ref had are left out. */
export function changedParams(parameters: Parameter[], edits: Edits): [name: string, value: string][] {
  return parameters.flatMap(({ name, value }) => {
    const edited = edits.get(name);
    return edited === undefined || edited === value ? [] : [[name, edited]];
  });
}

/** Says what a parameter accepts. */
export function describeParameter({ kind, min, max, help, fixed }: Parameter): string {
  const limits = [kind, min !== undefined && `at least ${min}`, max !== undefined && `at most ${max}`].filter(Boolean).join(", ");
  return [help, fixed ? "It chose a version, an image or resources, so a repeat keeps it" : limits].filter(Boolean).join(" · ");
}

/** The last request to start a run, if it failed. */
export interface FailedStart {
  /** The form's values, as text. */
  request: string;
  key: string;
  error: Error;
  /** The HTTP status, or 0 if no response arrived. */
  status: number;
}

/** Returns a new key, unless the same request may already have started a run: a second click must not start another. */
export function idempotencyKey(request: string, last: FailedStart | undefined): string {
  const mayHaveStarted = last?.request === request && (last.status === 0 || last.status === 429 || last.status >= 500);
  return mayHaveStarted ? last.key : newUlid();
}
