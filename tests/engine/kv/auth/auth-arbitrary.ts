import * as fc from "fast-check";
import type { AuthChange } from "../../../../src/engine/kv/auth/auth-change.ts";
import { ACCESS_TYPES } from "../../../../src/engine/kv/auth/permission.ts";
import type { AuthCommand } from "../../../../src/engine/kv/commands/command.ts";

const user = fc.constantFrom("root", "ann", "b\xc3\xb6b");
const role = fc.constantFrom("root", "reader", "\xc3\xb6");
const passwordHash = fc.constantFrom(null, "hash 1", "hash 2");
const key = fc.constantFrom("a", "b", "b\0", "c", "\xff");
const range = fc.record({ start: key, end: fc.option(key) });
const certificateId = fc.constantFrom("*", "0123456789abcdef0123");
const timeMs = fc.constantFrom(0, 1_800_000_000_000, 1_800_000_000_001);

/** Changes with few different names and ranges, so that many are refused. */
export const authChange: fc.Arbitrary<AuthChange> = fc.oneof(
  fc.record({
    kind: fc.constantFrom("enable" as const, "replaceTokenKey" as const),
    tokenKey: fc.constantFrom("key 1", "key 2"),
  }),
  fc.record({ kind: fc.constant("disable" as const) }),
  fc.record({ kind: fc.constantFrom("addUser" as const, "setPassword" as const), user, passwordHash }),
  fc.record({ kind: fc.constant("deleteUser" as const), user }),
  fc.record({ kind: fc.constantFrom("grantRole" as const, "revokeRole" as const), user, role }),
  fc.record({ kind: fc.constantFrom("addRole" as const, "deleteRole" as const), role }),
  fc.record({
    kind: fc.constant("grantPermission" as const),
    role,
    range,
    access: fc.constantFrom(...ACCESS_TYPES),
  }),
  fc.record({ kind: fc.constant("revokePermission" as const), role, range }),
  fc.record({
    kind: fc.constant("revokeCertificate" as const),
    revocation: fc.record({ id: certificateId, name: user, revokedAtMs: timeMs, expiresAtMs: timeMs }),
  }),
  fc.record({
    kind: fc.constant("unrevokeCertificate" as const),
    revocation: fc.record({ id: certificateId, name: user }),
  }),
);

export function authCommand(change: AuthChange): AuthCommand {
  return { kind: "auth", change, request: null, routed: null };
}
