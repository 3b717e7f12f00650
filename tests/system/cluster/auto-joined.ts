/** Real members with --auto-join, and an operator who reads their logs. */
import { rmSync } from "node:fs";
import { expect } from "bun:test";
import type { Deployment } from "../../harness/deployment.ts";
import type { LaunchOptions } from "../../harness/layout.ts";
import { waitFor } from "../../harness/waiting.ts";
import type { ListedMember } from "../../harness/gateway.ts";

export const FOUNDERS = [0, 1, 2];
export const PAIR = { key: btoa("key"), value: btoa("value") };

/** Starts members with --auto-join and a pattern. Member n has its peer port at 127.0.SUBNET.1n. */
export function launch(
  cluster: Deployment,
  ids: readonly number[],
  order: readonly string[] = [],
  { subnet = 0, ...more }: LaunchOptions & { readonly subnet?: number } = {},
): void {
  const urlOf = (n: number | string): string => `http://127.0.${subnet}.1${n}:${cluster.basePort}`;
  for (const n of ids) {
    const own = [`--listen-peer-urls=${urlOf(n)}`, `--initial-advertise-peer-urls=${urlOf(n)}`];
    cluster.launch(n, {
      flags: ["--auto-join", `--initial-cluster=m{n}=${urlOf("{n}")}`, ...own, ...order],
      ...more,
    });
  }
}

export async function membersAt(cluster: Deployment, n: number): Promise<readonly ListedMember[]> {
  return (await cluster.call(n, "cluster/member/list")).members;
}

/** Resolves when all members vote, and have the key. */
export async function create(
  cluster: Deployment,
  ids: readonly number[],
  options?: LaunchOptions,
): Promise<void> {
  launch(cluster, ids, [], options);
  await waitFor("a write", () => cluster.call(0, "kv/put", PAIR));
  await allVote(cluster, ids);
  await expectOneCluster(cluster, ids);
}

export async function allVote(cluster: Deployment, ids: readonly number[]): Promise<void> {
  await waitFor("all members vote", async () => {
    return (await membersAt(cluster, 0)).filter(({ isLearner }) => !isLearner).length === ids.length;
  });
}

export async function expectOneCluster(cluster: Deployment, ids: readonly number[]): Promise<void> {
  const clusterIds = new Set<string>();
  for (const n of ids) {
    const answer = await waitFor(`m${n} serves`, () => cluster.call(n, "kv/range", { key: PAIR.key }));
    expect(answer).toMatchObject({ kvs: [PAIR] });
    clusterIds.add(answer.header.cluster_id);
  }
  expect(clusterIds.size).toBe(1);
}

export async function loseDisks(cluster: Deployment, ids: readonly number[]): Promise<void> {
  await cluster.kill(ids);
  for (const n of ids) rmSync(cluster.dataDirectory(n), { recursive: true });
}

export function logged(cluster: Deployment, n: number, pattern: RegExp): Promise<string> {
  return waitFor(`m${n} logs ${pattern}`, () => pattern.exec(cluster.process(n).output())?.[0]);
}

export async function printedOrder(cluster: Deployment, n: number): Promise<readonly string[]> {
  const printed = await logged(cluster, n, /--replace-cluster [^"\\]+/);
  return printed.replaceAll("'", "").split(" ");
}
