/**
 * All commands print their output through this file. It escapes all text, because names, keys and errors may contain
 * terminal control codes. Only JSON and values that go to a pipe or a file are left unchanged.
 */
import type { styleText } from "node:util";
import { joinIntoTextChunks, type TextParts } from "../../backup/text-chunks.ts";
import { isTerminal } from "../../base/observability/is-terminal.ts";
import { errnoOf } from "../../base/errors.ts";
import { escapeUnprintableKeepingLines } from "../../base/observability/printable.ts";
import { ERASE_LINE } from "./progress-line.ts";
import { DeclinedError, type Output } from "./result.ts";

const ESC = "\u001B";
const NEWLINE = 0x0a;

/** The values of FORCE_COLOR that turn colours on, as in Node.js. */
const TRUTHY_FORCE_COLOR_VALUES: ReadonlySet<string> = new Set(["", "1", "2", "3", "true"]);

/**
 * Stands in for the ESC character in the CLI's own terminal codes while the output is sanitised, and is turned back
 * into ESC afterwards. It is random, so that no stored key or value can contain it.
 */
const TRUSTED_ESC_PLACEHOLDER = crypto.randomUUID();

/**
 * Marks terminal codes as trusted, so that they are printed unescaped. The result contains placeholders, which only
 * this file's print functions convert back.
 */
export function markTrustedEscapeCodes(codes: string): string {
  return codes.replaceAll(ESC, TRUSTED_ESC_PLACEHOLDER);
}

/**
 * Colours the text if stdout is a terminal. The result contains placeholders for the colour codes, so it must be
 * printed with this file's functions.
 */
export function coloured(colour: Parameters<typeof styleText>[0], text: string): string {
  // Let `styleText` check for colour support only if stdout is a terminal. The check accesses process.stdout, which
  // would switch a pipe to non-blocking mode for every program that shares the pipe.
  const validateStream = isTerminal("stdout");
  if (!validateStream && !TRUTHY_FORCE_COLOR_VALUES.has(process.env["FORCE_COLOR"] ?? "0"))
    return escapeUnprintableKeepingLines(text);
  // Load node:util lazily, so that servers, which also import this file, do not keep it in memory.
  const util = process.getBuiltinModule("node:util");
  return markTrustedEscapeCodes(
    util.styleText(colour, escapeUnprintableKeepingLines(text), { validateStream }),
  );
}

function sanitizeForTerminal(text: string): string {
  return escapeUnprintableKeepingLines(text).replaceAll(TRUSTED_ESC_PLACEHOLDER, ESC);
}

/** Escapes unprintable characters if stdout is a terminal. A pipe or a file gets `data` unchanged. */
function escapeIfTerminal(data: string | Uint8Array): string | Uint8Array {
  return isTerminal("stdout") ? escapeUnprintableKeepingLines(Buffer.from(data).toString()) : data;
}

/** Prints the output as text or JSON. Resolves when all of it is written, so that the process may exit. */
export async function print({ stdout, stderr, json }: Output, asJson: boolean): Promise<void> {
  if (asJson) {
    if (json !== null) await printData(`${JSON.stringify(json)}\n`);
    return;
  }
  if (typeof stdout === "string") await printText(`${stdout}\n`);
  else if (stdout !== null) await printData(isTerminal("stdout") ? withFinalNewline(stdout) : stdout);
  if (stderr !== null) await write(Bun.stderr, `${sanitizeForTerminal(stderr)}\n`);
}

function withFinalNewline(bytes: Uint8Array): Uint8Array {
  return bytes.at(-1) === NEWLINE ? bytes : Buffer.concat([bytes, Buffer.of(NEWLINE)]);
}

/** Prints text to stdout while a command is still running. Resolves to false if the reader has closed the pipe. */
export function printText(text: string): Promise<boolean> {
  return write(Bun.stdout, sanitizeForTerminal(text));
}

/**
 * Prints JSON or a value to stdout, unescaped unless stdout is a terminal. Resolves to false if the reader has closed
 * the pipe.
 */
export function printData(data: string | Uint8Array): Promise<boolean> {
  return write(Bun.stdout, escapeIfTerminal(data));
}

/**
 * Streams large output through `printChunk`, which is `printText` or `printData`. It waits for each write, so a slow
 * reader causes backpressure, and it stops when the reader closes the pipe. Errors of `parts` propagate.
 */
export async function printAll(
  parts: TextParts,
  printChunk: (chunk: string) => Promise<boolean>,
): Promise<void> {
  for await (const chunk of joinIntoTextChunks(parts)) if (!(await printChunk(chunk))) return;
}

/** Prints a message on stderr, even with --json. It first erases any progress line. */
export async function printNotice(line: string): Promise<void> {
  await write(Bun.stderr, `${isTerminal("stderr") ? ERASE_LINE : ""}${sanitizeForTerminal(line)}\n`);
}

/** Asks for confirmation, and throws RaftKvError unless the answer is yes. Does nothing if stdin or stdout is not a terminal. */
export function confirmAtTerminal(question: string): void {
  if (!process.stdin.isTTY || !isTerminal("stdout")) return;
  requireYes(prompt(`${sanitizeForTerminal(question)} [y/N]:`));
}

/**
 * Asks for confirmation, and rejects with RaftKvError unless the answer is yes. Unlike prompt(), it does not block the
 * Ctrl-C handler.
 */
export async function confirmInterruptibly(question: string, signal: AbortSignal): Promise<void> {
  await write(Bun.stderr, `${sanitizeForTerminal(question)} [y/N]: `);
  const { createInterface } = await import("node:readline");
  const lines = createInterface({ input: process.stdin, terminal: false, signal });
  const answer = await new Promise<string | null>((resolve) => {
    lines.once("line", resolve).once("close", () => resolve(null));
  });
  lines.close();
  requireYes(answer);
}

function requireYes(answer: string | null): void {
  if (/^y(es)?$/i.test(answer?.trim() ?? "")) return;
  throw new DeclinedError("failedPrecondition", "cancelled: nothing was changed");
}

async function write(stream: Bun.BunFile, text: string | Uint8Array): Promise<boolean> {
  // Skip empty writes. If the stream is redirected to a file, an empty `Bun.write` would truncate that file.
  if (text.length === 0) return true;
  try {
    await Bun.write(stream, text);
    return true;
  } catch (error) {
    // The reader of a pipe, such as `head`, may close it when it has read enough.
    if (errnoOf(error) === "EPIPE") return false;
    throw error;
  }
}
