/** Every use of a damaged directory, beside the code of the last release. DIRECTORIES=10000 makes a long run. */
import { $ } from "bun";
import { expect, spyOn } from "bun:test";
import { rm, symlink } from "node:fs/promises";
import { temporaryDirectory } from "../../../cli/temporary-directory.ts";
import { longTest } from "../../../long-test.ts";
import { damagedDirectory } from "./damaged-directories.ts";

const ROOT = `${import.meta.dir}/../../../..`;
const RELEASE = "9f757db6";
const DIRECTORIES = Number(process.env["DIRECTORIES"] ?? 200);
const MODULES = [
  "backup/inspection",
  "base/errors",
  "cli/commands/files/salvage",
  "engine/storage/copies/copied-files",
  "engine/storage/fs/os-file-system",
  "engine/storage/rebuild/damage",
  "engine/storage/rebuild/recoverable-state",
  "engine/storage/recovery/stopped-server",
  "engine/storage/snapshot/directory-backup",
];

type Directory = Awaited<ReturnType<typeof damagedDirectory>>;

interface Recovered {
  readonly index: number;
  readonly reportsLoss: boolean;
  /** Absent if a value is lost. */
  readonly keys?: object | undefined;
  readonly deletedFiles?: readonly string[];
}

/** Resolves to a function that tries every use with the sources at `root`. A refusal gives null, or its message. */
async function readersAt(root: string, exportPath: string) {
  const code = Object.assign(
    {},
    ...(await Promise.all(MODULES.map((path) => import(`${root}/src/${path}.ts`)))),
  );
  const messageOf = (error: unknown): string => code.raftKvErrorOrRethrow(error).message;

  async function start({ fs, files }: Directory) {
    const copy = await code.detectCopiedFiles(fs, files);
    const found = copy && (await code.findRecoverableFileSetInCopy(fs, files, copy));
    const damage = await code.findDamage(fs, files, files.serverId);
    return [damage?.error.message, found?.stateFileContent, found?.lastPosition, found?.logEndOffset];
  }

  async function inspect({ fs, files }: Directory) {
    const found = await code.inspectServer(fs, files.stateDir, files.serverId, false);
    return JSON.stringify([found.files, found.start]);
  }

  async function force({ fs, files }: Directory): Promise<Recovered> {
    const server = await code.readStoppedServerFiles(fs, files.stateDir, files.serverId, true);
    const { store } = (await code.applyWholeLog(fs, server)).state;
    const readKeys = async () =>
      keysOf(Array.from(store.versionsAt({ start: "", end: null }, store.revision)));
    return {
      index: server.lastPosition.index,
      reportsLoss: server.lostLogTailMessage !== null,
      keys: (await readKeys().catch(code.nullIfRaftKvError)) ?? undefined,
      deletedFiles: server.leftOvers.areSafeToDelete ? server.leftOvers.names : [],
    };
  }

  async function snapshot({ fs, files }: Directory): Promise<Recovered> {
    await using backup = await code.openStoppedServerForBackup(fs, files.stateDir, files.serverId);
    await Array.fromAsync(backup.chunks());
    return { index: backup.position.index, reportsLoss: backup.lostLogTailMessage !== null };
  }

  async function salvage({ fs, files }: Directory): Promise<Recovered> {
    using spies = new DisposableStack();
    for (const method of ["readFile", "openRead", "listDirectory", "exists"] as const)
      spies.use(spyOn(code.OsFileSystem.prototype, method).mockImplementation(fs[method].bind(fs)));
    await rm(exportPath, { force: true });
    const { index, lost, logDamage } = (await code.salvageCommand.run([files.stateFile, exportPath])).output
      .json;
    const keys = keysOf(Bun.JSONL.parse(await Bun.file(exportPath).text()));
    return { index, reportsLoss: logDamage !== null, keys: lost.length === 0 ? keys : undefined };
  }

  return async (directory: Directory) => ({
    decisions: {
      start: await start(directory).catch(messageOf),
      rebuild: JSON.stringify(
        await code
          .readRecoverableState(directory.fs, directory.files, directory.files.serverId)
          .catch(messageOf),
        (_, value) => (value instanceof Map ? [...value] : value),
      ),
      inspect: await inspect(directory),
    },
    recovered: {
      force: await force(directory).catch(code.nullIfRaftKvError),
      snapshot: await snapshot(directory).catch(code.nullIfRaftKvError),
      salvage: await salvage(directory).catch(code.nullIfRaftKvError),
    } as Record<string, Recovered | null>,
  });
}

/** Leaves out the words of errors that differ by design: the newest format, and the flags that a force no longer needs. */
function comparable(decisions: object): string {
  return JSON.stringify(decisions).replaceAll(
    /(?<=reads format )\d+| --bump-revision \d+ --mark-compacted/g,
    "",
  );
}

function keysOf(versions: readonly unknown[]): object {
  const pairs = versions as readonly ({ key?: string; value?: string } | null)[];
  return Object.fromEntries(pairs.flatMap((each) => (each?.key ? [[each.key, each.value]] : [])));
}

/** Returns what is wrong with the result of this build. `keysAt` is the truth. */
function faultsOf(now: Recovered | null, old: Recovered | null, { keysAt }: Directory): readonly string[] {
  if (now === null) return old === null ? [] : ["refuses"];
  const isShort = keysAt !== null && now.index < keysAt.length - 1;
  const isAsFar = now.index === old?.index;
  return Object.entries({
    "has wrong keys": keysAt !== null && now.keys && !Bun.deepEquals(now.keys, keysAt[now.index]),
    "has fewer entries": now.index < (old?.index ?? 0),
    "loses a value": isAsFar && old.keys && !now.keys,
    "hides a loss": isShort && !now.reportsLoss && old?.reportsLoss !== false,
    "invents a loss": keysAt !== null && !isShort && now.reportsLoss && old?.reportsLoss === false,
    "deletes more files": now.deletedFiles?.some((name) => !old?.deletedFiles?.includes(name)),
  }).flatMap(([fault, applies]) => (applies ? [fault] : []));
}

longTest(
  "P4, B5: a damaged directory starts as with the last release, and no less of it is recovered",
  async () => {
    await using released = await temporaryDirectory();
    await $`git archive ${RELEASE} src proto package.json | tar -x -C ${released.path}`.cwd(ROOT);
    await symlink(`${ROOT}/node_modules`, `${released.path}/node_modules`);
    const readOld = await readersAt(released.path, `${released.path}/export`);
    const readNow = await readersAt(ROOT, `${released.path}/export`);
    const faults: string[] = [];
    let forced = 0;
    for (let seed = 0; seed < DIRECTORIES; seed++) {
      const directory = await damagedDirectory(seed);
      const [old, now] = [await readOld(directory), await readNow(directory)];
      if (comparable(now.decisions) !== comparable(old.decisions))
        faults.push(`${seed}, ${directory.story}: decides otherwise`);
      for (const [use, found] of Object.entries(now.recovered))
        for (const fault of faultsOf(found, old.recovered[use] ?? null, directory))
          faults.push(`${seed}, ${directory.story}: ${use} ${fault}`);
      if (now.recovered["force"] !== null) forced++;
    }
    expect(faults).toEqual([]);
    expect(forced).toBeWithin(DIRECTORIES / 2, DIRECTORIES);
  },
  DIRECTORIES * 3000,
);
