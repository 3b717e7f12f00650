/** Runs services of compose files as pods, with only the image changed. They must keep their data when the containers are replaced. */
import assert from "node:assert/strict";
import { isReady, type Namespace } from "./namespace.ts";
import { inNode, ROOT, slowly, STATE } from "./node.ts";

interface Service {
  readonly command?: string;
  readonly user?: string;
  readonly environment: Readonly<Record<string, string>>;
  readonly volumes: readonly [string];
  readonly healthcheck?: { readonly test: readonly string[] };
}

const PASSWORD = "0123456789abcdef".repeat(2);

/** The service etcd of example/docker-compose.yml in apache/apisix-docker, for Bitnami's image. */
const APISIX: Service = {
  volumes: ["etcd_data:/bitnami/etcd"],
  environment: {
    ETCD_ENABLE_V2: "true",
    ALLOW_NONE_AUTHENTICATION: "yes",
    ETCD_ADVERTISE_CLIENT_URLS: "http://etcd:2379",
    ETCD_LISTEN_CLIENT_URLS: "http://0.0.0.0:2379",
  },
};

/** That of deployments/docker/standalone/docker-compose.yml in milvus-io/milvus, for etcd's image. */
const MILVUS: Service = {
  volumes: ["./volumes/etcd:/etcd"],
  environment: {
    ETCD_AUTO_COMPACTION_MODE: "revision",
    ETCD_AUTO_COMPACTION_RETENTION: "1000",
    ETCD_QUOTA_BACKEND_BYTES: "4294967296",
    ETCD_SNAPSHOT_COUNT: "50000",
  },
  command:
    "etcd -advertise-client-urls=http://127.0.0.1:2379 -listen-client-urls http://0.0.0.0:2379 --data-dir /etcd",
  healthcheck: { test: ["CMD", "etcdctl", "endpoint", "health"] },
};

const PROTECTED: Service = { volumes: ["data:/bitnami/etcd"], environment: { ETCD_ROOT_PASSWORD: PASSWORD } };

export async function tryComposeFiles(namespace: Namespace, image: string): Promise<void> {
  const text = await Bun.file(`${ROOT}/src/release/compose.yaml`).text();
  const own = Bun.YAML.parse(text.replaceAll(/\$\{.*?\}/g, PASSWORD)) as {
    services: Record<string, Service>;
  };
  const services = Object.entries({ apisix: APISIX, milvus: MILVUS, protected: PROTECTED, ...own.services });
  const names = services.map(([name]) => name);
  const items = services.flatMap(([name, service]) => [
    hostName(name),
    podOf(namespace, image, name, service),
  ]);
  const up = async (): Promise<void> => {
    await namespace.apply({ apiVersion: "v1", kind: "List", items });
    await slowly(
      "all are healthy",
      async () => (await namespace.pods()).filter(isReady).length === names.length,
    );
  };
  // From another container, as an application calls it.
  const etcdctl = (name: string, ...args: readonly string[]): Promise<string> =>
    namespace.exec(name === "milvus" ? "apisix" : "milvus", "etcdctl", `--endpoints=${name}:2379`, ...args);

  await up();
  for (const name of names) {
    await slowly(`${name} takes a write`, () => etcdctl(name, ...loginAt(name), "put", name, "kept"));
    if (loginAt(name).length > 0) await assert.rejects(etcdctl(name, "get", name), /user name is empty/);
    const status = await namespace.exec(name, "cat", "/proc/1/status");
    assert.match(status, new RegExp(`^Name:\tetcd\n.*\nUid:\t${name === "milvus" ? 0 : 1001}\t`, "s"));
  }
  await namespace.kubectl("delete", "pods", ...names);
  await inNode("rm", "-r", volumeOf(namespace, "raftkv-0"));
  await up();
  for (const name of names) {
    const found = await slowly(`${name} answers`, () =>
      etcdctl(name, ...loginAt(name), "get", name, "-w=json"),
    );
    assert.equal(JSON.parse(found).kvs?.[0].value, btoa("kept"), `${name} has lost its key`);
  }
  assert.match(await namespace.exec("raftkv-0", "raftkv", "status"), /raftkv-2/);
  assert.equal(await namespace.restarts(), 0);
}

function loginAt(name: string): readonly string[] {
  return ["apisix", "milvus"].includes(name) ? [] : [`--user=root:${PASSWORD}`];
}

function volumeOf(namespace: Namespace, name: string): string {
  return `${STATE}/volumes/${namespace.name}-${name}`;
}

function hostName(name: string): object {
  const spec = {
    clusterIP: "None",
    publishNotReadyAddresses: true,
    selector: { name },
    ports: [{ port: 2379 }],
  };
  return { apiVersion: "v1", kind: "Service", metadata: { name }, spec };
}

function podOf(namespace: Namespace, image: string, name: string, service: Service): object {
  const { command, user, environment, volumes, healthcheck } = service;
  const [source = "", mountPath] = volumes[0].split(":");
  // Docker gives a named volume the owner and the mode of the image's directory. A directory of the host belongs to root.
  const asDocker = {
    name: "volume",
    image,
    command: ["cp", "-aT", mountPath, "/mnt"],
    volumeMounts: [{ name: "data", mountPath: "/mnt" }],
  };
  const container = {
    name: "etcd",
    image,
    // The command of a service replaces CMD, not ENTRYPOINT.
    args: command?.split(" "),
    env: Object.entries(environment).map(([variable, value]) => ({ name: variable, value })),
    securityContext: user === undefined ? {} : { runAsUser: Number(user) },
    resources: { limits: { memory: "256Mi" } },
    readinessProbe: healthcheck && {
      exec: { command: healthcheck.test.slice(1) },
      periodSeconds: 5,
      timeoutSeconds: 20,
    },
    volumeMounts: [{ name: "data", mountPath }],
  };
  const spec = {
    enableServiceLinks: false,
    automountServiceAccountToken: false,
    initContainers: source.startsWith(".") ? [] : [asDocker],
    containers: [container],
    volumes: [{ name: "data", hostPath: { path: volumeOf(namespace, name), type: "DirectoryOrCreate" } }],
  };
  return { apiVersion: "v1", kind: "Pod", metadata: { name, labels: { name } }, spec };
}
