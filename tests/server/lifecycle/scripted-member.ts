/** Runs the two loops of member 0 among scripted peers, without an engine. */
import { afterAll, beforeAll, spyOn } from "bun:test";
import { assert } from "../../../src/base/assert.ts";
import { defaultConfig } from "../../../src/base/config/config.ts";
import type { ServerIdentity } from "../../../src/engine/storage/identity.ts";
import { createServerStorage } from "../../../src/engine/storage/server-storage.ts";
import { readIdentities } from "../../../src/engine/storage/state-file.ts";
import { MEMBER_STARTING_ERROR_REASON } from "../../../src/routing/calls/server-clients.ts";
import { GrpcError, STATUS } from "../../../src/net/grpc/status.ts";
import { callMemberOnce } from "../../../src/net/probe.ts";
import * as files from "../../../src/server/files.ts";
import { createClaimRpcHandler } from "../../../src/server/lifecycle/facts/callers.ts";
import { readLocalState } from "../../../src/server/lifecycle/facts/read-local.ts";
import { startMember } from "../../../src/server/lifecycle/member-loop.ts";
import type { FilesCondition, OwnFilesState } from "../../../src/server/lifecycle/model/facts.ts";
import {
  type AutoJoinIntent,
  type BootstrapStep,
  NO_CLUSTER_TOKEN_OR_BACKUP,
  type ManualMembershipIntent,
  EXISTING_FILES_ONLY_INTENT,
} from "../../../src/server/lifecycle/model/intent.ts";
import { LifecycleLoopWhileServing } from "../../../src/server/lifecycle/serving-loop.ts";
import { StartingMember } from "../../../src/server/lifecycle/starting-member.ts";
import type { ServerOptions } from "../../../src/server/options.ts";
import type { LifecycleHookDependencies } from "../../../src/server/server.ts";
import { type ScriptedPeers, voters } from "./steps/scripted-peers.ts";

export const CONTACTS: readonly string[] = ["m1:2380", "m2:2380"];
export const IDENTITY: ServerIdentity = { clusterId: "c", serverId: 0, members: voters(0, 1, 2) };
export const BOOTSTRAP: BootstrapStep = {
  kind: "bootstrap",
  id: 0,
  members: voters(0, 1, 2),
  flagNamesForMismatchError: "flags",
};
export const ALONE: BootstrapStep = { ...BOOTSTRAP, members: voters(0) };
export const AUTOMATIC: AutoJoinIntent = {
  kind: "automatic",
  self: { name: "m0", address: "m0:2380", url: "http://m0:2380" },
  peers: { initialMembers: async () => [], at: () => null, ordinalOf: () => null },
  platform: null,
  recoveryOrderText: "",
  origin: NO_CLUSTER_TOKEN_OR_BACKUP,
};

/** What the identity shows of the way in which member 0 has got its files from the scripted cluster. */
export const REJOINED = { clusterId: "c", incarnation: 20 };
export const JOINED = { clusterId: "c", members: [] };

type Start = (
  peers: ScriptedPeers,
  intent: Partial<ManualMembershipIntent> | AutoJoinIntent,
) => Promise<Partial<ServerIdentity> & { readonly condition: FilesCondition }>;

class WouldServe extends Error {}

/** Returns a start that ends where the member would open its files, and describes them. Call it at the top of a test file. */
export function startsWithoutServing(): Start {
  const spies = new DisposableStack();
  beforeAll(() => {
    spies
      .use(spyOn(files, "openMemberFiles"))
      .mockImplementation((_, condition) => Promise.reject(new WouldServe(condition)));
  });
  afterAll(() => spies.dispose());
  return async (peers, intent) => {
    const end = await startMember(optionsOf(peers, intent)).catch((error: unknown) => error);
    if (!(end instanceof WouldServe)) throw end;
    const [identity] = await readIdentities(peers.server.fs, "/state");
    return { ...identity, condition: end.message as FilesCondition };
  };
}

interface Serving {
  readonly health: { leaderLastSeenAtMs: number | null };
  readonly incidents: { readonly recoveryAdvice: string | null | undefined };
  readonly running: Promise<string | null>;
  readonly claim: ReturnType<typeof createClaimRpcHandler>;
}

/** Gives the member files, and runs its serving loop. `peers.own` is the status of its node. */
export async function serve(
  peers: ScriptedPeers,
  identity: ServerIdentity = IDENTITY,
  intent: Partial<ManualMembershipIntent> | AutoJoinIntent = {},
): Promise<Serving> {
  const { fs } = peers.server;
  const process = new StartingMember(optionsOf(peers, intent)).getOrCreateComponents(0);
  const local = await createFiles(peers, identity);
  const node = {
    status: () => peers.own,
    termAt: () => 1,
    health: { damagedValueCount: 0, leaderLastSeenAtMs: null as number | null },
    logFeed: { archiveProgress: { statuses: () => [] } },
  };
  const parts = { files: { fs, identity }, node, members: { list: () => [] } };
  const loop = new LifecycleLoopWhileServing(process, local, parts as unknown as LifecycleHookDependencies);
  return {
    health: node.health,
    incidents: process.incidents,
    running: loop.runUntilRestartNeeded(peers.stop),
    claim: createClaimRpcHandler(process, identity, peers.node),
  };
}

/** Calls the member as another one does. Resolves as `outcomeOf`. */
export async function call(
  peers: ScriptedPeers,
  method: "Claim" | "RequestVote" | "Bootstrap" | "Status",
  request: object,
): Promise<unknown> {
  await peers.pass(10);
  return peers.outcomeOf(
    callMemberOnce(peers.server.authenticator.privilegedDialer, "m0:2380", method, request, 1000),
    10,
  );
}

export function optionsOf(
  { server }: ScriptedPeers,
  intent: Partial<ManualMembershipIntent> | AutoJoinIntent,
): ServerOptions {
  return {
    ...server.memberComponents.options,
    system: server.system,
    config: defaultConfig(),
    intent:
      intent.kind === "automatic"
        ? intent
        : { ...EXISTING_FILES_ONLY_INTENT, ownAddresses: ["m0:2380"], ...intent },
  };
}

export async function createFiles(
  { server }: ScriptedPeers,
  identity: ServerIdentity = IDENTITY,
): Promise<OwnFilesState> {
  await createServerStorage(server.fs, "/state", identity);
  const local = await readLocalState(server, EXISTING_FILES_ONLY_INTENT);
  assert(local.kind === "files", "the files were created");
  return local;
}

/** Answers Status as a member that waits with files. */
export function refuseAsStarting(): never {
  throw new GrpcError(STATUS.unavailable, "is starting", [], MEMBER_STARTING_ERROR_REASON);
}
