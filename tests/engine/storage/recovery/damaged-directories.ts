/** Seeded data directories: a member's random life or a release's recorded files, and then what disks and people do to them. */
import { requireDefined } from "../../../../src/base/assert.ts";
import { Random } from "../../../../src/base/random.ts";
import { directoryFingerprint } from "../../../../src/engine/storage/copies/origin.ts";
import type { FileSystem } from "../../../../src/engine/storage/fs/file-system.ts";
import { END_MARK_FILE, serverPaths, type ServerPaths } from "../../../../src/engine/storage/server-files.ts";
import { encodeTextRecord, firstRecordOf } from "../../../../src/engine/storage/text-record.ts";
import { MemoryDisk } from "../../../../src/sim/world/memory-file-system.ts";
import { putMany } from "../../kv/command-arbitrary.ts";
import { recordedDisk } from "../releases/recorded.ts";
import { append, group, puts, term, truncate } from "../sample-log.ts";
import { FILES, Member, RAISE } from "../sample-member.ts";
import { read } from "./damaged-server.ts";

/** The files of a member at one moment, by their paths in the state directory. */
type Moment = Map<string, Buffer>;

const RELEASES = [
  "d319305",
  "08cada9",
  "c2b57a4",
  "aa9af30c",
  "afa4fc6c",
  "95f98a20",
  "08ae288b",
  "fe22a866",
  "9f757db6",
];
const RECORDED = await Promise.all(RELEASES.map(recordedDisk));

function itemAt<T>(list: readonly T[], at: number): T {
  return requireDefined(list.at(at), "the list is long enough");
}

async function momentOf(fs: FileSystem, { stateDir, stateFile, directory }: ServerPaths): Promise<Moment> {
  const moment: Moment = new Map();
  for (const path of [
    stateFile,
    ...((await fs.listDirectory(directory)) ?? []).map((name) => `${directory}/${name}`),
  ])
    moment.set(path.slice(stateDir.length + 1), await read(fs, path));
  return moment;
}

/** Returns the moments of a life, and the member's keys and values after each entry. */
async function liveRandomly(random: Random) {
  const fs = new MemoryDisk().mount();
  const options = { maxLogFileBytes: random.pick([250, 600, 100_000]) };
  let member = await Member.create(fs, undefined, undefined, options);
  const moments: Moment[] = [];
  const keysAt: Record<string, string>[] = [{}, {}];
  const remember = async () => void moments.push(await momentOf(fs, FILES));
  const write = async () => {
    const [key, value] = [`k${random.int(0, 9)}`, `${keysAt.length}`.padEnd(random.int(3, 200), "v")];
    await member.write(putMany([[key, value]]));
    keysAt.push({ ...keysAt.at(-1), [key]: value });
    await remember();
  };
  await member.write(RAISE);
  await write();
  for (let steps = random.int(2, 40), currentTerm = 1; steps > 0; steps--) {
    const step = random.int(0, 11);
    if (step > 2) await write();
    else if (step > 0) {
      await write();
      await member.checkpoint(() => (random.chance(0.2) ? write() : remember()));
    } else {
      // A new leader replaces two entries that were never committed.
      await member.storage.persist(group(null, append(...puts(keysAt.length, 2, currentTerm))));
      await member.storage.persist(group(term(++currentTerm), truncate(keysAt.length)));
      await member.storage.close();
      member = await Member.start(fs, undefined, undefined, options);
    }
    await remember();
  }
  await member.storage.close();
  return { moments, keysAt };
}

/** Each changes the file at `path`. `earlier` is its content at an earlier moment, if it existed then. */
const DAMAGES: Record<string, (bytes: Buffer, random: Random, earlier?: Buffer) => Buffer | undefined> = {
  deleted: () => undefined,
  emptied: () => Buffer.alloc(0),
  cut: (bytes, random) => bytes.subarray(0, placeIn(bytes, random)),
  flipped: (bytes, random) => {
    const at = placeIn(bytes, random);
    return Buffer.from(bytes.map((byte, each) => (each === at ? byte ^ (1 << random.int(0, 7)) : byte)));
  },
  zeroed: (bytes, random) => {
    const sector = placeIn(bytes, random) >> 9;
    return Buffer.from(bytes.map((byte, each) => (each >> 9 === sector ? 0 : byte)));
  },
  outdated: (_bytes, _random, earlier) => earlier,
};

function placeIn(bytes: Buffer, random: Random): number {
  return random.int(0, Math.max(0, bytes.findLastIndex(Boolean)));
}

/** Resolves to the directory of `seed`, on a disk in memory. `keysAt` is null for the files of a release. */
export async function damagedDirectory(seed: number) {
  const random = new Random(seed);
  const release = random.chance(0.2) ? random.int(0, RELEASES.length - 1) : null;
  const recorded = serverPaths(random.pick(["/uncommitted", "/log-only"]), 0);
  const { moments, keysAt } =
    release === null
      ? await liveRandomly(random)
      : { moments: [await momentOf(itemAt(RECORDED, release).mount(), recorded)], keysAt: null };
  const files = serverPaths("/damaged", release === null ? FILES.serverId : 0);
  const recent = (steps: number) => itemAt(moments, -random.int(1, Math.min(steps, moments.length)));
  const origin = random.pick(["original", "original", "chmod", "copy", "live copy"]);
  const story = [release === null ? origin : `${origin} of ${RELEASES[release]}`];

  const content: Moment = new Map(moments.at(-1));
  if (origin === "live copy") {
    const listed = Math.max(0, moments.length - random.int(2, 8));
    content.clear();
    for (const [path, bytes] of itemAt(moments, listed))
      content.set(path, recent(moments.length - listed).get(path) ?? bytes);
  }
  // A member keeps replaced files for a while.
  if (random.chance(0.4))
    for (const [path, bytes] of recent(30)) if (!content.has(path)) content.set(path, bytes);
  for (let count = random.pick([0, 1, 1, 1, 2, 2, 3]); count > 0 && content.size > 0; count--) {
    const [path, bytes] = itemAt(random.chance(0.2) ? [...content] : random.shuffle([...content]), 0);
    const [name, damage] = itemAt(random.shuffle(Object.entries(DAMAGES)), 0);
    const damaged = damage(bytes, random, recent(15).get(path));
    if (damaged === undefined) content.delete(path);
    else content.set(path, damaged);
    story.push(`${path} ${name}`);
  }

  const fs = new MemoryDisk().mount();
  await fs.makeDirectory(files.directory);
  for (const [path, bytes] of content) await fs.writeFile(`${files.stateDir}/${path}`, bytes);
  const mark = firstRecordOf(content.get(`server_${files.serverId}/${END_MARK_FILE}`) ?? null);
  if (mark !== null) {
    const fingerprint = directoryFingerprint(fs, files.directory);
    const bootId = origin === "live copy" ? fs.bootId() : random.pick(["", fs.bootId(), "before a reboot"]);
    // The fingerprint ends with the lock file's ctime.
    const origins = { original: fingerprint, chmod: `${fingerprint}0` };
    const fields = { ...JSON.parse(mark), bootId, origin: origins[origin as "original"] ?? "elsewhere" };
    await fs.writeFile(`${files.directory}/${END_MARK_FILE}`, encodeTextRecord(JSON.stringify(fields)));
  }
  return { fs, files, keysAt, story: story.join(", ") };
}
