import type { AuthChange } from "../../engine/kv/auth/auth-change.ts";
import { ACCESS } from "../../engine/kv/auth/permission.ts";
import { keysWithPrefix } from "../../engine/kv/key-range.ts";
import type { DirectClient } from "./direct-client.ts";

const MAX_PAUSE_US = 400_000;

/** Changes users and roles at random, among so few that many changes are refused. */
export async function administrate(client: DirectClient): Promise<void> {
  const { random } = client.cluster;
  while (await client.sleep(random.int(1, MAX_PAUSE_US))) {
    const [user, role] = [random.pick(["root", "ann", "bob"]), random.pick(["root", "reader", "writer"])];
    const range = keysWithPrefix(random.pick(["a", "b"]));
    const secret = `${random.int(1, 1000)}`;
    const change = random.pick<AuthChange>([
      { kind: "addUser", user, passwordHash: secret },
      { kind: "setPassword", user, passwordHash: random.chance(0.5) ? secret : null },
      { kind: "deleteUser", user },
      { kind: "grantRole", user, role },
      { kind: "grantRole", user: "root", role: "root" },
      { kind: "revokeRole", user, role },
      { kind: "addRole", role },
      { kind: "deleteRole", role },
      { kind: "grantPermission", role, range, access: random.pick(ACCESS) },
      { kind: "revokePermission", role, range },
      { kind: "enable", tokenKey: secret },
      { kind: "disable" },
    ]);
    await client.route({ kind: "auth", change, request: null, routed: null });
  }
}
