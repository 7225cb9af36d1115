// How long the coordinator may take to start a response.

const DEFAULT_MS = 30_000;
/** Exceeds the coordinator's limits for a preview: 20 s in its queue, and 2 min of work. A request that is given up ends that work.
 * It also applies where the coordinator may have to fetch a repository. */
const PREVIEW_MS = 150_000;

export function timeoutMs(url: string): number {
  return /^api\/v1\/(table\?|gate-diff\/|dataset-diff\?|rpc\/Pipelines\/(Start|GetParameters))/.test(url) ? PREVIEW_MS : DEFAULT_MS;
}
