import { RaftKvError } from "../../base/errors.ts";
import { ERASE_LINE } from "./live-line.ts";
import type { Output } from "./result.ts";

/** Prints the output as text or JSON. Resolves when all of it is written, so that the process may exit. */
export async function print({ stdout, stderr, json }: Output, asJson: boolean): Promise<void> {
  if (asJson) {
    if (json !== null) await write(Bun.stdout, `${JSON.stringify(json)}\n`);
    return;
  }
  if (stdout !== null) await write(Bun.stdout, Buffer.concat([Buffer.from(stdout), Buffer.from("\n")]));
  if (stderr !== null) await write(Bun.stderr, `${stderr}\n`);
}

/** Prints a part of the output of a command that is still running. Resolves to false if nobody reads it any more. */
export function printText(text: string): Promise<boolean> {
  return write(Bun.stdout, text);
}

/** Prints a line for people on stderr, also with --json. It replaces a LiveLine. */
export async function printRemark(line: string): Promise<void> {
  await write(Bun.stderr, `${process.stderr.isTTY ? ERASE_LINE : ""}${line}\n`);
}

/** Asks a person, and throws RaftKvError unless the answer is yes. A program that gives the input or takes the output is not asked. */
export function confirmAtTerminal(question: string): void {
  if (!process.stdin.isTTY || !process.stdout.isTTY) return;
  requireYes(prompt(`${question} [y/N]:`));
}

/** Asks on stderr, in a job: prompt() would block the handler of Ctrl-C. Rejects with RaftKvError unless the answer is yes. */
export async function askAtTerminal(question: string, signal: AbortSignal): Promise<void> {
  await write(Bun.stderr, `${question} [y/N]: `);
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
  throw new RaftKvError("failedPrecondition", "cancelled: nothing was changed");
}

async function write(stream: Bun.BunFile, text: string | Uint8Array): Promise<boolean> {
  // Bun takes this for an empty file, and truncates what the stream refers to.
  if (text.length === 0) return true;
  try {
    await Bun.write(stream, text);
    return true;
  } catch (error) {
    // The reader of a pipe, such as `head`, may close it when it has read enough.
    if (error instanceof Error && "code" in error && error.code === "EPIPE") return false;
    throw error;
  }
}
