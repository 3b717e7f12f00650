import { isTerminal } from "../../../base/observability/is-terminal.ts";
import { shellEscape } from "../../../health/command-text.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { argument, booleanFlag } from "../../shared/command.ts";
import { connectionFlagsForAdvice } from "../../shared/connection/call-flags.ts";
import { argumentBytes, BASE64_OPTION, toKeyAndRangeEnd } from "../../shared/keys.ts";
import { successResult, UsageError, verdictResult } from "../../shared/result.ts";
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
  async run(values) {
    const { key, prefix, base64, address, etcd } = values;
    // Refuse an empty key. Otherwise `raftkv delete "$KEY" --prefix` would delete every key when the variable is unset.
    if (key === "") throw new UsageError("KEY must not be empty");
    const range = toKeyAndRangeEnd(argumentBytes(key, base64), prefix);
    const response = await etcd.call("KV/DeleteRange", range);
    const deleted = Number(response.deleted);
    const stdout = `deleted ${pluralize(deleted, "key")}`;
    // If nothing was deleted, the header has the revision of another write, which nobody must undo by mistake.
    if (deleted === 0) return verdictResult(false, stdout, { deleted, revision: null });
    const { revision } = response.header;
    const undo = ["raftkv", "undo", revision, ...connectionFlagsForAdvice(values, address)];
    const hint = `to undo this, except for keys with a lease: ${undo.map(shellEscape).join(" ")}`;
    const json = { deleted, revision: Number(revision) };
    return successResult(stdout, json, prefix && isTerminal("stderr") ? hint : null);
  },
});
