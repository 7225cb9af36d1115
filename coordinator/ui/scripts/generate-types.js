// Generates src/api/types.ts and src/api/schema.ts from the protobuf files of the public API.
// With --check, writes nothing and fails unless both are current.

import fs from "node:fs";
import path from "node:path";

const SERVICES = ["Datasets", "Experiments", "Fleet", "Models", "Pipelines", "Provenance", "Repositories", "Runs", "Sweeps"];
const HEADER = "// Generated from the protobuf files by `npm run generate`. Do not edit.\n";

const root = path.resolve(import.meta.dirname, "..");
const protos = path.join(root, "../../proto/services/proto/runyard/v1");
const paths = fs.readdirSync(protos).sort().map((name) => path.join(protos, name));
const text = paths.map((file) => fs.readFileSync(file, "utf8").replace(/\/\/.*/g, "")).join("\n");

/** Returns the bodies of the top-level `message` or `service` blocks, by name. */
function blocks(keyword) {
  const pattern = new RegExp(`^${keyword} (\\w+)\\s*\\{((?:[^{}]|\\{[^{}]*\\})*)\\}`, "gm");
  return new Map([...text.matchAll(pattern)].map(([, name, body]) => [name, body]));
}

const messageBodies = blocks("message");
const messages = new Map();

/** Parses a message and all that it refers to into `messages`. */
function addMessage(name) {
  if (messages.has(name)) return;
  const body = messageBodies.get(name);
  if (body === undefined) throw new Error(`unknown or unsupported protobuf type ${name}`);
  const statements = body.split(";").map((part) => part.trim()).filter((part) => part && !part.startsWith("reserved "));
  const fields = statements.map((statement) => {
    const match = /^(?:(optional|repeated) (\w+)|map<\w+, *(\w+)>|(\w+)) +(\w+) *= *\d+$/.exec(statement);
    if (!match) throw new Error(`unsupported field in ${name}: ${statement}`);
    return { label: match[3] ? "map" : match[1], type: match[2] ?? match[3] ?? match[4], name: match[5] };
  });
  messages.set(name, fields);
  for (const field of fields) if (!scalarType(field.type)) addMessage(field.type);
}

function scalarType(type) {
  if (type === "string" || type === "bytes") return "string";
  if (type === "bool") return "boolean";
  return /^(double|float|[su]?int(32|64)|s?fixed(32|64))$/.test(type) ? "number" : undefined;
}

function declaration({ label, type, name }) {
  const element = scalarType(type) ?? type;
  if (label === "repeated") return `${name}: ${element}[]`;
  if (label === "map") return `${name}: Record<string, ${element}>`;
  return `${name}${label === "optional" || !scalarType(type) ? "?" : ""}: ${element}`;
}

const isFloat = (type) => type === "double" || type === "float";

function containsFloat(type, seen = []) {
  if (isFloat(type)) return true;
  return !seen.includes(type) && (messages.get(type) ?? []).some((field) => containsFloat(field.type, [...seen, type]));
}

const methods = SERVICES.flatMap((service) => {
  const pattern = /rpc (\w+)\s*\((\w+)\)\s*returns\s*\((stream )?(\w+)\)/g;
  return [...blocks("service").get(service).matchAll(pattern)].map(([, name, request, stream, response]) => {
    addMessage(request);
    addMessage(response);
    return { name: `${service}/${name}`, request, response, isStream: Boolean(stream) };
  });
});
const names = [...messages.keys()].sort();

const types = [
  HEADER,
  "export interface RpcMethods {",
  ...methods.map(({ name, request, response, isStream }) =>
    `  "${name}": { request: ${request}; response: ${isStream ? `{ items: ${response}[] }` : response} };`),
  "}",
  ...names.flatMap((name) => ["", `export interface ${name} {`, ...messages.get(name).map((field) => `  ${declaration(field)};`), "}"]),
];

const schema = [
  HEADER,
  "/** For each method: its response type, whether its request has a `project` field, and whether it streams. */",
  "export const METHODS = {",
  ...methods.map(({ name, request, response, isStream }) =>
    `  "${name}": ["${response}", ${messages.get(request).some((field) => field.name === "project")}, ${isStream}],`),
  "} as const;",
  "",
  "/** For each message, the types of the fields that contain floating-point numbers. `{}` after a type marks a map. */",
  "export const FLOAT_FIELDS: Record<string, Record<string, string>> = {",
  ...names.filter((name) => containsFloat(name)).map((name) => {
    const fields = messages.get(name).filter((field) => containsFloat(field.type));
    const entries = fields.map((field) => `${field.name}: "${isFloat(field.type) ? "double" : field.type}${field.label === "map" ? "{}" : ""}"`);
    return `  ${name}: { ${entries.join(", ")} },`;
  }),
  "};",
];

for (const [name, lines] of Object.entries({ "types.ts": types, "schema.ts": schema })) {
  const file = path.join(root, "src/api", name);
  const contents = lines.join("\n") + "\n";
  if (process.argv[2] !== "--check") {
    fs.writeFileSync(file, contents);
  } else if (fs.readFileSync(file, "utf8") !== contents) {
    console.error(`src/api/${name} is out of date; run \`npm run generate\` and \`npm run build\`, and commit the result`);
    process.exitCode = 1;
  }
}
