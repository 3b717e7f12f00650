/**
 * Announces that this member is forcing a new cluster, so that only one of several such members succeeds
 * (model/force-guard.ts).
 */
import { remoteSource } from "../../../api/peer/member-files.ts";
import { RaftKvError } from "../../../base/errors.ts";
import { pause } from "../../../base/clock.ts";
import type { FormerCluster } from "../../../engine/storage/recovery/forced-cluster.ts";
import { encodeTextRecord } from "../../../engine/storage/text-record.ts";
import type { MemberProcess } from "../../options.ts";
import { FORCE_NOTICE, type ForceNotice, readRecord } from "../facts/survey.ts";
import { type NewServer, serveWaiting } from "./new-server.ts";

/** How long to wait for this pod's DNS name to be updated. Kubernetes caches a name for 30 s. */
const DNS_UPDATE_TIMEOUT_MS = 35_000;
const POLL_MS = 1000;

/**
 * Opens the ports to tell peers that this member is forcing a new cluster. A pod has a new IP address after each start,
 * so with `mayBePod` this also waits until its DNS name leads here. Rejects like `serveWaiting`.
 */
export async function announceForce(
  server: NewServer & MemberProcess,
  former: FormerCluster,
  notice: ForceNotice,
  mayBePod: boolean,
): Promise<void> {
  const { openPorts, addresses, authenticator, system } = server;
  if (former.others.length === 0) return;
  const ReadFile = async (request: { clusterId: string; name: string }): Promise<{ data: Uint8Array }> => {
    if (request.clusterId !== former.clusterId || request.name !== FORCE_NOTICE)
      throw new RaftKvError("unavailable", `server ${notice.id} is forcing a new cluster`);
    return { data: encodeTextRecord(JSON.stringify(notice)) };
  };
  await serveWaiting(server, openPorts, { ReadFile }, () => "is forcing a new cluster");
  if (!mayBePod) return;
  const { clock } = system;
  for (
    const endMs = clock.nowMs() + DNS_UPDATE_TIMEOUT_MS;
    clock.nowMs() < endMs;
    await pause(clock, POLL_MS)
  ) {
    using own = remoteSource(authenticator.asServer, addresses.advertised(former.own), former.clusterId);
    if ((await readRecord<ForceNotice>(own.source, FORCE_NOTICE))?.id === notice.id) return;
  }
}
