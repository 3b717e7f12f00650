/** The pods of a StatefulSet as real processes. They share one machine of a test network, and have a mock of the API server. */
import { appendFile } from "node:fs/promises";
import { type MockApi, mockApi } from "../../../cli/kubernetes/mock-api.ts";
import type { LoggedProcess } from "../../../harness/processes.ts";
import { waitFor } from "../../../harness/waiting.ts";
import type { Terminal } from "../../../system/manual/terminal.ts";

export const ALL: readonly number[] = [0, 1, 2];

const SUBNETS = { original: "127.0.1", copy: "127.0.2" } as const;
const ACCOUNT = "/var/run/secrets/kubernetes.io/serviceaccount";
/** The id under which the test itself has an address in its network. */
const TEST_MACHINE = 253;

type Namespace = keyof typeof SUBNETS;

export class Pods implements AsyncDisposable {
  readonly api: MockApi;
  readonly #terminal: Terminal;
  readonly #namespace: Namespace;
  readonly #running = new Map<number, LoggedProcess>();

  private constructor(terminal: Terminal, namespace: Namespace, api: MockApi) {
    this.#terminal = terminal;
    this.#namespace = namespace;
    this.api = api;
  }

  /** One certificate serves both namespaces, so that TLS does not hide a call to the wrong one. */
  static async create(terminal: Terminal, namespace: Namespace): Promise<Pods> {
    const { network } = terminal.deployment;
    const ip = network.firstAddressOf(TEST_MACHINE);
    const hosts = ALL.map((n) => `${SUBNETS[namespace]}.${n + 1} kv-${n}.peers.${namespace}.svc\n`);
    for (const id of network.ids) await appendFile(`${network.etcOf(id)}/hosts`, hosts.join(""));
    await terminal.run("[ -d server ] || raftkv cert server '*.peers.original.svc,*.peers.copy.svc'");
    return new Pods(terminal, namespace, await mockApi(ip, ip));
  }

  set(replicas: number, annotations: Readonly<Record<string, string>> = {}): void {
    this.api.objects.set("statefulsets/kv", { metadata: { name: "kv", annotations }, spec: { replicas } });
  }

  /** Returns the flags with which a command calls these pods. */
  at(...ordinals: readonly number[]): string {
    return `--tls server --address ${ordinals.map((n) => `kv-${n}.peers.${this.#namespace}.svc:2380`).join()}`;
  }

  start(ordinals: readonly number[], renderedFor: Namespace = this.#namespace): void {
    const { host, port, serviceAccountDirectory } = this.api.access;
    for (const n of ordinals) {
      const ip = `${SUBNETS[this.#namespace]}.${n + 1}`;
      const script = [
        `mount -t tmpfs none /var/run && mkdir -p ${ACCOUNT} && cp ${serviceAccountDirectory}/* ${ACCOUNT} &&`,
        `KUBERNETES_SERVICE_HOST=${host} KUBERNETES_SERVICE_PORT=${port}`,
        `RAFTKV_CHART_NAMESPACE=${renderedFor} RAFTKV_POD_NAMESPACE=${this.#namespace}`,
        `exec raftkv etcd --name kv-${n} --data-dir ${this.#namespace}/${n} --stateful-set kv --insecure`,
        `--initial-cluster kv-{n}=https://kv-{n}.peers.${renderedFor}.svc:2380`,
        `--listen-client-urls http://${ip}:2379 --listen-peer-urls https://${ip}:2380`,
        "--peer-cert-file server/tls.crt --peer-key-file server/tls.key",
        "--peer-trusted-ca-file server/ca.crt --peer-client-cert-auth",
      ];
      const command = `unshare --mount sh -c '${script.join(" ")}'`;
      this.#running.set(n, this.#terminal.start(`${this.#namespace}-${n}`, command));
    }
  }

  async stop(ordinals: readonly number[], signal: NodeJS.Signals = "SIGKILL"): Promise<void> {
    await Promise.all(ordinals.map(async (n) => this.#running.get(n)?.stop(signal)));
  }

  /** Resolves to the first group of the pattern, when the pod has logged it. */
  logged(n: number, pattern: RegExp): Promise<string> {
    return waitFor(`pod ${n} logs ${pattern.source}`, () => {
      const log = this.#running.get(n)?.output() ?? "";
      const match = pattern.exec(log);
      if (match === null) throw new Error(log.slice(-3000));
      return match[1] ?? match[0];
    });
  }

  /** Resolves when these pods serve and vote. */
  async settled(ordinals: readonly number[]): Promise<void> {
    for (const n of ordinals) await this.logged(n, /ready to serve client requests/);
    await waitFor("the pods vote", async () => {
      const status = await this.#terminal.run(`raftkv status --json ${this.at(0)}`);
      const { members } = JSON.parse(status) as { members: readonly { voter: boolean; address: string }[] };
      const own = members.filter(({ voter, address }) => voter && address.includes(this.#namespace));
      if (own.length !== ordinals.length) throw new Error(status.slice(0, 1000));
      return true;
    });
    // A voter refuses clients until it has noticed its promotion, and removed this file.
    for (const n of ordinals)
      await this.#terminal.repeat(`[ ! -e ${this.#namespace}/${n}/raftkv-standing.json ]`);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.api[Symbol.asyncDispose]();
  }
}
