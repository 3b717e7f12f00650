import { expect, test } from "bun:test";
import { AuthGuard } from "../../src/auth/guard.ts";
import { type CallWithCallerInfo, NO_CREDENTIALS_AUTHENTICATOR } from "../../src/auth/identity.ts";

test("a caller is identified by its token, also if its call was not authorized before", () => {
  const guard = new AuthGuard({
    isEncrypted: false,
    getAuthState: () => ({ isEnabled: true, isRoot: () => false, userForToken: (token) => token }),
    authenticator: NO_CREDENTIALS_AUTHENTICATOR,
  });
  const headers: Record<string, string> = { ":path": "/etcdserverpb.KV/Put", token: "ann" };
  const call = { header: (name: string) => headers[name] ?? null, connection: {} };
  expect(guard.identityOf(call as unknown as CallWithCallerInfo)).toEqual({ kind: "user", name: "ann" });
});
