import { mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { basename, resolve } from "node:path";
import { spoolDirectory } from "../../../backup/backup-input.ts";
import { RaftKvError } from "../../../base/errors.ts";
import { EtcdClient } from "../../../client/commands/etcd-client.ts";
import { defineClientCommand } from "../../shared/client-command.ts";
import { argument } from "../../shared/command.ts";
import { argumentBytes, BASE64_OPTION, keyToJson } from "../../shared/keys.ts";
import { exactVariable, startShellCommand } from "../../shared/process/user-program.ts";
import { successResult, UsageError, verdictResult } from "../../shared/result.ts";
import { utf8TextReader } from "../../shared/values.ts";
import { putIfRevision } from "./conditional-put.ts";

const MAX_FILE_NAME_CHARS = 64;

/** An editor that ends sooner has probably only opened a window. */
const MIN_EDIT_MS = 1000;
const EDITOR_MUST_WAIT_HINT = 'the editor returned at once: make it wait, as in EDITOR="code --wait"';

export const editCommand = defineClientCommand({
  name: "edit",
  summary: "Change a value in an editor",
  details:
    "Opens the value in $VISUAL, $EDITOR or vi. A missing key begins empty. The key keeps its lease. If the value " +
    "had no final newline, one that the editor adds is dropped.\n\n" +
    "Nothing is written if the value is unchanged, if the editor fails, or if the key has changed meanwhile. In the last " +
    "case the exit code is 1. An edit that was not written stays in a private file, which the error names.",
  arguments: { key: argument(utf8TextReader, "The key") },
  options: BASE64_OPTION,
  defaultTimeoutSeconds: 5,
  examples: ["edit /config/app.yaml"],
  async run({ key: name, base64, etcd, addresses, timeout, dialer }) {
    if (name === "") throw new UsageError("KEY must not be empty");
    const key = argumentBytes(name, base64);
    const [found] = (await etcd.call("KV/Range", { key })).kvs;
    const original = found?.value ?? Buffer.alloc(0);
    const expected = Number(found?.mod_revision ?? 0);
    using _ = ignoreKeyboardSignals();
    await using draft = await Draft.create(key, original);
    const startMs = performance.now();
    const problem = await runEditor(draft.path);
    const value = await draft.read();
    draft.isKept = !value.equals(original);
    const note = draft.isKept ? `. Your edit is in ${draft.path}` : "";
    if (problem !== null) throw new RaftKvError("io", `nothing was written: ${problem}${note}`);
    const json = { ok: true, key: keyToJson(key), changed: false, revision: expected };
    const hint = performance.now() - startMs < MIN_EDIT_MS ? EDITOR_MUST_WAIT_HINT : null;
    if (!draft.isKept) return successResult("unchanged", json, hint);
    // A new connection, because the first may have broken during a long edit.
    using writer = new EtcdClient(addresses, timeout, dialer);
    const put = { key, value, ignore_lease: found !== undefined };
    const { revision, conflict } = await putIfRevision(writer, put, expected).catch((cause: unknown) => {
      throw cause instanceof RaftKvError
        ? new RaftKvError(cause.code, cause.message + note, { cause })
        : cause;
    });
    if (conflict !== null)
      return verdictResult(false, null, { ...json, ok: false, revision, file: draft.path }, conflict + note);
    draft.isKept = false;
    return successResult("OK", { ...json, changed: true, revision });
  },
});

/** The file that the editor changes. It has a private directory, which also hides the editor's swap and backup files. */
class Draft implements AsyncDisposable {
  readonly path: string;
  /** Whether the file has an edit that must outlive this process. */
  isKept = false;
  readonly #directory: string;
  readonly #original: Buffer;

  private constructor(directory: string, name: string, original: Buffer) {
    this.path = resolve(directory, name);
    this.#directory = directory;
    this.#original = original;
  }

  static async create(key: Buffer, original: Buffer): Promise<Draft> {
    // The name ends like the key, because editors choose the syntax by the extension.
    const ending = basename(key.toString())
      .replaceAll(/[^\w.-]/g, "_")
      .slice(-MAX_FILE_NAME_CHARS);
    const directory = await mkdtemp(resolve(spoolDirectory(), "raftkv-edit-"));
    const draft = new Draft(directory, /\w/.test(ending) ? ending : "value", original);
    await writeFile(draft.path, original, { mode: 0o600 });
    return draft;
  }

  /** Resolves to the edited value, without a final newline that the original lacked. */
  async read(): Promise<Buffer> {
    const saved = await readFile(this.path);
    if (this.#original.toString("latin1").endsWith("\n")) return saved;
    const newline = this.#original.includes("\r\n") ? /\r?\n$/ : /\n$/;
    return Buffer.from(saved.toString("latin1").replace(newline, ""), "latin1");
  }

  async [Symbol.asyncDispose](): Promise<void> {
    if (!this.isKept) await rm(this.#directory, { recursive: true, force: true });
  }
}

/** Leaves the terminal's signals to the editor. Emacs, for example, uses SIGINT for its key C-g. */
function ignoreKeyboardSignals(): Disposable {
  process.on("SIGINT", ignoreSignal).on("SIGQUIT", ignoreSignal);
  return { [Symbol.dispose]: () => void process.off("SIGINT", ignoreSignal).off("SIGQUIT", ignoreSignal) };
}

function ignoreSignal(): void {}

/** Runs the user's editor, and resolves to why its result must not be written, or to null. */
async function runEditor(path: string): Promise<string | null> {
  // As for git, the variable is a shell command, so it may have arguments and quotes.
  const editor = exactVariable("VISUAL") ?? exactVariable("EDITOR") ?? "vi";
  const exitCode = await startShellCommand(editor, { args: [path], ownsKeyboard: true }).exited;
  return exitCode === 0 ? null : `the editor ${JSON.stringify(String(editor))} ended with code ${exitCode}`;
}
