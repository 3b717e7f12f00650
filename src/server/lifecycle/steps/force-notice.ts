/**
 * Announces to the peers that this member is forcing a new cluster. If several members try that at once, the
 * announcements ensure that only one succeeds (model/force-guard.ts).
 */
import { remoteFileChunkReader } from "../../../api/peer/member-files.ts";
import { RaftKvError } from "../../../base/errors.ts";
import { pause } from "../../../base/clock.ts";
import type { FormerCluster } from "../../../engine/storage/recovery/forced-cluster.ts";
import { encodeTextRecord } from "../../../engine/storage/text-record.ts";
import type { MemberComponents } from "../../options.ts";
import {
  FORCED_START_ANNOUNCEMENT_FILE,
  type ForcedStartAnnouncement,
  readPeerJsonFile,
} from "../facts/survey.ts";
import { type MemberSetupContext, serveRpcsDuringStartup } from "./new-server.ts";

/** How long to wait for this pod's DNS name to be updated. Kubernetes caches a name for 30 s. */
const DNS_UPDATE_TIMEOUT_MS = 35_000;
const DNS_POLL_INTERVAL_MS = 1000;

/**
 * Opens the ports to tell peers that this member is forcing a new cluster. If `mayBePod` is set, also waits until the
 * member is reachable under its own DNS name, because a restarted pod has a new IP address. Rejects with RaftKvError
 * "io" if a port cannot be opened.
 */
export async function announceForceNewClusterToPeers(
  server: MemberSetupContext & MemberComponents,
  former: FormerCluster,
  notice: ForcedStartAnnouncement,
  mayBePod: boolean,
): Promise<void> {
  const { listeningPorts, addresses, authenticator, system } = server;
  if (former.otherMembers.length === 0) return;
  const ReadFile = async (request: { clusterId: string; name: string }): Promise<{ data: Uint8Array }> => {
    if (request.clusterId !== former.clusterId || request.name !== FORCED_START_ANNOUNCEMENT_FILE)
      throw new RaftKvError("unavailable", `server ${notice.id} is forcing a new cluster`);
    return { data: encodeTextRecord(JSON.stringify(notice)) };
  };
  await serveRpcsDuringStartup(server, listeningPorts, { ReadFile }, () => "is forcing a new cluster");
  if (!mayBePod) return;
  const { clock } = system;
  for (
    const endMs = clock.nowMs() + DNS_UPDATE_TIMEOUT_MS;
    clock.nowMs() < endMs;
    await pause(clock, DNS_POLL_INTERVAL_MS)
  ) {
    using own = remoteFileChunkReader(
      authenticator.privilegedDialer,
      addresses.advertisedAddress(former.localMember),
      former.clusterId,
    );
    if (
      (await readPeerJsonFile<ForcedStartAnnouncement>(own.source, FORCED_START_ANNOUNCEMENT_FILE))?.id ===
      notice.id
    )
      return;
  }
}
