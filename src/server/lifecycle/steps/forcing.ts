/** What --force-new-cluster (server/lifecycle/facts/force-mark.ts) means for the start of the survivor, and for members that it has left behind. */
import type { Logger } from "../../../base/observability/logger.ts";
import type { Authenticator } from "../../../auth/identity.ts";
import { nullIfExpected } from "../../../base/errors.ts";
import { nextPoll, type Clock } from "../../../engine/node/clock.ts";
import type { Node } from "../../../engine/node/node.ts";
import type { Member } from "../../../engine/raft/entry.ts";
import { serverFiles } from "../../../engine/storage/server-files.ts";
import type { FileSystem } from "../../../engine/storage/fs/file-system.ts";
import { hasDamagedState } from "../../../engine/storage/rebuild/damage.ts";
import { takeLock } from "../../../engine/storage/server-storage.ts";
import { probe } from "../../../net/probe.ts";
import { ForceMark, forceNewCluster, type ForcedStart } from "../facts/force-mark.ts";
import { checkPeer, sendClaim } from "../../../api/peer/peer-check.ts";
import type { Addresses } from "../../../client/addresses.ts";
import { offerIntent } from "../../membership/recovery/rival-forces.ts";
import { createServer } from "./creation.ts";
import type { NewServer } from "./new-server.ts";
import type { Creation, ServerOptions } from "../../options.ts";
import { LeftBehindError } from "../../../engine/storage/refusal.ts";

const POLL_MS = 1000;
/** A leader asks at every so many polls. */
const LEADER_POLLS = 5;
const STATUS_TIMEOUT_MS = 1000;

/** These begin with an empty directory. A conversion of other files has data to survive with. */
const WITHOUT_OWN_DATA: ReadonlySet<Creation["kind"]> = new Set(["bootstrap", "join", "rejoin"]);

/**
 * Repeats an earlier refusal of the flag. A start without the flag ends the refusal here, because a damaged member may never get to open
 * its files. Rejects with RaftKvError "failedPrecondition".
 */
export async function heedRefusal(
  fs: FileSystem,
  { stateDirectory, id, forced }: Pick<ServerOptions, "stateDirectory" | "id" | "forced">,
): Promise<void> {
  const mark = new ForceMark(fs, stateDirectory, id);
  if (forced !== null) return mark.repeatRefusal();
  const files = serverFiles(stateDirectory, id);
  if ((await mark.refusal()) === "" || !fs.exists(files.lock)) return;
  const lock = await takeLock(fs, files, id);
  await mark.clear().finally(() => lock.release());
}

/** Prepares the files for a start with --force-new-cluster. Rejects as createServer and forceNewCluster. */
export async function createOrForce(
  server: NewServer & { readonly log: Logger },
  creation: Creation | null,
  { bump }: ForcedStart,
  stop: AbortSignal,
): Promise<void> {
  const { fs, stateDirectory, id, log } = server;
  const mark = new ForceMark(fs, stateDirectory, id);
  const bringsNoData = creation !== null && WITHOUT_OWN_DATA.has(creation.kind);
  const files = serverFiles(stateDirectory, id);
  const isDamaged = await hasDamagedState(fs, files);
  if (bringsNoData && !isDamaged && !fs.exists(files.stateFile)) {
    // The flags of a new member may be a copy of the survivor's.
    log.warn(`--force-new-cluster is ignored, because ${stateDirectory} has no data`);
    await mark.set();
    return createServer(server, creation, stop);
  }
  if (creation !== null && !(bringsNoData && isDamaged)) await createServer(server, creation, stop);
  if (!mark.admitsFlag(log)) return;
  await forceNewCluster(server, mark, bump, log, server.system.randomId(), (former, intent) =>
    offerIntent(server, former, intent),
  );
}

interface OldMember {
  readonly clock: Clock;
  readonly node: Pick<Node, "status">;
  readonly addresses: Addresses;
  readonly authenticator: Authenticator;
  readonly clusterId: string;
}

/**
 * Rejects with RaftKvError "failedPrecondition" when another member has forced a new cluster (B7). Resolves when `stop` is aborted.
 * Members that return together would otherwise elect a leader, and serve old data to clients that still list them. A follower leaves
 * the question to its leader.
 */
export async function untilClusterReplaced(server: OldMember, stop: AbortSignal): Promise<void> {
  for (let polls = 0; !stop.aborted; polls += 1) {
    const { id, leaderId, configuration } = server.node.status();
    if (leaderId === null || (leaderId === id && polls % LEADER_POLLS === 0)) {
      const others = configuration.filter((member) => member.id !== id);
      await Promise.all(others.map((member) => refuseSurvivor(server, member)));
    }
    await nextPoll(server.clock, POLL_MS);
  }
}

/** Any other server at the address of the member gets a claim (claims.ts). */
async function refuseSurvivor(
  { node, addresses, authenticator, clusterId }: OldMember,
  member: Member,
): Promise<void> {
  const address = addresses.reached(member);
  if ((await probe(authenticator.dialer, address, member.id, clusterId, STATUS_TIMEOUT_MS)).kind !== "other")
    return;
  const answer = await checkPeer(authenticator, address).catch(nullIfExpected);
  if (answer?.formerClusters?.includes(clusterId) !== true) {
    await sendClaim({ authenticator, addresses }, clusterId, node.status().configuration, member);
    return;
  }
  throw new LeftBehindError(
    `the server at ${address} has replaced cluster ${clusterId} with --force-new-cluster, so this member stops. Its files may have ` +
      "writes that the new cluster lacks",
  );
}
