/** A namespace of Kubernetes for one part of the test. It keeps the logs and counts the restarts of its pods, also of deleted ones. */
import { existsSync, linkSync, mkdirSync, readFileSync } from "node:fs";
import { FOLDER, inNode, run, slowly, STATE } from "./node.ts";

const VOLUMES = 16;

export interface Pod {
  readonly metadata: { readonly name: string; readonly uid: string; readonly deletionTimestamp?: string };
  readonly spec: {
    readonly containers: readonly {
      readonly image: string;
      readonly resources: { readonly limits?: { readonly memory?: string } };
    }[];
  };
  readonly status: {
    readonly podIP?: string;
    readonly containerStatuses?: readonly ContainerStatus[];
  };
}

interface ContainerStatus {
  readonly name: string;
  readonly containerID?: string;
  readonly ready: boolean;
  readonly restartCount: number;
}

interface Kubeconfig {
  readonly clusters: readonly [{ readonly cluster: { readonly server: string } }];
  readonly users: readonly [{ readonly user: Record<"client-certificate-data" | "client-key-data", string> }];
}

export function isReady({ metadata, status }: Pod): boolean {
  return (
    metadata.deletionTimestamp === undefined && status.containerStatuses?.every(({ ready }) => ready) === true
  );
}

export class Namespace {
  readonly name: string;
  /** For logs and other files. */
  readonly directory: string;
  readonly #restarts = new Map<string, number>();
  // A part may stop the API server.
  readonly #observing = setInterval(() => void this.pods().catch(() => {}), 1000).unref();

  private constructor(name: string) {
    this.name = name;
    this.directory = `${FOLDER}/logs/${name}`;
    mkdirSync(this.directory, { recursive: true });
  }

  static async create(name: string): Promise<Namespace> {
    const namespace = new Namespace(name);
    const volumes = Array.from({ length: VOLUMES }, (_, at) => `${name}-${at}`);
    await inNode("mkdir", ...volumes.map((volume) => `${STATE}/volumes/${volume}`));
    await namespace.kubectl("create", "namespace", name);
    await namespace.apply({ apiVersion: "v1", kind: "List", items: volumes.map(localVolume) });
    await slowly("the namespace has its account", () => namespace.get("serviceaccounts/default"));
    return namespace;
  }

  kubectl(...args: readonly string[]): Promise<string> {
    return run("kubectl", `--namespace=${this.name}`, ...args);
  }

  /** Applies an object, or a text in YAML. */
  async apply(manifest: string | object): Promise<string> {
    const path = `${this.directory}/applied-${crypto.randomUUID()}.yaml`;
    await Bun.write(path, typeof manifest === "string" ? manifest : JSON.stringify(manifest));
    return this.kubectl("apply", "--validate=strict", "-f", path);
  }

  exec(pod: string, ...command: readonly string[]): Promise<string> {
    return this.kubectl("exec", pod, "--", ...command);
  }

  /** Reads objects of the core API, such as "secrets" or "pods/NAME". Polling with kubectl would keep a core busy. */
  async get<T>(path: string): Promise<T> {
    const { clusters, users } = Bun.YAML.parse(
      readFileSync(`${STATE}/super-admin.conf`, "utf8"),
    ) as Kubeconfig;
    const response = await fetch(`${clusters[0].cluster.server}/api/v1/namespaces/${this.name}/${path}`, {
      tls: {
        ca: readFileSync(`${STATE}/pki/ca.crt`),
        cert: atob(users[0].user["client-certificate-data"]),
        key: atob(users[0].user["client-key-data"]),
      },
    });
    if (!response.ok) throw new Error(`${path}: ${await response.text()}`);
    return (await response.json()) as T;
  }

  async pods(): Promise<readonly Pod[]> {
    const { items } = await this.get<{ items: readonly Pod[] }>("pods");
    for (const pod of items)
      for (const container of pod.status.containerStatuses ?? []) this.#observe(pod, container);
    return items;
  }

  /** Resolves to the restarts of all containers so far. */
  async restarts(): Promise<number> {
    await this.pods();
    return this.#restarts.values().reduce((sum, count) => sum + count, 0);
  }

  async delete(): Promise<void> {
    await Bun.write(
      `${this.directory}/objects.txt`,
      await this.kubectl("get", "pods,pvc,events", "-o", "wide"),
    );
    clearInterval(this.#observing);
    await this.kubectl("delete", "namespace", this.name, "--wait=false");
  }

  #observe({ metadata }: Pod, { name, restartCount }: ContainerStatus): void {
    this.#restarts.set(`${metadata.uid}/${name}`, restartCount);
    const log = `${STATE}/var/log/pods/${this.name}_${metadata.name}_${metadata.uid}/${name}/${restartCount}.log`;
    const kept = `${this.directory}/${metadata.name}.${metadata.uid.slice(0, 4)}.${name}.${restartCount}.log`;
    if (!existsSync(kept) && existsSync(log)) linkSync(log, kept);
  }
}

function localVolume(name: string): object {
  const anyNode = { matchExpressions: [{ key: "kubernetes.io/hostname", operator: "Exists" }] };
  return {
    apiVersion: "v1",
    kind: "PersistentVolume",
    metadata: { name },
    spec: {
      capacity: { storage: "60Gi" },
      accessModes: ["ReadWriteOnce"],
      local: { path: `${STATE}/volumes/${name}` },
      nodeAffinity: { required: { nodeSelectorTerms: [anyNode] } },
    },
  };
}
