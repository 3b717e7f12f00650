/** Passwords are never arguments: everybody on the machine can read those of a running process. */
import { openSync, readSync, writeSync } from "node:fs";
import { ReadStream } from "node:tty";
import { RaftKvError } from "../../base/errors.ts";

const CTRL_C = "\u0003";
const CTRL_U = "\u0015";
const LINE_ENDS = new Set(["\r", "\n", "\u0004"]);
const ERASERS = new Set(["\u007F", "\b"]);

/** Resolves to the first line of the file; of stdin for "-". */
export async function passwordIn(file: string): Promise<string> {
  const [line = ""] = (await (file === "-" ? Bun.stdin : Bun.file(file)).text()).split(/\r?\n/, 1);
  return notEmpty(line);
}

/**
 * Asks for a password at the terminal, which does not show it. Throws RaftKvError "failedPrecondition" if there is no terminal; its message
 * says to use `option`.
 */
export function askPassword(prompt: string, option: string): string {
  // stdin may be a file or a pipe.
  const terminal = openTerminal(option);
  const stream = new ReadStream(terminal);
  stream.setRawMode(true);
  let line: string | null = null;
  try {
    writeSync(terminal, prompt);
    line = readLine(terminal);
  } finally {
    stream.setRawMode(false);
    writeSync(terminal, "\n");
    stream.destroy();
  }
  if (line !== null) return notEmpty(line);
  process.kill(process.pid, "SIGINT");
  throw new RaftKvError("unavailable", "interrupted");
}

function openTerminal(option: string): number {
  try {
    return openSync("/dev/tty", "r+");
  } catch (error) {
    const what = `there is no terminal to ask for the password: give it with ${option}`;
    throw new RaftKvError("failedPrecondition", what, { cause: error });
  }
}

/** Reads a line from a terminal in raw mode. It blocks this process, which has nothing else to do. Returns null after Ctrl-C. */
function readLine(terminal: number): string | null {
  const buffer = Buffer.alloc(1024);
  const decoder = new TextDecoder();
  let line = "";
  for (;;) {
    const length = readSync(terminal, buffer);
    // The terminal was closed.
    if (length === 0) return line;
    for (const character of decoder.decode(buffer.subarray(0, length), { stream: true })) {
      if (character === CTRL_C) return null;
      if (LINE_ENDS.has(character)) return line;
      if (ERASERS.has(character)) line = line.replace(/.$/u, "");
      else line = character === CTRL_U ? "" : line + character;
    }
  }
}

function notEmpty(password: string): string {
  if (password === "") throw new RaftKvError("invalidArgument", "the password is empty");
  return password;
}
