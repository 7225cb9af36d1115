// Runs src/**/*.test.ts with node's test runner. Node 20 cannot load TypeScript, so the tests are bundled first.

import { spawnSync } from "node:child_process";
import fs from "node:fs";
import os from "node:os";
import path from "node:path";
import { build } from "esbuild";

const source = path.resolve(import.meta.dirname, "../src");
const filter = process.argv[2] ?? "";
const tests = fs.readdirSync(source, { recursive: true }).filter((name) => name.endsWith(".test.ts") && name.includes(filter));
const directory = fs.mkdtempSync(path.join(os.tmpdir(), "runyard-ui-"));
try {
  const outfile = path.join(directory, "tests.mjs");
  await build({
    stdin: { contents: tests.sort().map((name) => `import "./${name}";`).join("\n"), resolveDir: source },
    outfile,
    bundle: true,
    platform: "node",
    format: "esm",
    sourcemap: "inline",
    loader: { ".css": "empty" },
  });
  const options = ["--enable-source-maps", "--test", "--test-reporter=spec", outfile];
  process.exitCode = spawnSync(process.execPath, options, { stdio: "inherit" }).status ?? 1;
} finally {
  fs.rmSync(directory, { recursive: true });
}
