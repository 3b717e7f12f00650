import { fstatSync } from "node:fs";
import { integerReader } from "../../../base/config/value-reader.ts";
import { nullIfRaftKvError, RaftKvError } from "../../../base/errors.ts";
import type { EtcdClient } from "../../../client/commands/etcd-client.ts";
import { MAX_MESSAGE_BYTES } from "../../../net/wire/definition.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { argument, option } from "../../shared/command.ts";
import { successResult, UsageError, verdictResult } from "../../shared/result.ts";
import { argumentBytes, BASE64_OPTION, keyToJson } from "../../shared/keys.ts";
import { ttlSecondsReader, utf8TextReader } from "../../shared/values.ts";
import { putIfRevision } from "./conditional-put.ts";

export const putCommand = defineClientCommand({
  name: "put",
  summary: "Set a key",
  details:
    "The command succeeds once the write is on the disks of a majority of the servers.\n\n" +
    'An empty pipe is refused, because the program that writes to it may have failed. For an empty value, give "".',
  arguments: {
    key: argument(utf8TextReader, "The key"),
    value: argument(
      utf8TextReader,
      'The value. "-" reads it from stdin, byte for byte, with any last newline',
    ),
  },
  options: {
    ttl: option("TIME", ttlSecondsReader, "Delete the key after this time, unless it is set again"),
    "if-revision": option(
      "N",
      integerReader(0, Number.MAX_SAFE_INTEGER),
      'Write only if the key still has this revision, which "get --json" shows. 0: only if the key does not exist. ' +
        "Otherwise the exit code is 1",
    ),
    ...BASE64_OPTION,
  },
  defaultTimeoutSeconds: 5,
  examples: [
    "put greeting hello",
    "put session/42 alice --ttl 30s",
    "put owner alice --if-revision 0",
    "put config - < config.yaml",
    'put -- balance "-5"',
  ],
  async run({
    key: name,
    value: text,
    ttl,
    "if-revision": expected,
    base64,
    "password-file": passwordFile,
    etcd,
  }) {
    if (text === "-" && passwordFile === "-")
      throw new UsageError("VALUE and --password-file cannot both read stdin");
    const key = argumentBytes(name, base64);
    const value = text === "-" ? await readStdin() : Buffer.from(text);
    const lease = ttl === null ? "0" : await grantLease(etcd, ttl);
    const put = { key, value, lease };
    const { revision, conflict } =
      expected === null
        ? { revision: Number((await etcd.call("KV/Put", put)).header.revision), conflict: null }
        : await putIfRevision(etcd, put, expected);
    const json = { ok: conflict === null, key: keyToJson(key), revision };
    if (conflict === null) return successResult("OK", json);
    // A script that polls for a key would otherwise leave one lease behind for each attempt.
    if (ttl !== null) await etcd.call("Lease/LeaseRevoke", { ID: lease }).catch(nullIfRaftKvError);
    return verdictResult(false, null, json, conflict);
  },
});

/** Resolves to the id of a new lease. A lost answer counts as an outage, because the key has not been written yet. */
async function grantLease(etcd: EtcdClient, ttl: number): Promise<string> {
  try {
    return (await etcd.call("Lease/LeaseGrant", { TTL: ttl })).ID;
  } catch (error) {
    if (!(error instanceof RaftKvError) || error.code !== "unknownOutcome") throw error;
    const what =
      'the cluster did not answer the request for a lease: nothing was written; see "raftkv status"';
    throw new RaftKvError("unavailable", what, { cause: error });
  }
}

async function readStdin(): Promise<Buffer> {
  const chunks: Uint8Array[] = [];
  let byteLength = 0;
  for await (const chunk of Bun.stdin.stream()) {
    chunks.push(chunk);
    byteLength += chunk.byteLength;
    if (byteLength > MAX_MESSAGE_BYTES) {
      throw new RaftKvError("invalidArgument", `the value on stdin has more than ${MAX_MESSAGE_BYTES} bytes`);
    }
  }
  if (byteLength === 0 && !fstatSync(0).isFile()) {
    const what = 'stdin is empty, so nothing was written. For an empty value, give "" instead of "-"';
    throw new RaftKvError("invalidArgument", what);
  }
  return Buffer.concat(chunks);
}
