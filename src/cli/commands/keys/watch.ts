import { collectGarbageIfDue } from "../../../backup/garbage.ts";
import { RaftKvError } from "../../../base/errors.ts";
import type { KeyValue } from "../../../../proto/etcd/kv.ts";
import { FrontendConnection } from "../../../client/commands/frontend-connection.ts";
import { hasCode } from "../../../client/core/errors.ts";
import { ResumingWatch } from "../../../client/sdk/watch.ts";
import { integerReader } from "../../../base/config/value-reader.ts";
import { isTerminal } from "../../../base/observability/is-terminal.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { argument, booleanFlag, option } from "../../shared/command.ts";
import {
  argumentBytes,
  BASE64_OPTION,
  keyToJson,
  keyToText,
  toKeyAndRangeEnd,
  valueToText,
} from "../../shared/keys.ts";
import { probeIsMember } from "../../shared/connection/chosen-address.ts";
import { pipedRow } from "../../shared/table.ts";
import { silentResult, UsageError } from "../../shared/result.ts";
import { printData } from "../../shared/terminal.ts";
import { utf8TextReader } from "../../shared/values.ts";
import { explainDenial } from "../../../client/commands/denial.ts";

export const watchCommand = defineClientCommand({
  name: "watch",
  summary: "Print each change of a key, until Ctrl-C",
  details:
    "The watch continues without a gap when a server fails. Each line shows the revision of a change. To continue " +
    "after an interruption, watch from the revision after the last one. A terminal shows the beginning of long " +
    "values. A pipe or a file gets the exact bytes, with tabs between the fields.\n\n" +
    'With --json, each change is a line of JSON: {"type":"put","key":"…","value":"…","revision":5} or ' +
    '{"type":"delete","key":"…","revision":6}.',
  arguments: { key: argument(utf8TextReader, "The key, or the prefix") },
  options: {
    prefix: booleanFlag("Watch all keys that begin with KEY"),
    from: option(
      "REVISION",
      integerReader(1, Number.MAX_SAFE_INTEGER),
      "Begin with the changes of this revision, instead of the next change",
    ),
    ...BASE64_OPTION,
  },
  defaultTimeoutSeconds: 5,
  examples: ["watch greeting", "watch /services/ --prefix --from 100"],
  async run({ key, prefix, from, base64, json, address, addresses, login, timeout, dialer }) {
    if (key === "" && !prefix) throw new UsageError("KEY is empty: with --prefix, that means all keys");
    const range = toKeyAndRangeEnd(argumentBytes(key, base64), prefix);
    const formatPlain = isTerminal("stdout") ? formatChangeAsTextLine : formatChangeAsPipedRow;
    const format = json ? formatChangeAsJsonLine : formatPlain;
    return {
      kind: "job",
      async run(signal) {
        using frontend = new FrontendConnection(addresses, timeout, dialer);
        // If the address is a member and not a frontend, start the watch without waiting for a leader. Members serve
        // watches even when there is no leader.
        const startsLocally = await probeIsMember(address, timeout, dialer);
        // Called while the watch cannot resume, for example because there is no leader. Keep waiting as long as some
        // server accepts a connection, and fail if none does.
        const onOutage = async (next: number): Promise<void> => {
          await frontend.connect().catch((cause: RaftKvError) => {
            throw new RaftKvError(cause.code, `${cause.message}; continue with --from ${next}`, { cause });
          });
        };
        const options = { signal, startsLocally, onOutage, ...(from !== null && { fromRevision: from }) };
        try {
          for await (const kv of new ResumingWatch(
            frontend.getFailoverConnection(login, !startsLocally),
            range,
            options,
          )) {
            const line = format(kv);
            if (!(await printData(line))) break;
            collectGarbageIfDue(line.length + kv.value.length);
          }
        } catch (error) {
          const explained = await explainDenial(error, frontend, range);
          if (explained !== error) throw explained;
          if (!hasCode(error, "compacted", "permissionDenied", "unauthenticated"))
            frontend.rethrowAsRaftKvError(error);
          throw new RaftKvError(
            hasCode(error, "compacted") ? "failedPrecondition" : "permissionDenied",
            `the watch has ended: ${(error as Error).message.replace("the watch has ended: ", "")}`,
          );
        }
        return silentResult(0);
      },
    };
  },
});

/** Formats a change as a JSON line. Version 0 marks a deletion. */
function formatChangeAsJsonLine(kv: KeyValue): string {
  const key = keyToJson(kv.key);
  const revision = Number(kv.mod_revision);
  const change =
    kv.version > 0n
      ? { type: "put", key, value: keyToJson(kv.value), revision }
      : { type: "delete", key, revision };
  return `${JSON.stringify(change)}\n`;
}

function formatChangeAsPipedRow({ mod_revision: revision, version, key, value }: KeyValue): Buffer {
  const name = key.toString("latin1");
  const change = version > 0n ? ["put", name, value.toString("latin1")] : ["delete", name];
  return Buffer.from(pipedRow([revision, ...change]), "latin1");
}

function formatChangeAsTextLine(kv: KeyValue): string {
  const change =
    kv.version > 0n
      ? `put     ${keyToText(kv.key)}  ${valueToText(kv.value)}`
      : `delete  ${keyToText(kv.key)}`;
  return `${kv.mod_revision}  ${change}\n`;
}
