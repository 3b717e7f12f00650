import { RaftKvError } from "../../../base/errors.ts";
import { EtcdClient, type EtcdEvent, type WatchResponse } from "../../../client/etcd-client.ts";
import { integer } from "../../../base/config/value-reader.ts";
import { clientCommand } from "../../shared/client-command.ts";
import { argument, flag, option } from "../../shared/command.ts";
import {
  argumentBytes,
  BASE64_OPTION,
  keyToJson,
  keyToText,
  rangeFields,
  valueToText,
} from "../../shared/keys.ts";
import { printText } from "../../shared/terminal.ts";
import { utf8Text } from "../../shared/values.ts";

export const watchCommand = clientCommand({
  name: "watch",
  summary: "Print each change of a key, until Ctrl-C",
  details:
    "The watch continues without a gap when a server fails. Each line shows the revision of a change. To continue " +
    "after an interruption, watch from the revision after the last one.\n\n" +
    'With --json, each change is a line of JSON: {"type":"put","key":"…","value":"…","revision":5} or ' +
    '{"type":"delete","key":"…","revision":6}.',
  arguments: { key: argument(utf8Text, "The key, or the prefix") },
  options: {
    prefix: flag("Watch all keys that begin with KEY"),
    from: option(
      "REVISION",
      integer(1, Number.MAX_SAFE_INTEGER),
      "Begin with the changes of this revision, instead of the next change",
    ),
    ...BASE64_OPTION,
  },
  timeoutSeconds: 5,
  examples: ["watch greeting", "watch /services/ --prefix --from 100"],
  async run({ key, prefix, from, base64, json, address, timeout, dialer }) {
    const creation = { ...rangeFields(argumentBytes(key, base64), prefix), start_revision: from ?? 0 };
    return {
      kind: "job",
      async run(signal) {
        using client = new EtcdClient(address, timeout, dialer);
        /** Where another watch would continue; null: this one has not begun. */
        let next: number | null = null;
        try {
          for await (const { header, events, canceled, ...end } of client.watch(creation, signal)) {
            if (canceled) throw endOf(end);
            const last = events.at(-1);
            if (last !== undefined) next = Number(last.kv.mod_revision) + 1;
            else next ??= from ?? Number(header.revision) + 1;
            if (!(await printText(events.map(json ? jsonLine : textLine).join("")))) break;
          }
        } catch (error) {
          if (!(error instanceof RaftKvError) || error.code !== "unavailable" || next === null) throw error;
          throw new RaftKvError(error.code, `${error.message}; continue with --from ${next}`, {
            cause: error,
          });
        }
        return { kind: "done", exitCode: 0, output: { stdout: null, stderr: null, json: null } };
      },
    };
  },
});

function endOf({
  compact_revision,
  cancel_reason,
}: Pick<WatchResponse, "compact_revision" | "cancel_reason">): RaftKvError {
  const compacted = Number(compact_revision);
  const why = compacted > 0 ? `changes before revision ${compacted} are gone` : cancel_reason;
  return new RaftKvError("failedPrecondition", `the watch has ended: ${why}`);
}

function jsonLine({ type, kv }: EtcdEvent): string {
  const key = keyToJson(kv.key);
  const revision = Number(kv.mod_revision);
  const change =
    type === "PUT"
      ? { type: "put", key, value: keyToJson(kv.value), revision }
      : { type: "delete", key, revision };
  return `${JSON.stringify(change)}\n`;
}

function textLine({ type, kv }: EtcdEvent): string {
  const change =
    type === "PUT"
      ? `put     ${keyToText(kv.key)}  ${valueToText(kv.value)}`
      : `delete  ${keyToText(kv.key)}`;
  return `${kv.mod_revision}  ${change}\n`;
}
