import { oneOf } from "../../../base/config/value-reader.ts";
import { nullIfRaftKvError } from "../../../base/errors.ts";
import type { EtcdClient } from "../../../client/commands/etcd-client.ts";
import { prefixKeyRange, singleKeyRange } from "../../../engine/kv/key-range.ts";
import { NO_LEASE, type LeaseId } from "../../../engine/kv/key-version.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { argument, booleanFlag, option } from "../../shared/command.ts";
import { printKeys } from "../../shared/key-listing.ts";
import { argumentBytes, BASE64_OPTION, keyToJson, keyToText } from "../../shared/keys.ts";
import { successResult, verdictResult } from "../../shared/result.ts";
import { utf8TextReader } from "../../shared/values.ts";
import { openPointInTimeSource, POINT_IN_TIME_OPTIONS } from "./past-options.ts";

/** Only a leader knows a lease's remaining time. A local read works without one, so it waits only this long. */
const LOCAL_TTL_TIMEOUT_MS = 1000;

export const getCommand = defineClientCommand({
  name: "get",
  summary: "Print the value of a key",
  details:
    "A pipe or a file gets exactly the value. At a terminal, control characters are escaped, and the line is ended. " +
    "If the key does not exist, stdout stays empty and the exit code is 1. With --prefix, " +
    'the output is that of "raftkv list".\n\n' +
    'With --json, "revision" is that of the key\'s last change, or 0 for a missing key. A leased key also has "lease", ' +
    'and its remaining seconds as "ttl". Reads of the past, and local reads without a leader, have no "ttl".',
  arguments: { key: argument(utf8TextReader, "The key, or the prefix") },
  options: {
    prefix: booleanFlag("List all keys that begin with KEY"),
    consistency: option(
      "LEVEL",
      oneOf(["linearizable", "local"]),
      "linearizable: the newest value. local: what any one server has, which may be old, but works without a leader",
      "linearizable",
    ),
    ...POINT_IN_TIME_OPTIONS,
    ...BASE64_OPTION,
  },
  usesEtcdctlVariables: ({ from }) => from === null,
  defaultTimeoutSeconds: 5,
  examples: [
    "get greeting",
    "get /services/ --prefix",
    "get greeting --consistency local",
    'get greeting --at "10m ago"',
  ],
  async run(values) {
    const { key, prefix, consistency, base64, json, etcd } = values;
    const bytes = argumentBytes(key, base64);
    await using cleanup = new AsyncDisposableStack();
    const { historySource, revision, extraJsonFields } = await openPointInTimeSource(values, cleanup);
    const range = (prefix ? prefixKeyRange : singleKeyRange)(bytes.toString("latin1"));
    const query = { range, revision, serializable: consistency === "local" };
    if (prefix) return await printKeys(historySource, query, json, extraJsonFields);
    const [found] = (await Array.fromAsync(historySource.keys(query))).flat();
    const name = keyToJson(bytes);
    if (found === undefined) {
      const missing = { key: name, found: false, value: null, revision: 0, ...extraJsonFields };
      return verdictResult(false, null, missing, `no such key: ${keyToText(bytes)}`);
    }
    const value = Buffer.from(found.value, "latin1");
    const isLeased = found.lease !== NO_LEASE;
    const ttl =
      json && isLeased && revision === null
        ? await remainingSeconds(etcd, found.lease, query.serializable)
        : null;
    return successResult(value, {
      key: name,
      found: true,
      value: keyToJson(value),
      revision: found.modRevision,
      ...(isLeased && { lease: String(found.lease) }),
      ...(ttl !== null && { ttl }),
      ...extraJsonFields,
    });
  },
});

/** Resolves to the seconds that a lease has left. For a local read, it resolves to null if no leader answers. */
async function remainingSeconds(etcd: EtcdClient, lease: LeaseId, isLocal: boolean): Promise<number | null> {
  const request = { ID: String(lease) };
  const answer = isLocal
    ? await etcd.call("Lease/LeaseTimeToLive", request, LOCAL_TTL_TIMEOUT_MS).catch(nullIfRaftKvError)
    : await etcd.call("Lease/LeaseTimeToLive", request);
  // A lease that has ended since the read reports -1.
  return answer && Math.max(0, Number(answer.TTL));
}
