import { expect, test } from "bun:test";
import type { CallWithCallerInfo } from "../../src/auth/identity.ts";
import { servingGuard } from "./serving-guard.ts";

test("a caller is identified by its token, also if its call was not authorized before", () => {
  const guard = servingGuard({
    isEnabled: true,
    hasUser: () => true,
    isRoot: () => false,
    userForToken: (token) => token,
  });
  const headers: Record<string, string> = { ":path": "/etcdserverpb.KV/Put", token: "ann" };
  const call = { header: (name: string) => headers[name] ?? null, connection: {} };
  expect(guard.identityOf(call as unknown as CallWithCallerInfo)).toEqual({ kind: "user", name: "ann" });
});
