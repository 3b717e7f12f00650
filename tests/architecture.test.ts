/** The house rules that a reader relies on: which layer may know which, and what the pure core must not touch. */
import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { dirname, join } from "node:path";

const SOURCE = join(import.meta.dir, "../src");

const MAX_FILES = 22;

/** The layers, lowest first. Each imports only those before it. A folder that is not here fails the test: give it its place. */
const LAYERS = [
  "base",
  "engine/raft",
  "engine/kv",
  "engine/storage",
  "engine/node",
  "engine/watch",
  "engine/lease",
  "etcd-files",
  "net/grpc",
  "net",
  "client/core",
  "client/sdk",
  "client/commands",
  "auth",
  "health",
  "routing/writes",
  "routing/calls",
  "api",
  "backup",
  "standby",
  "server",
  "frontend",
  "sim",
  "web",
  "cli",
  "release",
  "main.ts",
];

/** These layers may import less than their place allows. */
const ONLY_IMPORTS: Readonly<Record<string, readonly string[]>> = {
  "engine/kv": ["base"],
  // A library: it knows nothing of RaftKV.
  "net/grpc": ["base"],
  frontend: LAYERS.slice(0, LAYERS.indexOf("server")),
};

/** A frontend forces the cluster of its stopped members with their own code. It imports nothing else of a server. */
const FORCING = /server\/lifecycle\/(steps\/forcing|facts\/force-mark|model\/intent)\.ts$/;

