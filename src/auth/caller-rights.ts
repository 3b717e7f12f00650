import { decodeUtf8OrNull } from "../base/byte-string.ts";
import type { AuthState } from "../engine/kv/auth/auth-state.ts";
import { FULL_ACCESS } from "../engine/kv/auth/permission.ts";
import type { AuthGuard } from "./guard.ts";
import { cachedIdentityOf, type CallWithCallerInfo } from "./identity.ts";
import type { CallerRights } from "../net/wire/wire.ts";
import { RPC } from "../net/methods.ts";

/** Returns the reply to WhoAmI. The reply is only informational: every later call is authorized separately. */
export function callerRights(call: CallWithCallerInfo, guard: AuthGuard, auth: AuthState): CallerRights {
  const mayManage = guard.mayCallMethod(call, RPC.FrontEnd.TransferLeadership.path);
  const mayUseKeys = guard.mayCallMethod(call, RPC.FrontEnd.Get.path);
  const identity = cachedIdentityOf(call);
  const user = identity.kind === "user" ? identity.name : "";
  const rolePermissions = auth.permissionsGrantedTo(user);
  const granted = mayManage || !auth.isEnabled ? [FULL_ACCESS] : rolePermissions;
  const permissions = (mayUseKeys ? granted : []).map(({ range, access }) => {
    return { start: Buffer.from(range.start, "latin1"), end: Buffer.from(range.end ?? "", "latin1"), access };
  });
  return { authEnabled: auth.isEnabled, user: decodeUtf8OrNull(user) ?? user, mayManage, permissions };
}
