import { oneOf } from "../../../base/config/value-reader.ts";
import { clientCommand } from "../../shared/client-command.ts";
import { argument, flag, option } from "../../shared/command.ts";
import { printKeys } from "../../shared/key-listing.ts";
import { argumentBytes, BASE64_OPTION, keyToJson, keyToText } from "../../shared/keys.ts";
import { done } from "../../shared/result.ts";
import { utf8Text } from "../../shared/values.ts";

export const getCommand = clientCommand({
  name: "get",
  summary: "Print the value of a key",
  details:
    "A newline follows the value. If the key does not exist, stdout stays empty and the exit code is 1. With --prefix, " +
    'the output is that of "raftkv list".',
  arguments: { key: argument(utf8Text, "The key, or the prefix") },
  options: {
    prefix: flag("List all keys that begin with KEY"),
    consistency: option(
      "LEVEL",
      oneOf(["linearizable", "local"]),
      "linearizable: the newest value. local: what any one server has, which may be old, but works without a leader",
      "linearizable",
    ),
    ...BASE64_OPTION,
  },
  timeoutSeconds: 5,
  examples: ["get greeting", "get /services/ --prefix", "get greeting --consistency local"],
  async run({ key, prefix, consistency, base64, json, etcd }) {
    const bytes = argumentBytes(key, base64);
    const serializable = consistency === "local";
    if (prefix) {
      const listing = { prefix: bytes, limit: null, keysOnly: false, serializable };
      return printKeys(etcd, listing, json);
    }
    const [found] = (await etcd.call("KV/Range", { key: bytes, serializable })).kvs;
    const name = keyToJson(bytes);
    if (found !== undefined)
      return done(found.value, { key: name, found: true, value: keyToJson(found.value) });
    const output = {
      stdout: null,
      stderr: `no such key: ${keyToText(bytes)}`,
      json: { key: name, found: false, value: null },
    };
    return { kind: "done", exitCode: 1, output };
  },
});
