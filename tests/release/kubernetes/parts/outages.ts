/** A cluster with plain HTTP and a password loses its leader while Kubernetes itself is down. */
import { ok, rejects } from "node:assert/strict";
import { connect } from "../../../../src/client/sdk/index.ts";
import { passesProbe, type Installation } from "../installation.ts";
import { inNode, slowly, stopProgram } from "../node.ts";
import type { Steps } from "../steps.ts";

/** The writer needs at least 10 s for these. */
const WRITES = 100;
const COUNTING_SECONDS = 30;
const MAX_CALLS_PER_SECOND = 0.7;

export async function tryOutages(cluster: Installation, steps: Steps): Promise<void> {
  const { namespace } = cluster;
  await steps.run("install with plain HTTP and a password", async () => {
    await cluster.helm("install", "--set=auth.client.secureTransport=false");
    // By its IP address, so that the client itself needs no DNS.
    const { spec } = await namespace.get<{ spec: { clusterIP: string } }>("services/raftkv");
    const endpoints = [`${spec.clusterIP}:2379`];
    cluster.target = {
      endpoints,
      user: "root",
      password: await cluster.secret("raftkv", "etcd-root-password"),
    };
    await cluster.settled(3);
    await steps.startWriting();
    await rejects(
      async () => {
        await using stranger = await connect({ endpoints });
        await stranger.get("key");
      },
      { code: "unauthenticated" },
    );
  });
  await steps.run("members make few calls to the API server", () => requireFewCalls(cluster));
  await steps.run("stop DNS, and delete the leader's pod", async () => {
    await withoutDns(cluster, steps);
    await cluster.settled(3);
  });
  await steps.run(
    "stop the API server, and kill the leader",
    async () => {
      const restarts = await namespace.restarts();
      await withoutApiServer(cluster, steps);
      await slowly("the kubelet reports the restart", async () => (await namespace.restarts()) > restarts);
      await cluster.settled(3);
    },
    { restarts: 1 },
  );
}

/** The API server counts the calls of all service accounts together, and only pods have one on this node. */
async function requireFewCalls({ namespace }: Installation): Promise<void> {
  const count = async (): Promise<number> => {
    const metrics = await namespace.kubectl("get", "--raw=/metrics");
    return Number(/dispatched_requests_total\{flow_schema="service-accounts".* (\d+)/.exec(metrics)?.[1]);
  };
  await slowly("the calls become few", async () => {
    const before = await count();
    await Bun.sleep(1000 * COUNTING_SECONDS);
    const rate = ((await count()) - before) / COUNTING_SECONDS;
    process.stdout.write(`${rate.toFixed(2)} calls a second\n`);
    return rate < MAX_CALLS_PER_SECOND;
  });
}

async function withoutDns(cluster: Installation, { writer }: Steps): Promise<void> {
  await using _ = await stopProgram("coredns");
  await writer.progress(WRITES);
  await cluster.namespace.kubectl("delete", "pod", await cluster.leader());
  await writer.progress(WRITES);
}

async function withoutApiServer(cluster: Installation, { writer }: Steps): Promise<void> {
  const leader = await cluster.pod(await cluster.leader());
  const container = leader.status.containerStatuses?.[0]?.containerID?.replace("containerd://", "");
  ok(container !== undefined);
  await using _ = await stopProgram("kube-apiserver");
  await inNode("ctr", "--namespace=k8s.io", "tasks", "kill", "--signal=KILL", container);
  await writer.progress(WRITES);
  await slowly("the killed member serves without the API server", () => passesProbe(leader, "readyz"));
}
