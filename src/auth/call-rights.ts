/**
 * The privilege that each class of call requires. net/methods.ts assigns each method a class, and admit.ts checks every
 * call.
 */
import { METHODS } from "../net/methods.ts";
import type { PrivilegeClass } from "../net/declaration.ts";

/** The privilege level that a call requires, from lowest to highest. */
export type PrivilegeLevel = "anybody" | "user" | "root" | "server";

/** The privilege that each kind of call requires, with and without authentication. A higher level includes the lower ones. */
export const REQUIRED_PRIVILEGES = {
  /** Status calls and login. */
  open: { authenticated: "anybody", otherwise: "anybody" },
  /** Calls that read or write keys. Each key is also checked against the user's roles. */
  keys: { authenticated: "user", otherwise: "anybody" },
  /**
   * Calls that affect all keys but reveal none, such as Compact. They require root only while authentication is
   * enabled. Always requiring root would break Kubernetes, which calls Compact with a certificate that does not name
   * root.
   */
  history: { authenticated: "root", otherwise: "anybody" },
  /** Calls that change the cluster or its users, or that read the whole store. */
  cluster: { authenticated: "root", otherwise: "root" },
  /** Raft RPCs between peers, which can overwrite any state. */
  raft: { authenticated: "server", otherwise: "server" },
} as const satisfies Readonly<
  Record<PrivilegeClass, { readonly authenticated: PrivilegeLevel; readonly otherwise: PrivilegeLevel }>
>;

/** Maps each gRPC method path to the method's privilege class. */
export const PRIVILEGE_CLASS_BY_PATH: ReadonlyMap<string, PrivilegeClass> = new Map(
  Array.from(METHODS, ([path, { requiredPrivilege }]) => [path, requiredPrivilege]),
);
