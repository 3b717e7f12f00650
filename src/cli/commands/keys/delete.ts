import { integerReader } from "../../../base/config/value-reader.ts";
import { isTerminal } from "../../../base/observability/is-terminal.ts";
import type { EtcdClient } from "../../../client/commands/etcd-client.ts";
import { describeRevisionMismatch, txnIfRevision } from "../../../client/core/if-revision.ts";
import type { Revision } from "../../../engine/kv/key-version.ts";
import { shellEscape } from "../../../health/command-text.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { argument, booleanFlag, option } from "../../shared/command.ts";
import { connectionFlagsForAdvice } from "../../shared/connection/call-flags.ts";
import { argumentBytes, BASE64_OPTION, keyToText, toKeyAndRangeEnd } from "../../shared/keys.ts";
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
    "if-revision": option(
      "N",
      integerReader(0, Number.MAX_SAFE_INTEGER),
      'Delete only if the key still has this revision, which "get --json" shows. Otherwise the exit code is 1',
    ),
    ...BASE64_OPTION,
  },
  defaultTimeoutSeconds: 5,
  examples: ["delete greeting", "delete /services/ --prefix", "delete owner --if-revision 42"],
  async run(values) {
    const { key, prefix, "if-revision": expected, base64, address, etcd } = values;
    // Refuse an empty key. Otherwise `raftkv delete "$KEY" --prefix` would delete every key when the variable is unset.
    if (key === "") throw new UsageError("KEY must not be empty");
    if (prefix && expected !== null)
      throw new UsageError("--if-revision is for one key, and does not work with --prefix");
    const keyBytes = argumentBytes(key, base64);
    const { deleted, revision, conflict } =
      expected === null
        ? await deleteKeys(etcd, keyBytes, prefix)
        : await deleteIfRevision(etcd, keyBytes, expected);
    const stdout = `deleted ${pluralize(deleted, "key")}`;
    // If nothing was deleted, the header has the revision of another write, which nobody must undo by mistake.
    if (deleted === 0) return verdictResult(false, stdout, { deleted, revision: null }, conflict);
    const undo = ["raftkv", "undo", revision, ...connectionFlagsForAdvice(values, address)];
    const hint = `to undo this, except for keys with a lease: ${undo.map(shellEscape).join(" ")}`;
    const json = { deleted, revision: Number(revision) };
    return successResult(stdout, json, prefix && isTerminal("stderr") ? hint : null);
  },
});

interface Deletion {
  readonly deleted: number;
  /** The store's revision after the call. */
  readonly revision: string;
  /** Why the condition has failed, or null. */
  readonly conflict: string | null;
}

async function deleteKeys(etcd: EtcdClient, key: Buffer, isPrefix: boolean): Promise<Deletion> {
  const { deleted, header } = await etcd.call("KV/DeleteRange", toKeyAndRangeEnd(key, isPrefix));
  return { deleted: Number(deleted), revision: header.revision, conflict: null };
}

async function deleteIfRevision(etcd: EtcdClient, key: Buffer, expected: Revision): Promise<Deletion> {
  const transaction = txnIfRevision(key, expected, { request_delete_range: { key } });
  const { succeeded, header, responses } = await etcd.call("KV/Txn", transaction);
  const found = Number(responses[0]?.response_range?.kvs[0]?.mod_revision ?? 0);
  return {
    deleted: Number(responses[0]?.response_delete_range?.deleted ?? 0),
    revision: header.revision,
    conflict: succeeded ? null : `${keyToText(key)} ${describeRevisionMismatch(found, expected)}`,
  };
}
