// Runs npm's oidc-provider, whose directory is the argument, until stdin closes. It writes its address to
// the file `issuer`, and reads `settings.json` on each request.

import { generateKeyPairSync } from "node:crypto";
import { readFileSync, renameSync, writeFileSync } from "node:fs";
import { createServer } from "node:https";

const { default: Provider } = await import(`${process.argv[2]}/lib/index.js`);
const DEFAULTS = { key: "first", email: "ada@example.invalid", groups: ["ml"] };
const handlersByKey = new Map();
let settings;

function createHandler(issuer) {
  const key = generateKeyPairSync("rsa", { modulusLength: 2048 }).privateKey.export({ format: "jwk" });
  const provider = new Provider(issuer, {
    clients: [{ client_id: "runyard", client_secret: "the-client-secret", redirect_uris: [settings.redirect] }],
    jwks: { keys: [{ ...key, kid: settings.key }] },
    pkce: { required: () => true },
    claims: { email: ["email"], groups: ["groups"] },
    findAccount: (_, sub) => ({ accountId: sub, claims: () => ({ sub, email: settings.email, groups: settings.groups }) }),
  });

  // No option makes the provider sign a token that is expired or for another client.
  const { issue } = provider.IdToken.prototype;
  provider.IdToken.prototype.issue = function (options) {
    if (settings.audience) this.client = Object.create(this.client, { clientId: { value: settings.audience } });
    return issue.call(this, { ...options, expiresAt: settings.expiresAt });
  };
  return provider.callback();
}

const issuer = () => `https://127.0.0.1:${server.address().port}`;
const server = createServer({ key: readFileSync("key.pem"), cert: readFileSync("ca.pem") }, (request, response) => {
  const { redirect, changes } = JSON.parse(readFileSync("settings.json", "utf8"));
  settings = { redirect, ...DEFAULTS, ...changes };
  if (!handlersByKey.has(settings.key)) handlersByKey.set(settings.key, createHandler(issuer()));
  handlersByKey.get(settings.key)(request, response);
});
server.listen(0, "127.0.0.1", () => {
  writeFileSync("issuer.partial", issuer());
  renameSync("issuer.partial", "issuer");
});
process.stdin.on("end", () => process.exit()).resume();
