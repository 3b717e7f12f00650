import { RaftKvError } from "../../../base/errors.ts";
import { MAX_MESSAGE_BYTES } from "../../../net/wire/definition.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { argument, option } from "../../shared/command.ts";
import { successResult } from "../../shared/result.ts";
import { argumentBytes, BASE64_OPTION, keyToJson } from "../../shared/keys.ts";
import { ttlSecondsReader, utf8TextReader } from "../../shared/values.ts";

export const putCommand = defineClientCommand({
  name: "put",
  summary: "Set a key",
  details: "The command succeeds once the write is on the disks of a majority of the servers.",
  arguments: {
    key: argument(utf8TextReader, "The key"),
    value: argument(utf8TextReader, 'The value. "-" reads it from stdin, byte for byte'),
  },
  options: {
    ttl: option("TIME", ttlSecondsReader, "Delete the key after this time, unless it is set again"),
    ...BASE64_OPTION,
  },
  defaultTimeoutSeconds: 5,
  examples: [
    "put greeting hello",
    "put session/42 alice --ttl 30s",
    "put config - < config.yaml",
    'put -- balance "-5"',
  ],
  async run({ key: name, value: text, ttl, base64, etcd }) {
    const key = argumentBytes(name, base64);
    const value = text === "-" ? await readStdin() : Buffer.from(text);
    const lease = ttl === null ? "0" : (await etcd.call("Lease/LeaseGrant", { TTL: ttl })).ID;
    await etcd.call("KV/Put", { key, value, lease });
    return successResult("OK", { ok: true, key: keyToJson(key) });
  },
});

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
  return Buffer.concat(chunks);
}
