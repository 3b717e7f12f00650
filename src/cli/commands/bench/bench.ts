import { randomBytes } from "node:crypto";
import { describeError } from "../../../base/errors.ts";
import { EtcdClient } from "../../../client/commands/etcd-client.ts";
import { toKeyAndRangeEnd } from "../../shared/keys.ts";
import { printNotice } from "../../shared/terminal.ts";
import type { Dialer } from "../../../net/dialer.ts";
import { benchJson, benchText } from "./report.ts";
import { runBench } from "./run.ts";
import { FrontendTarget, DirectToServersTarget } from "./target.ts";
import { discoverClusterFromSeeds, seedAddresses, type SeedServer } from "../../../frontend/seed-search.ts";
import { integerReader, oneOf } from "../../../base/config/value-reader.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { option } from "../../shared/command.ts";
import { ProgressLine } from "../../shared/progress-line.ts";
import { EXIT_CODE } from "../../shared/result.ts";
import { timeoutMsReader, seedAddressListReader, fractionReader } from "../../shared/values.ts";

/** Each benchmark client has one call in flight, and a server accepts this many concurrent calls on one connection. */
const CLIENTS_PER_CONNECTION = 256;

export const benchCommand = defineClientCommand({
  name: "bench",
  summary: "Measure the throughput and latency of the running cluster",
  details:
    "It writes keys under a new prefix, bench/RANDOM/, and deletes them at the end. By default each client sends its next call when the one before has ended. " +
    "With --rate calls are due at fixed times, and their latency counts from then: use this to see how the cluster " +
    "answers under a given load. No call is retried. Ctrl-C ends the run and prints the result so far.",
  options: {
    reads: option(
      "SHARE",
      fractionReader,
      "Share of the calls that read, from 0 (only puts) to 1 (only gets)",
      "0",
    ),
    consistency: option("LEVEL", oneOf(["linearizable", "local"]), "Consistency of the gets", "linearizable"),
    clients: option("N", integerReader(1, 100_000), "Number of clients. Each has one call in flight", "64"),
    rate: option("N", integerReader(1, 10_000_000), "Calls per second of all clients together"),
    keys: option("N", integerReader(1, 100_000_000), "Number of keys", "10000"),
    "value-size": option("BYTES", integerReader(0, 4_194_304), "Size of each value", "256"),
    duration: option("TIME", timeoutMsReader, "How long to measure", "10"),
    "warm-up": option("TIME", timeoutMsReader, "How long to load the cluster before the measurement", "2"),
    servers: option(
      "ADDRESSES",
      seedAddressListReader,
      "Call the cluster that has servers at these addresses, and no frontend",
    ),
  },
  usesEtcdctlVariables: ({ servers }) => servers === null,
  defaultTimeoutSeconds: 5,
  examples: [
    "bench",
    "bench --reads 0.9 --clients 256",
    "bench --servers 127.0.0.1:9001,127.0.0.1:9002,127.0.0.1:9003",
  ],
  run: async ({ address, servers, consistency, timeout, dialer, reads, clients, keys, ...values }) => ({
    kind: "job",
    async run(signal) {
      const connections = Math.ceil(clients / CLIENTS_PER_CONNECTION);
      const calls = { dialer, consistency, timeoutMs: timeout, connections };
      const addresses =
        servers === null ? [address] : await discoverServerAddresses(dialer, servers, timeout);
      const keyPrefix = `bench/${randomBytes(6).toString("hex")}/`;
      using etcd = new EtcdClient(addresses, timeout, dialer);
      await using cleanup = new AsyncDisposableStack();
      // The target is closed before the cleanup, so that no further put follows the deletion.
      using target =
        servers === null ? new FrontendTarget(address, calls) : new DirectToServersTarget(addresses, calls);
      // An unreachable cluster fails here, before there is anything to delete.
      await target.fetchHighestTerm();
      cleanup.defer(() => deleteKeys(etcd, keyPrefix));
      using progress = new ProgressLine();
      const load = {
        keyPrefix,
        reads,
        clients,
        keys,
        ratePerSecond: values.rate,
        valueBytes: values["value-size"],
        durationMs: values.duration,
        warmUpMs: values["warm-up"],
      };
      const result = await runBench(target, load, signal, (text) => progress.show(text));
      const settings = {
        ...(servers === null ? { address } : { servers }),
        ...load,
        ...calls,
      };
      const json = {
        ...benchJson(result),
        settings,
        interrupted: signal.aborted,
      };
      const output = { stdout: benchText(result), stderr: null, json };
      return { kind: "done", exitCode: result.answered > 0 ? 0 : EXIT_CODE.failure, output };
    },
  }),
});

/** Deletes the keys of a run. A failure is only reported, because the measurement is still valid. */
async function deleteKeys(etcd: EtcdClient, prefix: string): Promise<void> {
  try {
    await etcd.call("KV/DeleteRange", toKeyAndRangeEnd(Buffer.from(prefix), true));
  } catch (error) {
    const cure = `remove them with "raftkv delete ${prefix} --prefix"`;
    await printNotice(`warning: keys of this run may remain (${describeError(error)}): ${cure}`);
  }
}

/** Resolves to the addresses of all servers of the cluster. Falls back to the addresses given with --servers. */
async function discoverServerAddresses(
  dialer: Dialer,
  seeds: readonly SeedServer[],
  timeoutMs: number,
): Promise<readonly string[]> {
  const cluster = await discoverClusterFromSeeds(dialer, seeds, timeoutMs);
  if (cluster instanceof Error || cluster.members.length <= seeds.length)
    return seeds.map(({ address }) => address);
  return cluster.members.map(({ id, address }) => seedAddresses(seeds).get(id) ?? address);
}
