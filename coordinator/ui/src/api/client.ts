// Requests to the coordinator's HTTP API. The login cookie authenticates them.

import { currentProject, sessionNotice, sessionStore } from "../session";
import { restoreFloats, sortKeys } from "./decode";
import { METHODS } from "./schema";
import { timeoutMs } from "./timeouts";
import type { RpcMethods } from "./types";

export type RpcName = keyof RpcMethods;
export type RpcRequest<M extends RpcName> = Partial<RpcMethods[M]["request"]>;
export type RpcResponse<M extends RpcName> = RpcMethods[M]["response"];
export type QueryParams = Record<string, string | number | boolean | undefined>;

/** A failed request. `status` is 0 if no response arrived, and `code` is a word such as `not_found`. */
export class ApiError extends Error {
  constructor(
    readonly status: number,
    readonly code: string,
    message: string,
  ) {
    super(message);
  }
}

/** Returns the URL of a path below /api/v1, in the current project. The path's segments are escaped here. */
export function apiUrl(path: string, params: QueryParams = {}): string {
  const query = new URLSearchParams();
  for (const [name, value] of Object.entries<QueryParams[string]>({ project: currentProject(), ...params })) {
    if (value !== undefined) query.set(name, String(value));
  }
  const segments = path.split("/").map(encodeURIComponent);
  // A browser resolves dot segments, so a name from a link could select another route.
  if (segments.some((segment) => /^\.\.?$/.test(segment))) throw new ApiError(400, "invalid_argument", `invalid name in ${path}`);
  return `api/v1/${segments.join("/")}?${query.toString()}`;
}

/** Sends a request, and throws an `ApiError` unless it succeeds. A rejected token shows the login form. */
export async function send(url: string, init: RequestInit = {}): Promise<Response> {
  const controller = new AbortController();
  const abort = () => controller.abort();
  const timer = setTimeout(abort, timeoutMs(url));
  init.signal?.addEventListener("abort", abort);
  if (init.signal?.aborted) abort();
  let response: Response;
  try {
    response = await fetch(url, { ...init, cache: "no-store", signal: controller.signal });
  } catch {
    throw new ApiError(0, "unreachable", "the coordinator is not responding");
  } finally {
    clearTimeout(timer);
  }
  if (response.ok) return response;
  if (response.status === 401) {
    // The coordinator does not say which, so as not to reveal whether a token exists.
    if (sessionStore.get()) sessionNotice.set("Your session has ended: it expired, you logged out in another tab, or your access was revoked.");
    sessionStore.set(null);
  }
  const body = (await response.json().catch(() => null)) as { error?: { code: string; message: string } } | null;
  throw new ApiError(response.status, body?.error?.code ?? "unknown", body?.error?.message ?? `the coordinator returned HTTP ${response.status}`);
}

export function postJson(url: string, body: unknown, signal?: AbortSignal): Promise<Response> {
  return send(url, { method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(body), signal });
}

export async function getJson<T>(path: string, params: QueryParams = {}, signal?: AbortSignal): Promise<T> {
  return (await (await send(apiUrl(path, params), { signal })).json()) as T;
}

/** Calls a gRPC method. A request's `project` field defaults to the current project. */
export async function rpc<M extends RpcName>(method: M, request: RpcRequest<M>, signal?: AbortSignal): Promise<RpcResponse<M>> {
  const [type, hasProject, isStream] = METHODS[method];
  const response = await postJson(`api/v1/rpc/${method}`, hasProject ? { project: currentProject(), ...request } : request, signal);
  const body = sortKeys(await response.json()) as { items: unknown };
  return (isStream ? { items: restoreFloats(type, body.items) } : restoreFloats(type, body)) as RpcResponse<M>;
}
