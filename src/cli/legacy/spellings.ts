/** Supports the command and flag names of release 0.0. They are hidden from --help and from shell completion. */
import { integerReader, oneOf } from "../../base/config/value-reader.ts";
import { MAX_MEMBERS } from "../../engine/raft/configuration.ts";
import { hidden, option } from "../shared/command.ts";
import { UsageError } from "../shared/result.ts";
import { clusterNameReader, dialAddressReader } from "../shared/values.ts";
import { convertLegacySimSettings } from "./swarm.ts";

export const LEGACY_SERVER_OPTIONS = {
  advertise: hidden(option("HOST:PORT", dialAddressReader, "The address that a joining server announces")),
  "new-cluster-id": hidden(option("NAME", clusterNameReader, "Stands for --cluster-id after --bootstrap N")),
};

export const LEGACY_BENCH_OPTIONS = {
  connections: hidden(option("N", integerReader(1, 100_000), "Number of connections")),
  count: hidden(
    option("N", integerReader(1, 1_000_000_000), "Measure this many calls instead of a duration"),
  ),
  jobs: hidden(option("N", integerReader(1, 256), "The least number of connections", "1")),
  seed: hidden(option("SEED", integerReader(0, 999_999_999_999), "Draws keys and values", "1")),
};

const READ_FRACTION_BY_WORKLOAD = { put: "0", get: "1", mixed: "0.5" } as const;

/** Returns the arguments with today's spellings in place of old ones. Throws UsageError. */
export function rewriteLegacyArgs(args: readonly string[]): readonly string[] {
  const end = args.includes("--") ? args.indexOf("--") : args.length;
  const head = args.slice(0, end);
  const tail = args.slice(end);
  const [first = "", second] = head;
  const name = first === "snapshot" ? `snapshot ${second}` : first;
  // "start N" is the old name of "new-cluster N", which replaces the cluster. A user who types it may have meant
  // "--start N" or "start-server N", which destroy nothing. So keep the old cluster's files unless --erase is given.
  if (name === "start" && args.length > 1)
    head.splice(0, 1, "new-cluster", ...(head.includes("--erase") ? [] : ["--set-aside"]));
  if (name === "transfer") head[0] = "transfer-leadership";
  if (name === "bench") rewriteBenchArgs(head);
  if (name.startsWith("-")) rewriteServerArgs(head);
  if (name === "snapshot restore") {
    const directory = takeOptionValue(head, "--dir");
    if (directory !== null) tail.push(...(tail.length === 0 ? ["--"] : []), directory);
  }
  if (name === "simulate") {
    const swarm = takeOptionValue(head, "--swarm");
    if (swarm !== null) head.push("--settings", convertLegacySimSettings(swarm));
  }
  const replacesFiles = name === "export" || name === "snapshot save";
  return [...head.filter((arg) => !(replacesFiles && arg === "--force")), ...tail];
}

function rewriteBenchArgs(args: string[]): void {
  const workload = option("", oneOf(["put", "get", "mixed"]), "").read(
    takeOptionValue(args, "--workload"),
    "--workload",
  );
  if (workload === null) return;
  const reads = takeOptionValue(args, "--reads");
  if (reads !== null && workload !== "mixed") throw new UsageError("--reads is for --workload mixed only");
  args.push("--reads", reads?.replace(/\.0+$/, "") ?? READ_FRACTION_BY_WORKLOAD[workload]);
}

function rewriteServerArgs(args: string[]): void {
  for (const name of ["--bootstrap", "--rejoin"]) {
    if (!/^\d+$/.test(takeOptionValue([...args], name) ?? "")) continue;
    const count = option("", integerReader(1, MAX_MEMBERS), "", "").read(takeOptionValue(args, name), name);
    const peers = takeOptionValue(args, "--peers") ?? [...Array(count).keys()].join(",");
    const { length } = peers.split(",");
    if (length !== count) throw new UsageError(`${name} ${count} does not fit --peers, which has ${length}`);
    const clusterId = name === "--bootstrap" ? takeOptionValue(args, "--cluster-id") : null;
    args.push(name, "--peers", peers, ...(clusterId === null ? [] : [`--new-cluster-id=${clusterId}`]));
  }
}

/** Removes an option with its value from `args`. Returns the value; null if the option is absent or has none. */
function takeOptionValue(args: string[], name: string): string | null {
  const at = args.findIndex((arg) => arg === name || arg.startsWith(`${name}=`));
  if (at === -1) return null;
  if (args[at] !== name)
    return args
      .splice(at, 1)
      .join("")
      .slice(name.length + 1);
  const value = args[at + 1];
  if (value === undefined || value.startsWith("--")) return null;
  args.splice(at, 2);
  return value;
}
