/**
 * Who may make each kind of call. net/methods.ts gives every method its kind, and guard.ts checks every call.
 *
 * All of it applies once a port uses TLS or authentication is enabled. Until then, anybody may call everything.
 */
import { METHODS } from "../net/methods.ts";
import type { Kind } from "../net/declaration.ts";

/** The least that a caller must be, once authentication is enabled. */
export type Caller = "anybody" | "user" | "root" | "server";

/** Kinds of calls, and who may make them. Whoever comes later in the list above may do what the earlier ones may. */
export const KINDS = {
  /** Tells how the cluster is, or lets a user log in. */
  open: { authenticated: "anybody", otherwise: "anybody" },
  /** Reads or writes keys. The roles of the user decide about each key. */
  keys: { authenticated: "user", otherwise: "anybody" },
  /** Concerns all keys at once, but tells nothing of them. Kubernetes compacts their history with any certificate. */
  history: { authenticated: "root", otherwise: "anybody" },
  /** Changes the cluster or its users, or reads everything at once. */
  cluster: { authenticated: "root", otherwise: "root" },
  /** Raft's own. With one of them, a caller can change everything. */
  raft: { authenticated: "server", otherwise: "server" },
} as const satisfies Readonly<Record<Kind, { readonly authenticated: Caller; readonly otherwise: Caller }>>;

/** The kind of each method, by path. */
export const CALLS: ReadonlyMap<string, Kind> = new Map(
  Array.from(METHODS, ([path, { rights }]) => [path, rights]),
);
