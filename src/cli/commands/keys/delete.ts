import { defineClientCommand } from "../../shared/client-command.ts";
import { argument, booleanFlag } from "../../shared/command.ts";
import { argumentBytes, BASE64_OPTION, toKeyAndRangeEnd } from "../../shared/keys.ts";
import { UsageError, verdictResult } from "../../shared/result.ts";
import { utf8TextReader } from "../../shared/values.ts";
import { pluralize } from "../../../base/format.ts";

export const deleteCommand = defineClientCommand({
  name: "delete",
  summary: "Delete a key, or all keys with a prefix",
  details: "Prints how many keys were deleted. If that is none, the exit code is 1.",
  arguments: { key: argument(utf8TextReader, "The key, or the prefix") },
  options: {
    prefix: booleanFlag("Delete all keys that begin with KEY, at once"),
    ...BASE64_OPTION,
  },
  defaultTimeoutSeconds: 5,
  examples: ["delete greeting", "delete /services/ --prefix"],
  async run({ key, prefix, base64, etcd }) {
    // Refuse an empty key. Otherwise `raftkv delete "$KEY" --prefix` would delete every key when the variable is unset.
    if (key === "") throw new UsageError("KEY must not be empty");
    const range = toKeyAndRangeEnd(argumentBytes(key, base64), prefix);
    const deleted = Number((await etcd.call("KV/DeleteRange", range)).deleted);
    const stdout = `deleted ${pluralize(deleted, "key")}`;
    return verdictResult(deleted !== 0, stdout, { deleted });
  },
});
