/**
 * One Prometheus with everything that could confuse the rules:
 *
 *   storage/raftkv            the release under test, with three members. The static job "kv" also scrapes them.
 *   storage/second-raftkv     another release in its namespace
 *   staging/raftkv            a release with its name in another namespace
 *   the job "etcd"            a real etcd that has lost its majority
 *
 * Prometheus has the rules of each release, and alerts.yaml as it is. The label `rules` tells their alerts apart.
 */
import { $ } from "bun";
import { mkdtemp, rm } from "node:fs/promises";
import type { Deployment } from "../../harness/deployment.ts";
import { freePorts } from "../../harness/free-ports.ts";
import { realEtcd } from "../../harness/programs.ts";
import { CHART, find, parse, type Manifest } from "../rendering.ts";
import { Prometheus, type Labels, type Target } from "./prometheus.ts";
import { Timeline } from "./timeline.ts";

interface Release {
  readonly namespace: string;
  readonly name: string;
}

interface Rules {
  readonly groups: readonly {
    readonly name: string;
    readonly rules: readonly { readonly labels: Labels }[];
  }[];
}

export const MEMBERS: readonly number[] = [0, 1, 2];
/** A member that a test may add. The static job does not list it. */
export const ADDED = 3;
export const TESTED: Release = { namespace: "storage", name: "raftkv" };
const NEIGHBORS: ReadonlyMap<number, Release> = new Map([
  [6, { namespace: "storage", name: "second-raftkv" }],
  [7, { namespace: "staging", name: "raftkv" }],
]);
const ETCD = 8;

export async function renderMonitoring({ namespace, name }: Release): Promise<readonly Manifest[]> {
  const values = ["serviceMonitor", "prometheusRule", "dashboard"].map(
    (each) => `metrics.${each}.enabled=true`,
  );
  return parse(await $`helm template ${name} ${CHART} -n ${namespace} --set=${values.join()}`.text());
}

/** Returns the alerts that a fault of the tested release must raise: from both sets of rules, and for both of its jobs. */
export function everywhere(...names: readonly string[]): readonly Labels[] {
  return names.flatMap((alertname): readonly Labels[] => [
    { alertname, rules: "storage/raftkv", namespace: "storage", job: "raftkv-headless" },
    { alertname, rules: "file", namespace: "storage", job: "raftkv-headless" },
    { alertname, rules: "file", job: "kv" },
  ]);
}

/** Returns the target that the Prometheus Operator makes of an endpoint, before the monitor's own relabelings. */
function podTarget({ namespace, name }: Release, ordinal: number, address: string): Target {
  const pod = `${name}-${ordinal}`;
  const service = `${name}-headless`;
  const labels = { namespace, pod, service, job: service, container: "raftkv", endpoint: "metrics" };
  return { address, labels: { ...labels, __meta_kubernetes_pod_name: pod } };
}

async function allRules(): Promise<Rules> {
  const sets = new Map([["file", Bun.YAML.parse(await Bun.file(`${CHART}/alerts.yaml`).text())]]);
  for (const release of [TESTED, ...NEIGHBORS.values()]) {
    const { spec } = find(await renderMonitoring(release), "PrometheusRule", release.name);
    sets.set(`${release.namespace}/${release.name}`, spec);
  }
  const groups = Array.from(sets, ([name, set]) => {
    const rules = (set as Rules).groups.flatMap((group) => group.rules);
    for (const { labels } of rules) Object.assign(labels, { rules: name });
    return { name, rules };
  });
  return { groups };
}

async function monitorRelabelings(): Promise<readonly object[]> {
  const { spec } = find(await renderMonitoring(TESTED), "ServiceMonitor");
  const [{ relabelings }] = spec["endpoints"] as [{ relabelings: Labels[] }];
  return relabelings.map(({ action, sourceLabels, targetLabel }) => ({
    action,
    source_labels: sourceLabels,
    target_label: targetLabel,
  }));
}

export class MonitoredSite {
  readonly prometheus: Prometheus;
  readonly #cluster: Deployment;
  readonly #volumes: string;
  readonly #rulesPath: string;
  /** The address of the metrics of each pod that has one. */
  readonly #pods = new Map<number, string>();

