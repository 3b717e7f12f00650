/** The move from an etcd with a password, over plain HTTP, and the renewal of certificates. Both as in docs/kubernetes.md. */
import { equal, match, ok, rejects } from "node:assert/strict";
import { connect } from "../../../../src/client/sdk/index.ts";
import type { Installation } from "../installation.ts";
import { FOLDER, inNode, slowly, STATE } from "../node.ts";
import type { Steps } from "../steps.ts";

const SOURCE = "http://etcd-0.etcd:2379";
const LOGIN = { user: "root", password: "secret" };

export async function tryFollowing(cluster: Installation, steps: Steps): Promise<void> {
  const { namespace } = cluster;
  const check = (): Promise<string> =>
    slowly("raftkv check passes", () => namespace.exec("raftkv-0", "raftkv", "check"));
  const endpoints = [`raftkv.${namespace.name}.svc:2379`];
  cluster.target = { endpoints, ...LOGIN };
  let notes = "";

  await steps.run("follow an etcd", async () => {
    await startEtcd(cluster);
    const values = `replicaCount=1,auth.client.secureTransport=false,follow.source={${SOURCE}},follow.passwordSecret=etcd`;
    notes = await cluster.helm("install", `--set=${values}`, "--wait", "--wait-for-jobs");
    await check();
  });
  await steps.run("take over with the command of the notes", async () => {
    const [, command] = /exec -it (.*)/.exec(notes) ?? [];
    ok(command !== undefined, notes);
    const takeOver = (...flags: string[]): Promise<string> =>
      namespace.kubectl("exec", ...command.split(" "), "--yes", ...flags);
    // The second command takes its place.
    const first = takeOver().catch(String);
    const status = "raftkv follow status --address=localhost:2380 --tls=/run/raftkv-tls".split(" ");
    await slowly("the standby is sealed", async () =>
      /phase: +sealed/.test(await namespace.exec("raftkv-0", ...status).catch(String)),
    );
    await namespace.kubectl("delete", "pod/etcd-0");
    match(await takeOver("--stopped=default"), /has taken over/);
    await first;
    await using client = await connect(cluster.target);
    equal((await client.get("before"))?.value, "moved");
    await rejects(
      connect({ endpoints }).then((anonymous) => anonymous.get("before").finally(() => anonymous.close())),
    );
  });
  await steps.run("stop following, with renewed certificates", async () => {
    const former = await cluster.secret("raftkv-tls", "tls.crt");
    const ca = await cluster.secret("raftkv-tls", "ca.crt");
    await namespace.kubectl("delete", "secret", "raftkv-tls", "raftkv-client");
    await namespace.kubectl("delete", "jobs", "--all");
    await cluster.helm(
      "upgrade",
      "--set=replicaCount=1,auth.client.secureTransport=false,auth.rbac.existingSecret=etcd",
      "--wait",
    );
    ok((await cluster.secret("raftkv-tls", "tls.crt")) !== former);
    equal(await cluster.secret("raftkv-tls", "ca.crt"), ca);
    await cluster.settled(1);
    await steps.startWriting();
    await check();
  });
}

/** Runs the etcd of the node's tools, with one key and a password. */
async function startEtcd({ namespace, image }: Installation): Promise<void> {
  const path = `${STATE}/volumes/${namespace.name}-etcd`;
  await inNode("install", "-D", "-t", path, `${FOLDER}/conda/bin/etcd`, `${FOLDER}/conda/bin/etcdctl`);
  await namespace.kubectl(
    "create",
    "secret",
    "generic",
    "etcd",
    `--from-literal=etcd-root-password=${LOGIN.password}`,
  );
  await namespace.kubectl("create", "service", "clusterip", "etcd", "--clusterip=None");
  const command = [
    "/mnt/etcd",
    "--data-dir=/tmp/etcd",
    "--listen-client-urls=http://0.0.0.0:2379",
    `--advertise-client-urls=${SOURCE}`,
  ];
  await namespace.apply({
    apiVersion: "v1",
    kind: "Pod",
    metadata: { name: "etcd-0", labels: { app: "etcd" } },
    spec: {
      hostname: "etcd-0",
      subdomain: "etcd",
      containers: [
        {
          name: "etcd",
          image,
          command,
          resources: { requests: { cpu: "100m" } },
          volumeMounts: [{ name: "programs", mountPath: "/mnt" }],
        },
      ],
      volumes: [{ name: "programs", hostPath: { path } }],
    },
  });
  const etcdctl = (args: string): Promise<string> =>
    namespace.exec("etcd-0", "/mnt/etcdctl", ...args.split(" "));
  await slowly("etcd serves", () => etcdctl("put before moved"));
  await etcdctl(`user add root:${LOGIN.password}`);
  await etcdctl("auth enable");
}
