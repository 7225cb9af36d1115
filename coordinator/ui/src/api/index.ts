export { ApiError, apiUrl, getJson, postJson, rpc, send } from "./client";
export { refreshQueries, useQuery, useRpc, type Query, type QueryOptions } from "./query";
export type * from "./types";
