/** An installation with the name raftkv, as its operator sees it. */
import { deepEqual, equal, ok } from "node:assert/strict";
import { isReady, type Namespace, type Pod } from "./namespace.ts";
import { run, slowly } from "./node.ts";
import type { Target } from "./writer.ts";

const MEMORY_LIMIT = "256Mi";

interface Member {
  readonly ID: string;
  readonly name: string;
  readonly isLearner?: boolean;
}

interface MemberList {
  readonly header: { readonly cluster_id: string };
  readonly members: readonly Member[];
}

export function podNames(size: number): readonly string[] {
  return Array.from({ length: size }, (_, ordinal) => `raftkv-${ordinal}`);
}

export class Installation {
  readonly namespace: Namespace;
  readonly image: string;
  chart = "./chart";
  headlessService = "raftkv-headless";
  /** How clients connect. */
  target: Target = {};
  /** That of the first answer. Only a recovery may change it. */
  #clusterId: string | null = null;

  constructor(namespace: Namespace, image: string) {
    this.namespace = namespace;
    this.image = image;
  }

  /** Runs Helm with the built image and the memory limit. The small requests let several installations share two cores. */
  helm(command: "install" | "upgrade" | "template", ...flags: readonly string[]): Promise<string> {
    const [repository, tag] = this.image.split(":");
    return run(
      "helm",
      command,
      "raftkv",
      this.chart,
      `--namespace=${this.namespace.name}`,
      `--set=image.repository=${repository},image.tag=${tag}`,
      `--set=resources.limits.memory=${MEMORY_LIMIT},resources.requests.memory=${MEMORY_LIMIT}`,
      "--set=resources.requests.cpu=100m,backup.resources.requests.cpu=50m",
      ...flags,
    );
  }

  async secret(name: string, key: string): Promise<string> {
    const read = () => this.namespace.get<{ data: Record<string, string> }>(`secrets/${name}`);
    const { data } = await read().catch(() => slowly(`the Secret ${name} exists`, read));
    return atob(data[key] ?? "");
  }

  /** Lets clients call the Service by its name, with the certificate of root. */
  async useCertificate(): Promise<void> {
    const ca = await this.secret("raftkv-client", "ca.crt");
    const cert = await this.secret("raftkv-client", "tls.crt");
    const key = await this.secret("raftkv-client", "tls.key");
    this.target = { endpoints: [`raftkv.${this.namespace.name}.svc:2379`], tls: { ca, cert, key } };
  }

  addressOf(pod: string): string {
    return `${pod}.${this.headlessService}.${this.namespace.name}.svc:2379`;
  }

  async pods(): Promise<readonly Pod[]> {
    return (await this.namespace.pods()).filter(({ metadata }) => /^raftkv-\d+$/.test(metadata.name));
  }

  pod(name: string): Promise<Pod> {
    return this.namespace.get<Pod>(`pods/${name}`);
  }

  async scale(size: number): Promise<void> {
    await this.namespace.kubectl("scale", "statefulset/raftkv", `--replicas=${size}`);
  }

  /** Resolves when exactly so many pods exist, all are ready, and each knows them all as the voters of the one cluster. */
  async settled(size: number): Promise<void> {
    const names = podNames(size);
    const lists = await slowly(`${size} pods are ready, and vote`, async () => {
      const pods = await this.pods();
      deepEqual(
        pods.filter(isReady).map(({ metadata }) => metadata.name),
        names,
      );
      equal(pods.length, size);
      const answers = await Promise.all(
        pods.map((pod) => this.#call<MemberList>(pod, "cluster/member/list")),
      );
      for (const { members } of answers)
        deepEqual(
          members.map(({ name, isLearner }) => (isLearner ? `learner ${name}` : name)).toSorted(),
          names,
        );
      return answers;
    });
    for (const { header } of lists) {
      this.#clusterId ??= header.cluster_id;
      equal(header.cluster_id, this.#clusterId, "a second cluster is ready");
    }
  }

  /** Like `settled`, after a recovery. */
  async replaced(size: number): Promise<void> {
    const former = this.#clusterId;
    this.#clusterId = null;
    await this.settled(size);
    ok(this.#clusterId !== former, "the new cluster has the id of the former one");
  }

  async rolledOut(): Promise<void> {
    await this.namespace.kubectl("rollout", "status", "statefulset/raftkv", "--timeout=240s");
    await this.settled(3);
    await this.requireImageAndLimit();
  }

  async requireImageAndLimit(): Promise<void> {
    for (const { spec } of await this.pods())
      deepEqual(
        spec.containers.map(({ image, resources }) => [image, resources.limits?.memory]),
        [[this.image, MEMORY_LIMIT]],
      );
  }

  /** Resolves to the id of each member by its name. */
  async memberIds(): Promise<Readonly<Record<string, string>>> {
    const { members } = await this.#call<MemberList>(await this.pod("raftkv-0"), "cluster/member/list");
    return Object.fromEntries(members.map(({ name, ID }) => [name, ID]));
  }

  async leader(): Promise<string> {
    const { leader } = await this.#call<{ leader: string }>(await this.pod("raftkv-0"), "maintenance/status");
    const [name] = Object.entries(await this.memberIds()).find(([, id]) => id === leader) ?? [];
    ok(name !== undefined, "there is no leader");
    return name;
  }

  async volumeOf(pod: string): Promise<string> {
    const { spec } = await this.namespace.get<{ spec: { volumeName: string } }>(
      `persistentvolumeclaims/data-${pod}`,
    );
    return spec.volumeName;
  }

  /** Deletes the claims and their pods. The volumes keep their files, but no new claim gets them. */
  async deleteVolumes(...pods: readonly string[]): Promise<void> {
    await this.namespace.kubectl("delete", "--wait=false", ...pods.map((pod) => `pvc/data-${pod}`));
    await this.namespace.kubectl("delete", "pod", ...pods);
  }

  async #call<T>(pod: Pod, path: string): Promise<T> {
    const { tls, user, password } = this.target;
    // By its IP address, because Bun caches names for longer than a pod may live.
    const origin = `${tls ? "https" : "http"}://${pod.status.podIP}:2379`;
    const post = async <Answer>(route: string, body: object, token?: string): Promise<Answer> => {
      const response = await fetch(`${origin}/v3/${route}`, {
        method: "POST",
        body: JSON.stringify(body),
        headers: token === undefined ? {} : { authorization: token },
        tls: { ...tls, serverName: "raftkv" },
        keepalive: false,
        signal: AbortSignal.timeout(10_000),
      });
      if (!response.ok) throw new Error(`${pod.metadata.name}: ${await response.text()}`);
      return (await response.json()) as Answer;
    };
    if (user === undefined) return post(path, {});
    const { token } = await post<{ token: string }>("auth/authenticate", { name: user, password });
    return post(path, {}, token);
  }
}

export async function passesProbe({ status }: Pod, probe: "livez" | "readyz"): Promise<boolean> {
  return (await fetch(`http://${status.podIP}:2381/${probe}`, { signal: AbortSignal.timeout(10_000) })).ok;
}
