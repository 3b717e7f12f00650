import { oneOf } from "../../../base/config/value-reader.ts";
import { prefixKeyRange, singleKeyRange } from "../../../engine/kv/key-range.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { argument, booleanFlag, option } from "../../shared/command.ts";
import { printKeys } from "../../shared/key-listing.ts";
import { argumentBytes, BASE64_OPTION, keyToJson, keyToText } from "../../shared/keys.ts";
import { successResult } from "../../shared/result.ts";
import { utf8TextReader } from "../../shared/values.ts";
import { openPointInTimeSource, POINT_IN_TIME_OPTIONS } from "./past-options.ts";

export const getCommand = defineClientCommand({
  name: "get",
  summary: "Print the value of a key",
  details:
    "A pipe or a file gets exactly the value. At a terminal, control characters are escaped, and the line is ended. " +
    "If the key does not exist, stdout stays empty and the exit code is 1. With --prefix, " +
    'the output is that of "raftkv list".',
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
    const { key, prefix, consistency, base64, json } = values;
    const bytes = argumentBytes(key, base64);
    await using cleanup = new AsyncDisposableStack();
    const { historySource, revision, extraJsonFields } = await openPointInTimeSource(values, cleanup);
    const range = (prefix ? prefixKeyRange : singleKeyRange)(bytes.toString("latin1"));
    const query = { range, revision, serializable: consistency === "local" };
    if (prefix) return await printKeys(historySource, query, json, extraJsonFields);
    const [found] = (await Array.fromAsync(historySource.keys(query))).flat();
    const name = keyToJson(bytes);
    if (found !== undefined) {
      const value = Buffer.from(found.value, "latin1");
      return successResult(value, { key: name, found: true, value: keyToJson(value), ...extraJsonFields });
    }
    const output = {
      stdout: null,
      stderr: `no such key: ${keyToText(bytes)}`,
      json: { key: name, found: false, value: null, ...extraJsonFields },
    };
    return { kind: "done", exitCode: 1, output };
  },
});