/** In the core the same inputs give the same outputs: no clock, no random numbers, no I/O, no asynchronous calls. */
const IMPURE =
  /\bDate\b|\bperformance\b|\bMath\.random\b|\bset(?:Timeout|Interval|Immediate)\b|\bqueueMicrotask\b|\bBun\b|\bprocess\b|\bconsole\b|\bfetch\b|\basync\b|\bawait\b|\bPromise\b|\bimport\(/;

/** The modules from outside that the core may use. */
const PURE_MODULES: Readonly<Record<string, readonly string[]>> = {
  "engine/raft": [],
  "engine/kv": ["node:crypto", "node:zlib"],
};

/** Everything that reads the time or random numbers. Code without it can be simulated. */
const TIME_OR_CHANCE =
  /\bDate\b|\bperformance\b|\bMath\.random\b|\bset(?:Timeout|Interval|Immediate)\b|\bqueueMicrotask\b|\bnextTick\b|\bBun\.(?:sleep|sleepSync|nanoseconds|randomUUIDv7)\b|\bcrypto\b|\brandom(?:Bytes|UUID|FillSync)\b|\bgetRandomValues\b/;

/** The edges: these files and folders may read a clock or a random number, or set a timer. */
const EDGES: Readonly<Record<string, string>> = {
  "server/system.ts": "the clock, timers and random numbers of a real server",
  "engine/storage/fs/os-file-system.ts": "real files",
  "engine/storage/fs/os-page-cache.ts": "the page cache of real files",
  "engine/storage/fs/direct-writer.ts": "direct writes to real files",
  "net/": "deadlines of calls, sockets",
  "client/core/budget.ts": "deadlines of calls over grpc-js",
  "client/core/channel.ts": "real sockets",
  "client/core/connection.ts": "backoff, and the first address",
  "client/core/endpoint-picker.ts": "paces the dials of real connections",
  "client/core/endpoint.ts": "probes of real connections",
  "client/core/unary.ts": "deadlines of calls over grpc-js",
  "client/core/write-ids.ts": "draws the id of a client",
  "client/sdk/": "deadlines of calls, real processes",
  "auth/cluster-secret.ts": "draws the secret",
  "routing/writes/grpc-link.ts": "draws the id of a process",
  "api/calls/pipeline.ts": "ends the process after a bug",
  "health/": "times of events",
  "client/commands/": "deadlines of calls",
  "routing/calls/": "deadlines of calls to servers",
  "base/process/self-command.ts": "the path of this executable",
  "base/deadline.ts": "deadlines of calls",
  "base/process/descriptors.ts": "the limit of real files",
  "base/process/libc.ts": "the C library",
  "base/process/cgroup.ts": "the limits of a real process",
  "base/process/free-space.ts": "the size of a real disk",
  "release/sbom.ts": "draws the serial number of a document",
  "base/process/memory-gauge.ts": "the memory of a real process",
  "base/process/umask.ts": "the modes of real files",
  "backup/": "progress",
  "frontend/": "real processes, deadlines and names of calls",
  "sim/campaign/": "progress and speed of a campaign, worker processes",
  "sim/world/os/": "replaces the global timers, clocks, random numbers and sockets with simulated ones",
  "sim/world/clients/programs/program.ts": "runs the real client, on the simulated globals",
  "sim/world/clients/programs/sdk-channel.ts": "the real client's deadlines, on the simulated globals",
  "web/": "polling, animations",
  "cli/": "progress",
  "base/observability/": "log lines tell the time",
  "main.ts": "the process and its signals",
};

/** These run in virtual time, so that one seed decides everything. */
const SIMULATED = /^(base|engine|etcd-files|routing\/writes|sim)\/(?!config|observability|scenario|playback)/;

/**
 * The machine, which is not the same everywhere: what runs in virtual time reaches it through its edges.
 * The exceptions after `process.` are members of a simulated process.
 */
const MACHINE =
  /\bBun\b|(?<![.#])\bprocess\.(?!(?:scheduleIoCallback|setTimer|defer|extraTurnDelayUs|handleIo|isAlive|network|nowMs|run)\b|kill\(\))|\bconsole\b|\bfetch\b|\bstatfs\b|\bWorker\b/;

/** The modules from outside that may be used in virtual time: the same input, the same answer. */
const TIMELESS_MODULES: Readonly<Record<string, string>> = {
  "node:buffer": "isUtf8",
  "node:crypto": "hash alone; chance is looked for by name",
  "node:path": "dirname",
  "node:zlib": "crc32",
  zod: "checks shapes",
  "bun:jsc": "drainMicrotasks makes what was promised happen within the event that is simulated",
  "@exodus/bytes/encoding-lite.js": "decodes text",
};

interface Module {
  /** Relative to src/. */
  readonly path: string;
  /** Its folder, or its own name at the top. */
  readonly layer: string;
  readonly text: string;
  readonly imports: readonly string[];
}

function readModules(): readonly Module[] {
  const paths = Array.from(new Bun.Glob("**/*.{ts,tsx}").scanSync(SOURCE)).toSorted();
  const [ts, tsx] = [new Bun.Transpiler({ loader: "ts" }), new Bun.Transpiler({ loader: "tsx" })];
  return paths.map((path) => {
    const text = readFileSync(join(SOURCE, path), "utf8");
    // Types are imports too: the transpiler drops them, so they are looked for in the text.
    const written = Array.from(text.matchAll(/\bfrom\s+"([^"]+)"/g), ([, specifier]) => specifier ?? "");
    const scanned = (path.endsWith(".tsx") ? tsx : ts).scanImports(text).map((found) => found.path);
    return { path, layer: layerOf(path), text, imports: [...new Set([...written, ...scanned])] };
  });
}

function layerOf(path: string): string {
  return LAYERS.find((layer) => `${path}/`.startsWith(`${layer}/`)) ?? path;
}

/** The layer that a relative import reaches, or null for what lies outside src/. */
function targetLayer({ path }: Module, specifier: string): string | null {
  if (!specifier.startsWith(".")) return null;
  const target = join(path, "..", specifier);
  return target.startsWith("..") ? null : layerOf(target);
}

/** The code alone: words in comments and in texts are free. */
function codeOf(text: string): string {
  return text.replaceAll(/\/\*[\s\S]*?\*\/|\/\/.*|"(?:[^"\\\n]|\\.)*"/g, "");
}

function isEdge(path: string): boolean {
  return Object.keys(EDGES).some((edge) => path.startsWith(edge));
}

function isMachineModule(specifier: string): boolean {
  return !specifier.startsWith(".") && !Object.hasOwn(TIMELESS_MODULES, specifier);
}

const modules = readModules();

test("imports go downwards", () => {
  const wrong = modules.flatMap((module) =>
    module.imports.flatMap((specifier) => {
      if (module.layer === "frontend" && FORCING.test(specifier)) return [];
      const target = targetLayer(module, specifier);
      const below = ONLY_IMPORTS[module.layer] ?? LAYERS.slice(0, LAYERS.indexOf(module.layer));
      return target === null || target === module.layer || below.includes(target)
        ? []
        : [`${module.path} imports ${specifier}`];
    }),
  );
  expect(wrong).toEqual([]);
});

test("no imports form a circle, type imports included", () => {
  const importsOf = new Map(modules.map(({ path, imports }) => [path, imports]));
  const finished = new Set<string>();
  const circles: string[] = [];
  const visit = (path: string, importers: readonly string[]): void => {
    if (finished.has(path)) return;
    const chain = [...importers, path];
    if (importers.includes(path)) return void circles.push(chain.slice(chain.indexOf(path)).join(" -> "));
    for (const name of importsOf.get(path) ?? [])
      if (name.startsWith(".")) visit(join(path, "..", name), chain);
    finished.add(path);
  };
  for (const { path } of modules) visit(path, []);
  expect(circles).toEqual([]);
});

test("src/README.md lists every folder, each after the folders that it imports", () => {
  const listed = Array.from(
    readFileSync(join(SOURCE, "README.md"), "utf8").matchAll(/^([a-z-]+)\/ {2,}/gm),
    ([, name]) => name,
  );
  const folders = LAYERS.filter((name) => !name.includes(".")).map((name) => name.split("/")[0]);
  expect(listed).toEqual([...new Set(folders)]);
});

test("P15: only one module removes, cuts or replaces the files of a member", () => {
  const allowed = ["os-file-system", "removal", "retrying-file-system", "wrapped-file-system"];
  const removes =
    /\.(?:removeFile|rename)\(|(?<!\blog|\bdiskLog)\.truncate\(|\b(?:rm|unlink|rename|f?truncate)Sync\(|(?<![.\w])(?:rm|unlink)\(/;
  const found = modules
    .filter(({ layer }) =>
      [
        "engine/storage",
        "engine/node",
        "etcd-files",
        "health",
        "client/commands",
        "routing/calls",
        "api",
        "server",
        "frontend",
      ].includes(layer),
    )
    .filter(({ text }) => removes.test(codeOf(text)))
    .map(({ path }) => path);
  expect(found.toSorted()).toEqual(allowed.map((name) => `engine/storage/fs/${name}.ts`).toSorted());
});

test("every folder of src/ has its place among the layers", () => {
  const unknown = new Set(modules.map(({ layer }) => layer).filter((layer) => !LAYERS.includes(layer)));
  expect([...unknown]).toEqual([]);
});

test("code for browsers is reached only through web/pages.ts, so that no process loads it", () => {
  const wrong = modules.flatMap((module) =>
    module.imports
      .filter((name) => module.layer !== "web" && targetLayer(module, name) === "web")
      .filter((name) => !name.endsWith("/web/pages.ts"))
      .map((name) => `${module.path} imports ${name}`),
  );
  expect(wrong).toEqual([]);
});

test("api/, watch/ and lease/ read the store only through its reading interface", () => {
  const readers = modules.filter(({ layer }) => ["api", "engine/watch", "engine/lease"].includes(layer));
  const wrong = readers.flatMap(({ path, text, imports }) => [
    ...imports
      .filter((name) => /\/kv\/store\/(?!store-reader\.ts|version-list\.ts)/.test(name))
      .map((name) => `${path} imports ${name}`),
    // Its `store` has the tables. That of a StateReader does not, so the compiler checks the rest.
    ...(/\bKvStateMachine\b/.test(codeOf(text)) ? [`${path} uses KvStateMachine`] : []),
  ]);
  expect(readers.length).toBeGreaterThan(0);
  expect(wrong).toEqual([]);
});

test("raft/ and kv/ are pure: no I/O, no clock, no chance, nothing asynchronous", () => {
  const wrong = modules.flatMap(({ path, layer, text, imports }) => {
    const pureModules = PURE_MODULES[layer];
    if (pureModules === undefined) return [];
    const outside = imports.filter((name) => !name.startsWith(".") && !pureModules.includes(name));
    const impure = IMPURE.exec(codeOf(text))?.[0];
    return [
      ...outside.map((name) => `${path} imports ${name}`),
      ...(impure === undefined ? [] : [`${path} uses ${impure}`]),
    ];
  });
  expect(wrong).toEqual([]);
});

test("only the edges read a clock or a random number, or set a timer", () => {
  const wrong = modules.flatMap(({ path, text }) => {
    if (isEdge(path)) return [];
    const found = TIME_OR_CHANCE.exec(codeOf(text))?.[0];
    return found === undefined ? [] : [`${path} uses ${found}`];
  });
  expect(wrong).toEqual([]);
});

test("what runs in virtual time reaches the machine only through its edges", () => {
  const simulated = modules.filter(({ path }) => SIMULATED.test(path) && !isEdge(path));
  const reached = simulated.flatMap(({ path, text }) => {
    const found = MACHINE.exec(codeOf(text))?.[0];
    return found === undefined ? [] : [`${path} uses ${found}`];
  });
  const imported = simulated.flatMap(({ path, imports }) =>
    imports.filter(isMachineModule).map((name) => `${path} imports ${name}`),
  );
  expect([...reached, ...imported]).toEqual([]);
});

test("every edge is there, and reads time, chance or the machine", () => {
  const idle = Object.keys(EDGES).filter(
    (edge) =>
      !modules.some(({ path, text, imports }) => {
        if (!path.startsWith(edge)) return false;
        const code = codeOf(text);
        const importsMachine = SIMULATED.test(path) && imports.some(isMachineModule);
        return importsMachine || TIME_OR_CHANCE.test(code) || MACHINE.test(code);
      }),
  );
  expect(idle).toEqual([]);
});

test("relative imports name their file, and nothing is exported by default", () => {
  const wrong = modules.flatMap(({ path, text, imports }) => [
    ...imports
      .filter((name) => name.startsWith(".") && !/\.(tsx?|cts|proto|html)$/.test(name))
      .map((name) => `${path}: ${name}`),
    ...(/^export default\b/m.test(text) ? [`${path}: export default`] : []),
  ]);
  expect(wrong).toEqual([]);
});

test(`no folder but engine/raft has more than ${MAX_FILES} files`, () => {
  const crowded = [...Map.groupBy(modules, ({ path }) => dirname(path))].filter(
    ([, all]) => all.length > MAX_FILES,
  );
  expect(crowded.map(([folder]) => folder)).toEqual(["engine/raft"]);
});

test("only one module opens the C library", () => {
  const found = modules.filter(({ text }) => /\bdlopen\b/.test(codeOf(text))).map(({ path }) => path);
  expect(found).toEqual(["base/process/libc.ts"]);
});

test("only main.ts ends the process", () => {
  const others = modules.filter(
    ({ path, text }) => path !== "main.ts" && /\bprocess\.exit\b/.test(codeOf(text)),
  );
  expect(others.map(({ path }) => path)).toEqual([]);
});

test("only the list of cluster versions names a release by its commit", () => {
  const commit = /\b(?!0b|ed25519)(?=[0-9a-f]*[a-f])(?=[0-9a-f]*\d)[0-9a-f]{7}\b/;
  const naming = modules.filter(({ text }) => commit.test(text));
  expect(naming.map(({ path }) => path)).toEqual(["engine/kv/cluster-version.ts"]);
});

test("routing knows no old release", () => {
  const branching = modules.filter(
    ({ layer, text }) =>
      layer === "routing/writes" && /legacy\/|cluster-version|old ?leader|release \d/i.test(text),
  );
  expect(branching.map(({ path }) => path)).toEqual([]);
});
