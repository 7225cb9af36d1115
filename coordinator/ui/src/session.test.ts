import assert from "node:assert/strict";
import { test } from "node:test";
import { readableProject, type Session } from "./session";

const user = (...names: string[]): Session => ({ principal: "vera", projects: names.map((name) => ({ name, role: "viewer" })) });

test("a login leads to a project that the user may read", () => {
  const users = [user("audio", "speech"), user("audio", "vision"), user("audio", "default"), user(), { ...user("default"), cluster_role: "viewer" as const }];
  assert.deepEqual(users.map((session) => readableProject(session, "speech")), ["speech", "audio", "default", "speech", "speech"]);
});
