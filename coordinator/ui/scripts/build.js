// Bundles src/ and public/ into dist/, or into the directory given as the argument.
// With --check, writes nothing and fails unless dist/ is current.

import fs from "node:fs";
import path from "node:path";
import { gzipSync } from "node:zlib";
import { build } from "esbuild";

const FIRST_LOAD_BYTES_MAX = 250_000;

const root = path.resolve(import.meta.dirname, "..");
const argument = process.argv[2];
const isCheck = argument === "--check";
const directory = argument && !isCheck ? path.resolve(argument) : path.join(root, "dist");

/** Returns a comment with the licences of the packages that are part of the bundle. */
function licenceNotices() {
  const { dependencies } = JSON.parse(fs.readFileSync(path.join(root, "package.json"), "utf8"));
  const notices = Object.entries(dependencies).map(([name, version]) => {
    const folder = path.join(root, "node_modules", name);
    const licence = fs.readFileSync(path.join(folder, fs.readdirSync(folder).find((file) => file.startsWith("LICENSE"))), "utf8");
    return `${name} ${version}\n\n${licence.replaceAll("\r", "").replaceAll("*/", "* /").trim()}`;
  });
  return `/*! This file includes the following packages.\n\n${notices.join("\n\n")}\n*/`;
}

const { outputFiles } = await build({
  absWorkingDir: root,
  entryPoints: { page: "src/main.tsx" },
  outdir: "dist",
  bundle: true,
  minify: true,
  target: ["chrome117", "firefox115", "safari16.4"],
  footer: { js: licenceNotices() },
  write: false,
});
const files = new Map(outputFiles.map((file) => [path.basename(file.path), file.contents]));
for (const name of fs.readdirSync(path.join(root, "public"))) {
  files.set(name, fs.readFileSync(path.join(root, "public", name)));
}

const size = [...files.values()].reduce((sum, bytes) => sum + gzipSync(bytes).length, 0);
console.log(`first load: ${size} bytes with gzip`);
if (size > FIRST_LOAD_BYTES_MAX) {
  console.error(`the first load exceeds ${FIRST_LOAD_BYTES_MAX} bytes`);
  process.exit(1);
}

const present = fs.existsSync(directory) ? fs.readdirSync(directory) : [];
const isCurrent = (name) => present.includes(name) && fs.readFileSync(path.join(directory, name)).equals(files.get(name));
const outdated = [...files.keys()].filter((name) => !isCurrent(name));
if (isCheck) {
  const wrong = [...outdated, ...present.filter((name) => !files.has(name))];
  if (wrong.length > 0) {
    console.error(`dist/ differs from the build in ${wrong.join(", ")}; run \`npm run build\` and commit the result`);
    process.exit(1);
  }
} else {
  // Unchanged files keep their timestamps, so that cargo does not rebuild the server.
  fs.mkdirSync(directory, { recursive: true });
  for (const name of outdated) fs.writeFileSync(path.join(directory, name), files.get(name));
}
