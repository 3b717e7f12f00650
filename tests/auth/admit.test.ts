/** Walks every combination of the inputs of `admit`, and checks the rules at the top of its file (B15). */
import { expect } from "bun:test";
import {
  admit,
  checkRights,
  isClientCall,
  type AccessSettings,
  type Caller,
  type PortKind,
  type Stage,
} from "../../src/auth/admit.ts";
import type { MethodDeclaration } from "../../src/net/declaration.ts";
import { METHODS, RPC } from "../../src/net/methods.ts";
import { longTest } from "../long-test.ts";

const BOOLEANS = [false, true];

/** The type makes the compiler fail if an input is added and not listed. */
function combinations<T extends object>(values: { readonly [K in keyof T]-?: readonly T[K][] }): T[] {
  return Object.entries<readonly unknown[]>(values).reduce<object[]>(
    (all, [name, choices]) => all.flatMap((each) => choices.map((value) => ({ ...each, [name]: value }))),
    [{}],
  ) as T[];
}

const SETTINGS = combinations<AccessSettings>({
  needsMemberProof: ["always", "withAuth", "whileAlone"],
  reservesAdminForRoot: BOOLEANS,
  requiresAuth: BOOLEANS,
});

const STAGES = combinations<Stage>({
  phase: ["waiting", "starting", "serving"],
  isFetchingUsers: BOOLEANS,
  refusesClients: ["nowhere", "atClientPorts", "everywhere"],
  isAuthEnabled: BOOLEANS,
  isAlone: BOOLEANS,
});

const CALLERS = combinations<Caller>({
  identity: ["anonymous", "invalid", "unknownUser", "user", "root", "member"],
  sender: ["client", "member", "relay", "unproven"],
  isStranger: BOOLEANS,
  hasServerCertificate: BOOLEANS,
  passesClientPorts: BOOLEANS,
  usesJson: BOOLEANS,
  hasWaited: BOOLEANS,
  // Only a member or frontend can prove the identity "member", and it is no stranger.
}).filter(
  ({ identity, sender, isStranger }) => identity !== "member" || (sender === "member" && !isStranger),
);

const PORTS: readonly PortKind[] = ["peer", "client", "http", "frontend"];

interface Situation {
  readonly settings: AccessSettings;
  readonly port: PortKind;
  readonly stage: Stage;
  readonly caller: Caller;
  readonly method: MethodDeclaration;
}

/** Whether the handler runs, and its own check of the rights passes too. */
function isServed(
  it: Situation,
  { port = it.port, stage = it.stage, caller = it.caller, method = it.method }: Partial<Situation> = it,
): boolean {
  const { settings } = it;
  return (
    admit(settings, port, stage, caller, method).kind === "serve" &&
    checkRights(settings, stage, caller, method).kind === "serve"
  );
}

function hasProof({ sender }: Caller): boolean {
  return sender === "member" || sender === "relay";
}

function isOpen({ requiredPrivilege }: MethodDeclaration): boolean {
  return requiredPrivilege === "open";
}

function isBetweenMembers({ requiredPrivilege }: MethodDeclaration): boolean {
  return requiredPrivilege === "raft";
}

/** Returns a function that changes an input. It caches its results, because the walk has millions of steps. */
function changing<T extends object>(change: Partial<T>): (input: T) => T {
  const cache = new Map<T, T>();
  const apply = (input: T): T => ({ ...input, ...change });
  return (input) => cache.getOrInsertComputed(input, apply);
}

const SERVING = { phase: "serving", isFetchingUsers: false, refusesClients: "nowhere" } as const;
const whenServing = changing<Stage>(SERVING);
const asNoStranger = changing<Caller>({ isStranger: false });
const withClientUsage = changing<Caller>({ hasServerCertificate: false });
const withoutRelay = changing<Caller>({ sender: "client" });

