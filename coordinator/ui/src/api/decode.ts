// Adapts protobuf's JSON, which has NaN and the infinities as strings, and a map's entries in any order.

import { FLOAT_FIELDS } from "./schema";

/** Returns `value` with the keys of all objects sorted, so that lists of parameters keep their order between requests. */
export function sortKeys(value: unknown): unknown {
  if (typeof value !== "object" || value === null) return value;
  if (Array.isArray(value)) return value.map(sortKeys);
  return Object.fromEntries(Object.entries(value).sort(([a], [b]) => (a < b ? -1 : 1)).map(([key, item]) => [key, sortKeys(item)]));
}

/** Returns `value`, of the protobuf type `type`, with numbers in all floating-point fields. Modifies messages in place. */
export function restoreFloats(type: string, value: unknown): unknown {
  if (value === null || value === undefined) return value;
  if (Array.isArray(value)) return value.map((item) => restoreFloats(type, item));
  if (type === "double") return Number(value);
  if (type.endsWith("{}")) {
    return Object.fromEntries(Object.entries(value).map(([key, item]) => [key, restoreFloats(type.slice(0, -2), item)]));
  }
  const message = value as Record<string, unknown>;
  for (const [field, fieldType] of Object.entries(FLOAT_FIELDS[type] ?? {})) {
    if (field in message) message[field] = restoreFloats(fieldType, message[field]);
  }
  return message;
}
