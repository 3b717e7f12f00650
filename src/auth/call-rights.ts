/**
 * The privilege that each class of call requires. net/methods.ts assigns each method a class, and guard.ts checks every
 * call.
 *
 * These requirements apply only if the port uses TLS or authentication is enabled. Otherwise all calls are allowed.
 */
import { METHODS } from "../net/methods.ts";
import type { PrivilegeClass } from "../net/declaration.ts";

/** The privilege level that a call requires, from lowest to highest. */
export type PrivilegeLevel = "anybody" | "user" | "root" | "server";

/** The privilege that each kind of call requires, with and without authentication. A higher level includes the lower ones. */
export const REQUIRED_PRIVILEGES = {
  /** Status calls and login. */
  open: { authenticated: "anybody", otherwise: "anybody" },
  /** Reads or writes keys. The roles of the user decide about each key. */
  keys: { authenticated: "user", otherwise: "anybody" },
  /** Calls that affect all keys but reveal none. Kubernetes must be able to compact with any client certificate. */
  history: { authenticated: "root", otherwise: "anybody" },
  /** Changes the cluster or its users, or reads everything at once. */
  cluster: { authenticated: "root", otherwise: "root" },
  /** Raft RPCs between peers, which can overwrite any state. */
  raft: { authenticated: "server", otherwise: "server" },
} as const satisfies Readonly<
  Record<PrivilegeClass, { readonly authenticated: PrivilegeLevel; readonly otherwise: PrivilegeLevel }>
>;

/** The kind of each method, by path. */
export const CALL_KIND_BY_PATH: ReadonlyMap<string, PrivilegeClass> = new Map(
  Array.from(METHODS, ([path, { rights }]) => [path, rights]),
);
