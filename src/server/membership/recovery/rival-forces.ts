/**
 * Lets one member win when several are forced, as by a shared setting (B10).
 *
 * A member first offers its intent on its port, and then asks the others. So of two members that reach each other, at least one sees the
 * other's intent. It gives up if that one has the better log, or has already decided. Otherwise it waits for that one's decision.
 * Members that could not reach each other in time find each other later, and all but one stop.
 */
import { checkPeer } from "../../../api/peer/peer-check.ts";
import { nullIfExpected, RaftKvError } from "../../../base/errors.ts";
import { askIntent, FORCE_INTENT, type ForceIntent } from "../../lifecycle/model/force-guard.ts";
import { nextPoll, pause } from "../../../engine/node/clock.ts";
import type { Node } from "../../../engine/node/node.ts";
import type { Identity } from "../../../engine/storage/identity.ts";
import type { FormerCluster } from "../../../engine/storage/recovery/forced-cluster.ts";
import { LeftBehindError } from "../../../engine/storage/refusal.ts";
import { markCorrupt, OtherHistoryError } from "../../../engine/storage/recovery/corrupt-mark.ts";
import { serverFiles } from "../../../engine/storage/server-files.ts";
import { encodeTextRecord } from "../../../engine/storage/text-record.ts";
import { askStatus } from "../../../net/probe.ts";
import type { ServerProcess } from "../../options.ts";
import { serveWaiting, type NewServer } from "../../lifecycle/steps/new-server.ts";

/** Kubernetes caches a name for 30 s. */
const STALE_NAME_MS = 35_000;
const POLL_MS = 1000;
const STATUS_TIMEOUT_MS = 1000;

/** Opens the ports, which answer with `intent` until the member serves. Rejects as `serveWaiting`. */
export async function offerIntent(
  server: NewServer,
  former: FormerCluster,
  intent: ForceIntent,
): Promise<void> {
  const { openPorts, options, addresses, authenticator, system } = server;
  if (openPorts === undefined || former.others.length === 0) return;
  const ReadFile = async (request: { clusterId: string; name: string }): Promise<{ data: Uint8Array }> => {
    if (request.clusterId !== former.clusterId || request.name !== FORCE_INTENT)
      throw new RaftKvError("unavailable", `server ${intent.id} is forcing a new cluster`);
    return { data: encodeTextRecord(JSON.stringify(intent)) };
  };
  await serveWaiting(server, openPorts, { ReadFile }, () => "is forcing a new cluster");
  if (options?.autoRejoins !== true) return;
  // A pod has a new IP address after each start. The other members see the intent only when its name leads here.
  const own = addresses.advertised(former.own);
  const endMs = system.clock.nowMs() + STALE_NAME_MS;
  while (system.clock.nowMs() < endMs) {
    if ((await askIntent(authenticator, own, former.clusterId))?.id === intent.id) return;
    await pause(system.clock, POLL_MS);
  }
}

/** Rejects with LeftBehindError if another survivor of the same cluster is ahead. Resolves when this one has further members, or at `stop`. */
export async function yieldToRival(
  { options, authenticator, system }: ServerProcess,
  { clusterId, formerClusters = [] }: Identity,
  node: Pick<Node, "status">,
  stop: AbortSignal,
): Promise<void> {
  const former = formerClusters.at(-1);
  if (former === undefined || options.contacts.length === 0) return;
  const compareWith = async (address: string): Promise<void> => {
    const rival = await askStatus(authenticator.dialer, address, STATUS_TIMEOUT_MS);
    if (rival instanceof RaftKvError || [clusterId, former, ""].includes(rival.clusterId)) return;
    const peer = await checkPeer(authenticator, address).catch(nullIfExpected);
    // Read after the answer, so that two growing logs cannot each seem to be behind.
    const { id, lastLogIndex, configuration } = node.status();
    if (peer?.formerClusters?.at(-1) !== former || configuration.length > 1) return;
    if ((rival.members.length - 1 || rival.lastLogIndex - lastLogIndex || id - rival.id) <= 0) return;
    // Otherwise each restart would serve until it has asked again.
    await markCorrupt(
      system.fileSystem(),
      serverFiles(options.stateDirectory, id),
      new OtherHistoryError(id),
    );
    throw new LeftBehindError(
      `the server at ${address} has replaced cluster ${former} by force, too, so this member stops. Its files may have writes that the other one lacks`,
    );
  };
  while (!stop.aborted && node.status().configuration.length === 1) {
    await Promise.all(options.contacts.map(compareWith));
    await nextPoll(system.clock, POLL_MS);
  }
}
