/** The operator makes the usual mistakes with backups. Each must be refused, or be reported to the operator or the clients. */
import { ProtoFields } from "../../base/protobuf/proto-fields.ts";
import { encodeMessage } from "../../base/protobuf/message-writer.ts";
import { MIN_DISTANCE_OF_FOREIGN_REVISION } from "../../api/etcd/watch/watch-service.ts";
import { ClientStream } from "../../net/grpc/client/client-stream.ts";
import { frameMessage } from "../../net/grpc/message.ts";
import { GrpcError } from "../../net/grpc/status.ts";
import { RpcClient } from "../../net/rpc-client.ts";
import { hasRoomForLargeAnswers } from "../checks/memory-waits.ts";
import { check } from "../checks/violation.ts";
import { grpcPathForMethod } from "../world/clients/etcd-call.ts";
import {
  etcdRequest,
  nestedField,
  parseResponseHeader,
  type SimEtcdRequest,
} from "../world/clients/etcd-messages.ts";
import { parseWatchMessage } from "../world/clients/watch-messages.ts";
import type { WorkloadClients } from "./clients.ts";
import { killClusterAndResetExpectations, restoreSiteFromBackup } from "./disasters.ts";
import { requireAllWritesServed } from "./file-copies.ts";
import type { SimMachine } from "./machine.ts";
import type { ClusterSite } from "./site.ts";

/** Longer than a member waits for a leader. */
const STREAM_TIMEOUT_MS = 10_000;

/** Restores a backup, and then puts back the former volumes. A watcher that knows a restored revision must be told (rule B2). */
export async function takeRestoreBack(site: ClusterSite, clients: WorkloadClients): Promise<void> {
  const { machines, ledgerOfWrites, environment } = site;
  await requireAllWritesServed(site, clients);
  const kept = [...ledgerOfWrites.acknowledgedWriteIds];
  const former = machines.map((machine) => ({ machine, flags: machine.flags, volume: machine.drive.volume }));
  await restoreSiteFromBackup(site);
  const known = await currentRevision(site);
  site.traceOperatorAction("takes the restore back");
  environment.faultCounter.increment("restoreTakenBack");
  await killClusterAndResetExpectations(site, kept);
  for (const { machine, flags, volume } of former) {
    machine.drive.replaceVolume(volume);
    machine.flags = flags;
    machine.start();
  }
  await site.learnClusterIdFromEach(machines);
  // The former cluster may have jumped itself, shortly before the restore.
  if (known < (await currentRevision(site)) + 2 * MIN_DISTANCE_OF_FOREIGN_REVISION) return;
  const watched = environment.random.pick(machines);
  const watch = { method: "Watch/Watch", body: encodeMessage([nestedField(1, [1, "key"], [3, known + 1])]) };
  await site.requireEventually(`${watched.host} cancels a watch of revision ${known + 1}`, async () => {
    const answers = await readAnswers(site, watched, watch, 2);
    return answers.some((answer) => parseWatchMessage(answer).kind === "compacted");
  });
}

/** Adds --restore to a member's flags, and forgets to move its files away. The member must report that (rule B4). */
export async function restoreBesideData(site: ClusterSite): Promise<void> {
  const machine = site.environment.random.pick(site.machines);
  const { flags } = machine;
  const restartAndAsk = async (restore: string): Promise<boolean> => {
    await machine.stop();
    machine.flags = restore === "" ? flags : { ...flags, restore };
    machine.start();
    await site.learnClusterIdFrom(machine);
    await site.sleep(1000);
    return (await site.statusOf(machine))?.vitals?.hasUnusedRestoreFlag === true;
  };
  site.traceOperatorAction(`gives ${machine.host} --restore, but leaves its files`);
  site.environment.faultCounter.increment("restoreBesideData");
  check(
    "Restores are true",
    !(await restartAndAsk("")),
    () => `${machine.host} reports flags that have not changed`,
  );
  check(
    "Restores are true",
    await restartAndAsk("/newer-backup"),
    () => `${machine.host} ignores --restore in silence`,
  );
  // The former flags may have a --restore of their own, which is new again once.
  await restartAndAsk("");
}

/** Asks a member that is cut off for etcd's snapshot, which etcdctl would write over a newer backup. */
export async function saveSnapshotWithoutMajority(site: ClusterSite): Promise<void> {
  const [machine = site.machines[0], ...others] = site.environment.random.shuffle(site.machines);
  if (others.length === 0 || !hasRoomForLargeAnswers(site.environment.settings)) return;
  const save = (): Promise<readonly ProtoFields[]> =>
    readAnswers(site, machine, etcdRequest("Maintenance/Snapshot"), 1);
  await site.requireEventually(`${machine.host} sends a snapshot`, async () => (await save()).length > 0);
  site.traceOperatorAction(`saves a snapshot at ${machine.host}, which is cut off`);
  site.environment.faultCounter.increment("snapshotWithoutMajority");
  for (const { host } of others) site.isolatedHosts.add(host);
  await site.sleep(1000);
  const answers = await save();
  for (const { host } of others) site.isolatedHosts.delete(host);
  check(
    "Restores are true",
    answers.length === 0,
    () => `${machine.host} sends a snapshot that may lack acknowledged writes`,
  );
  await site.learnClusterIdFromEach(site.machines);
}

async function currentRevision(site: ClusterSite): Promise<number> {
  let revision = 0;
  await site.requireEventually("a member tells its revision", async () => {
    const answer = await site.callEtcdApi(site.machines[0], etcdRequest("KV/Range", [1, "any"]));
    if (site.isFromExpectedCluster(answer)) revision = parseResponseHeader(answer).revision;
    return revision > 0;
  });
  return revision;
}

/** Resolves to the first `count` answers of a stream, or to fewer if the call ends or fails before. */
async function readAnswers(
  { authenticator }: ClusterSite,
  { address }: SimMachine,
  { method, body }: SimEtcdRequest,
  count: number,
): Promise<readonly ProtoFields[]> {
  const { grpc } = new RpcClient("KeyValueStore", address, authenticator.privilegedDialer);
  const stream = new ClientStream(grpc, grpcPathForMethod(method), { timeoutMs: STREAM_TIMEOUT_MS });
  const answers: ProtoFields[] = [];
  try {
    await stream.send(frameMessage(body));
    stream.call.halfClose();
    for await (const answer of stream) if (answers.push(new ProtoFields(answer)) === count) break;
  } catch (error) {
    if (!(error instanceof GrpcError)) throw error;
  } finally {
    stream.call.cancel();
    grpc.close();
  }
  return answers;
}