/** Each must hold for every call that is served. */
const RULES_FOR_SERVED: Record<string, (it: Situation) => boolean> = {
  "2: a given secret or peer CA is demanded, except that a joining server may ask for the commit index": (
    it,
  ) =>
    !isBetweenMembers(it.method) ||
    it.settings.needsMemberProof !== "always" ||
    it.caller.identity === "member" ||
    (it.method === RPC.KeyValueStore.ReadIndex && it.caller.hasServerCertificate),
  "2: a Claim, which can stop a member, needs the proof of a Raft message": (it) =>
    it.method !== RPC.KeyValueStore.Claim || isServed(it, { method: RPC.KeyValueStore.AppendEntries }),
  "2: only a peer port serves the calls between members": (it) =>
    !isBetweenMembers(it.method) || it.port === "peer",
  "3: without a proof, a peer port gives no more than a client port, unless it takes Raft messages from the caller":
    (it) => {
      const { caller, method, stage } = it;
      if (it.port !== "peer" || hasProof(caller) || isBetweenMembers(method)) return true;
      if (isOpen(method) && method !== RPC.Auth.Authenticate) return true;
      // The agent of a standby claims its cluster at a peer port, while the client ports wait for that.
      const atClientPort = stage.refusesClients === "atClientPorts" ? whenServing(stage) : stage;
      return (
        (caller.passesClientPorts && isServed(it, { stage: atClientPort, port: "client" })) ||
        isServed(it, { caller: asNoStranger(caller), method: RPC.KeyValueStore.AppendEntries })
      );
    },
  "4: an earlier stage allows no more than a later one": (it) =>
    isServed(it, { stage: whenServing(it.stage) }),
  "4: a member without files, or without its users, serves no client": ({ stage, method }) =>
    !isClientCall(method) || (stage.phase !== "waiting" && !stage.isFetchingUsers),
  "5: the usages of a certificate alone give nothing but the commit index": (it) =>
    !it.caller.hasServerCertificate ||
    it.method === RPC.KeyValueStore.ReadIndex ||
    isServed(it, { caller: withClientUsage(it.caller) }),
  "6: a relay adds no rights to those of its client at a client port": (it) =>
    it.caller.sender !== "relay" ||
    isBetweenMembers(it.method) ||
    isOpen(it.method) ||
    isServed(it, { stage: whenServing(it.stage), port: "client", caller: withoutRelay(it.caller) }),
  "with authentication, only a user that exists gets more than a status": ({ stage, caller, method }) =>
    !stage.isAuthEnabled ||
    isOpen(method) ||
    isBetweenMembers(method) ||
    caller.identity === "member" ||
    caller.identity === "root" ||
    (caller.identity === "user" && method.requiredPrivilege === "keys"),
  "a client without a certificate at a port for logins gets nothing without one": ({
    stage,
    caller,
    method,
  }) => !caller.isStranger || stage.isAuthEnabled || !isClientCall(method) || isOpen(method),
};

/** No working cluster is locked out: each must hold for every call that is not served. */
const RULES_FOR_UNSERVED: Record<string, (it: Situation) => boolean> = {
  "a member's calls to its peers are served in every stage": ({ port, caller, method }) =>
    !(isBetweenMembers(method) && port === "peer" && caller.identity === "member"),
  "members without a common proof replicate": ({ settings, port, stage, caller, method }) =>
    !(isBetweenMembers(method) && port === "peer") ||
    caller.isStranger ||
    stage.isAlone ||
    settings.needsMemberProof === "always" ||
    (settings.needsMemberProof === "withAuth" && stage.isAuthEnabled),
  "status calls are served in every stage": ({ port, caller, method }) =>
    isClientCall(method) || isBetweenMembers(method) || (port === "http" && !caller.usesJson),
  "a member that serves lets root in at its client port": ({ settings, port, stage, caller, method }) =>
    !(port === "client" && caller.identity === "root" && isClientCall(method)) ||
    stage.phase !== "serving" ||
    stage.isFetchingUsers ||
    stage.refusesClients !== "nowhere" ||
    (!stage.isAuthEnabled && (settings.requiresAuth || caller.isStranger)),
};

/** Methods that agree in all of this cannot be told apart by the rules. It includes whether members relay them. */
function kindOf(method: MethodDeclaration): string {
  const { requiredPrivilege, check, frontend, isNative, service } = method;
  const settings = {
    needsMemberProof: "whileAlone",
    reservesAdminForRoot: false,
    requiresAuth: true,
  } as const;
  const stage = { ...SERVING, isAuthEnabled: false, isAlone: false };
  const caller = { ...(CALLERS[0] as Caller), sender: "unproven" } as const;
  const isSpecial = [RPC.KeyValueStore.ReadIndex, RPC.KeyValueStore.Claim, RPC.Auth.Authenticate];
  return [
    requiredPrivilege,
    check === "atStart",
    frontend === undefined,
    isNative && service !== "FrontEnd",
    isClientCall(method),
    admit(settings, "peer", stage, caller, method).kind,
    isSpecial.indexOf(method as never),
  ].join();
}

function listOf(rules: Record<string, (it: Situation) => boolean>) {
  return Object.entries(rules).map(([name, holds]) => ({ name, holds }));
}

longTest(
  "B15: the rules of access hold for every combination of settings, port, stage, caller and method",
  () => {
    const methods = [...new Map(METHODS.values().map((method) => [kindOf(method), method])).values()];
    const [forServed, forUnserved] = [listOf(RULES_FOR_SERVED), listOf(RULES_FOR_UNSERVED)];
    const violations = new Map<string, object>();
    const counts = { served: 0, unserved: 0 };
    for (const method of methods)
      for (const settings of SETTINGS)
        for (const port of PORTS)
          for (const stage of STAGES)
            for (const caller of CALLERS) {
              const it = { settings, port, stage, caller, method };
              const served = isServed(it);
              counts[served ? "served" : "unserved"] += 1;
              for (const { name, holds } of served ? forServed : forUnserved)
                if (!holds(it) && !violations.has(name)) violations.set(name, { ...it, method: method.path });
            }
    expect(Object.fromEntries(violations)).toEqual({});
    expect(Math.min(counts.served, counts.unserved)).toBeGreaterThan(1_000_000);
  },
);
