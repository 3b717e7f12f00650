/**
 * Reads passwords from files, environment variables or the terminal. Only --user and --source-user accept a password
 * on the command line, where other local users can see it.
 */
import { closeSync, openSync, readSync, writeSync } from "node:fs";
import { stat } from "node:fs/promises";
import { ReadStream } from "node:tty";
import { passwordsToTry } from "../../auth/secret-text.ts";
import { RaftKvError } from "../../base/errors.ts";
import type { Account } from "../../client/core/login.ts";
import { escapeUnprintableKeepingLines } from "../../base/observability/printable.ts";

const CTRL_C = "\u0003";
const CTRL_U = "\u0015";
const LINE_ENDS = new Set(["\r", "\n", "\u0004"]);
const BACKSPACE_KEYS = new Set(["\u007F", "\b"]);

export interface LoginOptions {
  /** The user name. It may have the form NAME:PASSWORD if no file or variable supplies a password. */
  readonly userName: string;
  readonly passwordFile: string | null;
  /** The password from RAFTKV_PASSWORD, ETCDCTL_PASSWORD or ETCDCTL_USER. */
  readonly variablePassword: string | undefined;
  /** Whether the name is from ETCDCTL_USER. Errors then suggest ETCDCTL_PASSWORD. */
  readonly isUserNameFromEnvironment?: boolean;
}

/**
 * Calls `logIn` with the credentials from --user and --password-file. It passes a list, because a password file can be
 * read in several ways (see `readPasswordsToTry`). Rejects with RaftKvError.
 */
export async function logInWithGivenCredentials<T>(
  { userName: user, passwordFile: file, variablePassword: given, isUserNameFromEnvironment }: LoginOptions,
  logIn: (accounts: readonly Account[]) => Promise<T>,
): Promise<T> {
  if (file !== null) return logIn(await readAccountsToTry(file, user));
  const [, name, password] = /^([^:]+):(.+)$/s.exec(user) ?? [];
  if (given || name === undefined || password === undefined) {
    const source = isUserNameFromEnvironment ? "ETCDCTL_PASSWORD" : "--password-file";
    return logIn([{ name: user, password: given || askPassword(`Password of ${user}: `, source) }]);
  }
  return logIn([{ name, password }]).catch((error: unknown) => {
    // A --user value such as "a:b" was tried as user "a" with password "b", and the login failed. The user may really
    // be named "a:b", so ask for that user's password. Do not show "b" in the prompt, in case it is a mistyped
    // password.
    const isRefused = error instanceof RaftKvError && error.code === "invalidArgument";
    if (!isRefused || !hasTerminal()) throw error;
    const prompt = `Cannot log in as ${name}. If the colon is part of the user name, enter the password: `;
    return logIn([{ name: user, password: askPassword(prompt, "--password-file") }]);
  });
}

function hasTerminal(): boolean {
  try {
    closeSync(openTerminal(""));
    return true;
  } catch {
    return false;
  }
}

/**
 * Reads a password file, or stdin for "-", and resolves to the passwords that a login should try in order. The first is
 * the file's first line. Any others are what release 0.5 would have read from the file (see `passwordsToTry`).
 */
export async function readPasswordsToTry(file: string): Promise<readonly [string, ...string[]]> {
  const bytes = await (file === "-" ? Bun.stdin : Bun.file(file)).arrayBuffer();
  const [password = "", ...others] = passwordsToTry(Buffer.from(bytes));
  return [requireNonEmptyPassword(password), ...others];
}

export async function readAccountsToTry(file: string, name: string): Promise<readonly Account[]> {
  return (await readPasswordsToTry(file)).map((password) => ({ name, password }));
}

/**
 * Prompts for a password on the terminal, with echo turned off. Without a terminal, throws RaftKvError
 * "failedPrecondition" with a message that suggests `option` instead.
 */
export function askPassword(prompt: string, option: string): string {
  // Use /dev/tty, because stdin may be a file or a pipe.
  const terminal = openTerminal(option);
  const stream = new ReadStream(terminal);
  stream.setRawMode(true);
  let line: string | null = null;
  try {
    writeSync(terminal, escapeUnprintableKeepingLines(prompt));
    line = readLine(terminal);
  } finally {
    stream.setRawMode(false);
    writeSync(terminal, "\n");
    stream.destroy();
  }
  if (line !== null) return requireNonEmptyPassword(line);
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
      if (BACKSPACE_KEYS.has(character)) line = line.replace(/.$/u, "");
      else line = character === CTRL_U ? "" : line + character;
    }
  }
}

function requireNonEmptyPassword(password: string): string {
  if (password === "") throw new RaftKvError("invalidArgument", "the password is empty");
  return password;
}

/**
 * Reads the password file again, in case the password has changed. Falls back to the `known` accounts if the file is a
 * pipe, has been removed, or is being rewritten.
 */
export async function reloadAccounts(
  file: string | null,
  known: readonly Account[],
): Promise<readonly Account[]> {
  const name = known[0]?.name;
  if (file === null || file === "-" || name === undefined) return known;
  const found = await stat(file).catch(() => null);
  return found?.isFile() ? readAccountsToTry(file, name).catch(() => known) : known;
}
