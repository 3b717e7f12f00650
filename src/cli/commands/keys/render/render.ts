import { readFile, realpath } from "node:fs/promises";
import { describeError, RaftKvError } from "../../../../base/errors.ts";
import { getBOMEncoding } from "../../../../base/text-encoding.ts";
import { FrontendConnection } from "../../../../client/commands/frontend-connection.ts";
import { defineClientCommand } from "../../../shared/client-command.ts";
import { argument, booleanFlag, option } from "../../../shared/command.ts";
import { silentResult, successResult, UsageError, type FinishedCommand } from "../../../shared/result.ts";
import { print, printData } from "../../../shared/terminal.ts";
import { filePathReader, nameListReader, utf8TextReader } from "../../../shared/values.ts";
import { isStdout } from "../../files/backup-output.ts";
import { keepRendering, waitingForCluster } from "./keep-rendering.ts";
import { MirroredPrefixes, type KeysAtRevision } from "./mirrored-prefixes.ts";
import { reloadIfDue, replaceIfDifferent, type RenderedFile } from "./rendered-file.ts";
import { isSingleCommand, usesPath } from "./shell-line.ts";
import type { Template } from "./template.ts";

const command = defineClientCommand({
  name: "render",
  summary: "Write a file from a template and keys, for a program that has no client",
  details:
    'TEMPLATE is in the language Liquid. {{ "/app/port" | key }} is a value, and {{ "/app/port" | key: "80" }} gives a ' +
    'default. {% assign all = "/services/" | list %} gets the keys of a prefix, each with .key, .name and .value. ' +
    "The filters json, shell and dotenv quote a value, and parse_json reads one.\n\n" +
    "All keys are read at one revision. FILE is replaced atomically, only if it differs, and keeps its owner and mode. " +
    "Only its owner can read a new FILE. A missing key, a failed check or an outage leaves the old file.",
  arguments: {
    template: argument(filePathReader, "The template"),
    file: argument(filePathReader, 'The file to write, or "-" for stdout'),
  },
  options: {
    prefix: option("PREFIXES", nameListReader, "The prefixes of the keys that the template uses. Required"),
    watch: booleanFlag("Stay, and write the file again whenever the result changes"),
    check: option(
      "COMMAND",
      utf8TextReader,
      "A shell command that must accept the new file. Its path is $1, or else the last argument of a single command",
    ),
    reload: option("COMMAND", utf8TextReader, "A shell command to run after the file has changed"),
  },
  defaultTimeoutSeconds: 5,
  examples: [
    "render app.env.liquid - --prefix /app/",
    "render nginx.conf.liquid /etc/nginx/nginx.conf --prefix /services/ --watch --check 'nginx -t -c' --reload 'nginx -s reload'",
  ],
  async run({ template: path, file, prefix: prefixes, watch, check, reload, json, ...connection }) {
    if (prefixes === null)
      throw new UsageError("--prefix is missing: name the keys that the template uses, as in --prefix /app/");
    if (isStdout(file) && (watch || json || check !== null || reload !== null))
      throw new UsageError("--watch, --check, --reload and --json need a FILE, not stdout");
    if (check !== null && !usesPath(check) && !isSingleCommand(check))
      throw new UsageError(
        `--check has several commands or a comment: write "$1" where the new file belongs, as in 'nginx -t -c "$1" && echo ok'`,
      );
    if ((await realpath(path)) === (await realpath(file).catch(() => null)))
      throw new UsageError("FILE is the template: choose another name");
    const template = await readTemplate(path, prefixes);
    const target = { file, check, reload };
    return {
      kind: "job",
      ...(watch && { keepsExitCodeAfterSignal: true }),
      async run(signal) {
        using frontend = new FrontendConnection(connection.addresses, connection.timeout, connection.dialer);
        const open = async (): Promise<MirroredPrefixes> => {
          await frontend.connect();
          return MirroredPrefixes.open(
            frontend.getFailoverConnection(connection.login),
            prefixes,
            signal,
          ).catch((error: unknown) => frontend.rethrowAsRaftKvError(error));
        };
        const update = async (mirrored: MirroredPrefixes): Promise<void> => {
          const outcome = await updateFile(target, template, await mirrored.read(), signal);
          if (outcome.changed || outcome.reloaded) await print(resultOf(outcome).output, json);
        };
        try {
          if (watch) {
            await keepRendering({ file, open, update }, signal);
            return silentResult(0);
          }
          await using mirrored = await open();
          const read = await mirrored.read();
          if (!isStdout(file)) return resultOf(await updateFile(target, template, read, signal));
          await printData(template.render(read.keys));
          return silentResult(0);
        } catch (error) {
          return frontend.rethrowAsRaftKvError(error);
        }
      },
    };
  },
});

export const renderCommand = waitingForCluster(command);

interface Outcome {
  readonly file: string;
  readonly revision: number;
  readonly changed: boolean;
  readonly reloaded: boolean;
}

/** Rejects with a RaftKvError that says what has become of the file. */
async function updateFile(
  target: RenderedFile,
  template: Template,
  { keys, revision }: KeysAtRevision,
  signal: AbortSignal,
): Promise<Outcome> {
  const { file } = target;
  let state = "stays as it is";
  try {
    const changed = await replaceIfDifferent(target, template.render(keys), signal);
    state = "is up to date, but not reloaded";
    return { file, revision, changed, reloaded: await reloadIfDue(target) };
  } catch (cause) {
    throw new RaftKvError("failedPrecondition", `${file} ${state}: ${describeError(cause)}`, { cause });
  }
}

function resultOf(outcome: Outcome): FinishedCommand {
  const { file, revision, changed, reloaded } = outcome;
  const text = changed ? `wrote ${file} from revision ${revision}` : `${file} is up to date`;
  return successResult(reloaded ? `${text}, and ran the reload` : text, { ok: true, ...outcome });
}

async function readTemplate(path: string, prefixes: readonly string[]): Promise<Template> {
  // The template library is loaded only by this command.
  const { Template } = await import("./template.ts");
  const text = decodeTemplate(path, await readFile(path));
  // With swapped arguments, the rendered file would overwrite its template.
  if (!/\{[{%]/.test(text))
    throw new RaftKvError(
      "invalidArgument",
      `${path} uses no key: give the template first, and then the file to write`,
    );
  return new Template(path, text, prefixes);
}

function decodeTemplate(path: string, bytes: Buffer): string {
  try {
    const text = new TextDecoder(getBOMEncoding(bytes) ?? "utf-8", { fatal: true }).decode(bytes);
    // UTF-16 without a byte order mark would pass as a template without any tag.
    if (text.includes("\0")) throw new Error("it has a NUL byte");
    return text;
  } catch (cause) {
    throw new RaftKvError("invalidArgument", `${path} is not text in UTF-8: save it as UTF-8`, { cause });
  }
}
