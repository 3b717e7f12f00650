/** A client that does what dashboards, probes and scripts do: it asks for reports, and uses HTTP and the JSON gateway. */
import { hash } from "node:crypto";
import { openPlaintextSocket } from "../../../net/grpc/client/client-socket.ts";
import { hasRoomForLargeAnswers } from "../../checks/memory-waits.ts";
import { check } from "../../checks/violation.ts";
import type { SimCluster } from "../cluster.ts";
import type { DirectToServerClient } from "./direct-client.ts";
import { EtcdCall, type SimEndpoint } from "./etcd-call.ts";
import { etcdRequest } from "./etcd-messages.ts";

const MAX_THINK_TIME_US = 100_000;
const HTTP_TIMEOUT_US = 3_000_000;
const SNAPSHOT_HASH_BYTES = 32;

/** Calls without arguments. Only their errors are checked (checks/availability.ts). */
const REPORTS = [
  "raft.FrontEnd/Status",
  "raft.FrontEnd/ExpiringClients",
  "raft.Load/Top",
  "raft.Load/Series",
  "raft.Journal/Events",
  "raft.Journal/Timeline",
  "Maintenance/Status",
  "Cluster/MemberList",
] as const;

export async function runMonitor(client: DirectToServerClient): Promise<void> {
  const { cluster } = client;
  const { random, fail, settings } = cluster;
  const hasRoomForSnapshots = hasRoomForLargeAnswers(settings);
  for (let count = 0; await client.sleep(random.int(1, MAX_THINK_TIME_US)); count++) {
    const endpoint = client.pickEndpoint();
    const report = (): Promise<unknown> => client.call(etcdRequest(random.pick(REPORTS)), {}, endpoint);
    const probe = (): Promise<unknown> =>
      fetchOverHttp(cluster, endpoint, random.pick(["/health", "/readyz", "/livez", "/version"]));
    const useKey = (): Promise<void> => useKeyWithJson(cluster, endpoint, `json-${cluster.timeline.nowUs}`);
    if (count % 20 === 10 && hasRoomForSnapshots) downloadSnapshot(cluster, endpoint);
    else random.pick([report, report, probe, useKey])().catch(fail);
  }
}

/** Puts or gets a key through the JSON gateway, as part of the linearizability check. */
async function useKeyWithJson(cluster: SimCluster, endpoint: SimEndpoint, value: string): Promise<void> {
  const { random, settings, timeline, history, checks } = cluster;
  // The gateway takes no proof of the cluster's secret.
  if (settings.tenants > 0 || checks.stateMachineChecker.model.currentState.authState.isEnabled) return;
  const key = `k${random.int(1, settings.keys)}`;
  const invocation = { client: "json", key, invokedAt: timeline.nowUs };
  if (random.chance(0.5)) {
    const observe = history.beginPut(invocation, value);
    const answer = await fetchOverHttp(cluster, endpoint, "/v3/kv/put", {
      key: btoa(key),
      value: btoa(value),
    });
    if (answer !== null) observe({ kind: "ok", completedAt: timeline.nowUs });
  } else {
    const observe = history.beginGet(invocation);
    const answer = await fetchOverHttp(cluster, endpoint, "/v3/kv/range", { key: btoa(key) });
    const found = /"value":"([^"]*)"/.exec(answer ?? "")?.[1];
    if (answer !== null)
      observe({ kind: "ok", completedAt: timeline.nowUs, value: found === undefined ? null : atob(found) });
  }
}

/** Sends a POST with `json`, or else a GET. Resolves to the response, or to null unless it is complete and has status 200. */
async function fetchOverHttp(
  cluster: SimCluster,
  endpoint: SimEndpoint,
  path: string,
  json?: object,
): Promise<string | null> {
  const { timeline, clientProcess, checks } = cluster;
  const call = { endpoint, sentAtUs: timeline.nowUs };
  const body = json === undefined ? "" : JSON.stringify(json);
  const head = `${json === undefined ? "GET" : "POST"} ${path} HTTP/1.0\r\nhost: localhost\r\ncontent-length: ${body.length}`;
  const { promise, resolve } = Promise.withResolvers<boolean>();
  let response = "";
  const socket = clientProcess.run(() => openPlaintextSocket(endpoint.address));
  socket.on("data", (bytes: Buffer) => (response += bytes.toString()));
  socket.on("end", () => resolve(true));
  for (const event of ["error", "close"]) socket.on(event, () => resolve(false));
  timeline.schedule(HTTP_TIMEOUT_US, () => resolve(false));
  socket.write(Buffer.from(`${head}\r\n\r\n${body}`));
  const isComplete = await promise;
  socket.destroy();
  if (isComplete && response.startsWith("HTTP/1.1 200")) return response;
  // A probe rightly reports a failover, and that a learner is not ready.
  const isDisturbed = checks.availabilityChecker.disturbancesSince(call.sentAtUs)?.length !== 0;
  const mayFail = json === undefined && (isDisturbed || response.includes("[-]non_learner"));
  if (!mayFail)
    checks.availabilityChecker.checkFailure(call, HTTP_TIMEOUT_US, false, () => `${path} gets "${response}"`);
  return null;
}

/** Checks that a snapshot ends with the hash of its bytes, so that no failover has joined the parts of two. */
function downloadSnapshot(cluster: SimCluster, endpoint: SimEndpoint): void {
  const chunks: Buffer[] = [];
  void new EtcdCall(cluster, endpoint, etcdRequest("Maintenance/Snapshot"), {
    isUnary: true,
    mayBreakOff: true,
    onResponse(response) {
      const chunk = Buffer.from(response.byteStringField(3), "latin1");
      if (chunk.length !== SNAPSHOT_HASH_BYTES || response.integerField(2) > 0)
        return void chunks.push(chunk);
      check("Equal hashes", hash("sha256", Buffer.concat(chunks), "buffer").equals(chunk), () => {
        return `a snapshot from ${endpoint.name} does not have the hash that it ends with`;
      });
    },
    onError: () => {},
  });
}
