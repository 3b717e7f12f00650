/** What release 9f757db6 adds to the meaning of log entries. */
import type { Command } from "../../../../src/engine/kv/commands/command.ts";
import { singleKeyDeleteOperation } from "../../../../src/net/requests/request-format.ts";
import { auth, IDS, put } from "./commands.ts";
import type { LOGS } from "./logs.ts";

const raiseTo = (version: number): Command => ({
  kind: "clusterInfo",
  change: { kind: "version", version },
  ...IDS,
});
const deletion = (key: string): Command => ({
  kind: "operation",
  operation: singleKeyDeleteOperation(key),
  request: { clientId: 1, requestId: 1 },
  routed: null,
});
const ENABLING: readonly Command[] = [
  auth({ kind: "addUser", user: "root", passwordHash: "hash" }),
  auth({ kind: "grantRole", user: "root", role: "root" }),
  auth({ kind: "enable", tokenKey: "key" }),
];

export const VERSION_5_LOGS: typeof LOGS = {
  "version 5 retires the token key": [raiseTo(4), ...ENABLING, raiseTo(5)],
  "a token key of version 5 stays": [raiseTo(5), ...ENABLING, raiseTo(5)],
  "a deletion is a retry only for the same key": [
    raiseTo(5),
    put("a", 1),
    put("b", 1),
    deletion("a"),
    put("a", 2),
    deletion("a"),
    deletion("b"),
  ],
};
