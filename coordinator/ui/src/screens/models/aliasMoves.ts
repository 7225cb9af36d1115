import type { Alias, Event } from "../../api/types";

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
