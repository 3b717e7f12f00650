import { RaftKvError } from "../../../base/errors.ts";
import { importLines } from "../../../backup/import.ts";
import { checkImport, openImportInput, type CheckedImport } from "../../../backup/import-check.ts";
import { LivingLeases } from "../../../backup/living-leases.ts";
import { bytesToJson } from "../../../base/json-bytes.ts";
import { LineError } from "../../../backup/records.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { argument } from "../../shared/command.ts";
import { errorAfterPartialWork } from "../../shared/process/exit-codes.ts";
import { ProgressLine } from "../../shared/progress-line.ts";
import { successResult } from "../../shared/result.ts";
import { filePathReader } from "../../shared/values.ts";
import { formatCount, pluralize } from "../../../base/format.ts";
import { skippedKeyLines } from "./skipped-keys.ts";

export const importCommand = defineClientCommand({
  name: "import",
  summary: "Set the keys in an export of RaftKV, etcd or Consul",
  details:
    'Each line is {"key":"…","value":"…"}, as "raftkv export" writes it; its help explains more. If a key appears more ' +
    "than once, its last line counts. The whole file is checked before the first write. Meanwhile stdin or a " +
    "pipe takes disk space in $TMPDIR or /var/tmp. An import that failed can be repeated: lines that were already " +
    "imported have the same effect again.\n\n" +
    `The file can also be the output of 'etcdctl get --prefix "" -w json' or of "consul kv export". Their base64 is decoded. ` +
    "Flags of Consul are dropped, with a warning. A dump without values, as from --keys-only, is refused.\n\n" +
    `A key with a "ttl" gets a new lease. A key with a lease but no TTL, as etcdctl and "raftkv list --json" print it, is ` +
    "skipped and listed, because it would never expire. So is a key that has a lease in the cluster now, such as that of a lock or a leader.",
  arguments: { file: argument(filePathReader, 'The file to read. "-" reads stdin') },
  defaultTimeoutSeconds: 30,
  examples: ["import data.jsonl"],
  async run({ file, timeout, etcd, frontend }) {
    using progress = new ProgressLine();
    const startMs = performance.now();
    let lines = 0;
    await using cleanup = new AsyncDisposableStack();
    const input = await openImportInput(file, cleanup);
    const leases = new LivingLeases(etcd);
    let checked: CheckedImport;
    try {
      progress.show("checking the file");
      checked = await checkImport(input);
      await importLines(checked, { etcd, frontend, leases }, timeout, (imported) => {
        lines = imported;
        progress.show(`${formatCount(imported)} keys imported`);
      });
    } catch (error) {
      if (!(error instanceof RaftKvError)) throw error;
      const place = error instanceof LineError ? `${file}:${error.lineNumber}` : file;
      const message = `${place}: ${error.message}; ${lines} lines were imported`;
      const failure = new RaftKvError(error.code, message, { cause: error });
      throw lines > 0 ? errorAfterPartialWork(failure) : failure;
    }
    const seconds = (performance.now() - startMs) / 1000;
    const text = `imported ${pluralize(lines, "key")} in ${seconds.toFixed(1)} s`;
    const { leasedKeys } = checked;
    const warnings = [...checked.warnings];
    if (leases.hasUncheckedKeys)
      warnings.push("keys that you may not read were written even if they had a lease");
    const notes = [
      ...warnings.map((warning) => `warning: ${warning}`),
      ...skippedKeyLines(leasedKeys, 'with a lease but no TTL ("raftkv export" writes the TTL)'),
      ...skippedKeyLines(leases.heldKeys, "that a living lease holds"),
    ];
    const stderr = notes.join("\n") || null;
    const skipped = Array.from(leasedKeys.union(leases.heldKeys), bytesToJson);
    const json = { ok: true, file, lines, seconds, warnings, skipped };
    return successResult(text, json, stderr);
  },
});
