import { RaftKvError } from "../base/errors.ts";
import { importLines } from "./backup/import.ts";
import { LineError } from "./backup/json-lines.ts";
import { EtcdClient } from "./client/etcd-client.ts";
import { FrontendClient } from "./client/frontend-client.ts";
import { clientCommand } from "./shared/client-command.ts";
import { argument } from "./shared/command.ts";
import { LiveLine } from "./shared/live-line.ts";
import { done } from "./shared/result.ts";
import { filePath } from "./shared/values.ts";

export const importCommand = clientCommand({
  name: "import",
  summary: "Set the keys in a file of JSON lines",
  details:
    'Each line is {"key":"…","value":"…"}, as "raftkv export" writes it; its help explains more. If a key appears more ' +
    "than once, its last line counts. An import that failed can be repeated: lines that were already imported have the " +
    "same effect again.",
  arguments: { file: argument(filePath, 'The file to read. "-" reads stdin') },
  timeoutSeconds: 30,
  examples: ["import data.jsonl"],
  async run({ file, address, timeout }) {
    using frontend = new FrontendClient(address, timeout);
    using etcd = new EtcdClient(address, timeout);
    using progress = new LiveLine();
    const startMs = performance.now();
    let lines = 0;
    const chunks = file === "-" ? Bun.stdin.stream() : Bun.file(file).stream();
    try {
      await importLines(chunks, { frontend, etcd }, timeout, (imported) => {
        lines = imported;
        progress.show(`${imported.toLocaleString("en")} keys imported`);
      });
    } catch (error) {
      if (!(error instanceof RaftKvError)) throw error;
      const place = error instanceof LineError ? `${file}:${error.lineNumber}` : file;
      const message = `${place}: ${error.message}; ${lines} lines were imported`;
      throw new RaftKvError(error.code, message, { cause: error });
    }
    const seconds = (performance.now() - startMs) / 1000;
    const text = `imported ${lines.toLocaleString("en")} keys in ${seconds.toFixed(1)} s`;
    return done(text, { ok: true, file, lines, seconds });
  },
});