  private constructor(cluster: Deployment, prometheus: Prometheus, volumes: string, rulesPath: string) {
    this.prometheus = prometheus;
    this.#cluster = cluster;
    this.#volumes = volumes;
    this.#rulesPath = rulesPath;
  }

  /** Starts everything but the tested release. It all ends with `cluster`. */
  static async start(cluster: Deployment): Promise<MonitoredSite> {
    // In memory, because the disk of a busy machine would rightly raise an alert.
    const volumes = await mkdtemp("/dev/shm/raftkv-");
    cluster.defer(() => rm(volumes, { recursive: true }));
    const rulesPath = `${cluster.directory}/rules.json`;
    await Bun.write(rulesPath, JSON.stringify(await allRules()));
    const etcdAddress = `127.0.0.1:${await freePorts(1)}`;
    cluster.launch(ETCD, {
      program: await realEtcd(),
      peers: [ETCD, 5],
      flags: [`--listen-metrics-urls=http://${etcdAddress}`],
    });
    const jobs = { kv: MEMBERS.map((n) => cluster.clientAddress(n)), etcd: [etcdAddress] };
    const prometheus = await Prometheus.start(cluster, {
      rulesPath,
      relabelings: await monitorRelabelings(),
      jobs,
    });
    for (const n of NEIGHBORS.keys()) await cluster.start(n, { dataDirectory: `${volumes}/${n}` });
    return new MonitoredSite(cluster, prometheus, volumes, rulesPath);
  }

  /** Replaces the tested release with a new one. Resolves to a timeline that begins with five healthy minutes. */
  async install(...flags: readonly string[]): Promise<Timeline> {
    await this.#cluster.kill([...MEMBERS, ADDED]);
    this.dropTarget(ADDED);
    await rm(`${this.#volumes}/tested`, { recursive: true, force: true });
    await Promise.all(MEMBERS.map((n) => this.startPod(n, ...flags)));
    const used = new Set(
      (await Bun.file(this.#rulesPath).text()).match(/\b(raftkv|etcd|grpc_server|process)_\w+/g),
    );
    // Durations depend on the machine, so alert-cases.yaml tests their rules.
    const names = [...used].filter((name) => !/_seconds_(sum|count|bucket)$/.test(name));
    const timeline = new Timeline(this.#rulesPath, async () => {
      await this.#publishTargets();
      return this.prometheus.nextScrape(names, this.#unsettled());
    });
    await timeline.hold(5);
    return timeline;
  }

  /** Starts a member. After `dropTarget`, its metrics have a new address. */
  async startPod(n: number, ...flags: readonly string[]): Promise<void> {
    const address = this.#pods.get(n) ?? `127.0.0.1:${await freePorts(1)}`;
    this.#pods.set(n, address);
    await this.#cluster.start(n, {
      peers: [...new Set([...MEMBERS, n])],
      dataDirectory: `${this.#volumes}/tested/${n}`,
      flags: [`--listen-metrics-urls=http://${address}`, ...flags],
    });
  }

  /** A pod that is deleted or Pending has no address, so Prometheus has no series `up` for it. */
  dropTarget(n: number): void {
    this.#pods.delete(n);
  }

  /** Returns a query for the timeouts and elections of a busy machine, which a timeline would stretch to minutes. */
  #unsettled(): string {
    const isDown = (n: number): boolean => !this.#cluster.isRunning(n);
    const timeouts = `sum(1 - up) != ${[...MEMBERS, ...this.#pods.keys()].filter(isDown).length}`;
    if (MEMBERS.filter(isDown).length > 1) return timeouts;
    const running = 'label_replace(etcd_server_id, "Remote", "$1", "server_id", "(.*)")';
    return [
      timeouts,
      'etcd_server_has_leader{job!="etcd"} == 0',
      'sum by (namespace, job) (etcd_server_is_leader{namespace!=""}) != 1',
      `etcd_network_active_peers == 0 and on (Remote) ${running}`,
    ].join(" or ");
  }

  #publishTargets(): Promise<void> {
    return this.prometheus.discover([
      ...Array.from(this.#pods, ([n, address]) => podTarget(TESTED, n, address)),
      ...Array.from(NEIGHBORS, ([n, release]) => podTarget(release, 0, this.#cluster.clientAddress(n))),
    ]);
  }
}
