/**
 * Flips single bits in the files of running members, and never in the last good copy of a record. A value has no copy in memory, so
 * each key has one member at which its values are spared. What the other files say is in the memory of every member that runs.
 */
import { open, readdir } from "node:fs/promises";
import { join } from "node:path";
import type { Random } from "../../../src/base/random.ts";
import { stripLogPadding } from "../../../src/engine/storage/log/log-file.ts";

/** The names in a member's directory. The state file and the users file are beside it. */
const NAMES = {
  values: /^segment-\d+\.values$/,
  keys: /^segment-\d+\.keys$/,
  log: /^log-\d+\.bin$/,
  checkpoint: /^snapshot-[\d-]+\.jsonl$/,
  hint: /^commit-hint$/,
} as const;

export type FileKind = keyof typeof NAMES | "state" | "users";

/** Values are most of a disk. */
const KINDS = ["values", "values", "values", "keys", "log", "checkpoint", "hint", "state", "users"] as const;

/** How the ledger begins a value. */
const VALUE_START = /^key-(\d+)#\d+#/;

/** Resolves to the kind of file that it has damaged; null if it has found no place this time. */
export async function flipBit(
  random: Random,
  stateDirectory: string,
  id: number,
  members: number,
): Promise<FileKind | null> {
  const kind = random.pick(KINDS);
  const [first, ...others] = await pathsOf(stateDirectory, id, kind);
  if (first === undefined) return null;
  // The member may have deleted it meanwhile.
  await using file = await open(random.pick([first, ...others]), "r+").catch(() => null);
  if (file === null) return null;
  const content = await file.readFile();
  const bytes = kind === "log" ? stripLogPadding(content) : content;
  if (bytes.length === 0) return null;
  const at = random.int(0, bytes.length - 1);
  if (kind === "values" && (keyNumberAt(bytes, at) ?? id) % members === id) return null;
  await file.write(Buffer.of(bytes.readUInt8(at) ^ (1 << random.int(0, 7))), 0, 1, at);
  return kind;
}

async function pathsOf(stateDirectory: string, id: number, kind: FileKind): Promise<readonly string[]> {
  const directory = join(stateDirectory, `server_${id}`);
  if (kind === "state") return [`${directory}.json`];
  if (kind === "users") return [join(stateDirectory, `users_${id}.jsonl`)];
  const names = (await readdir(directory)).filter((name) => NAMES[kind].test(name));
  return names.toSorted().map((name) => join(directory, name));
}

/** Returns the number of the key whose value has this byte. null for the bytes that tell it, which must stay, and for the auditor's. */
function keyNumberAt(values: Buffer, at: number): number | null {
  const start = values.lastIndexOf("key-", at);
  if (start < values.lastIndexOf("audit-", at) || start === -1) return null;
  const match = VALUE_START.exec(values.toString("latin1", start, at));
  return match === null ? null : Number(match[1]);
}
