/**
 * Measures the CPU time that a server takes for a unary call with small messages. The client is a program in Go.
 *
 *   bun tests/net/grpc/speed.ts [OTHER]
 *
 * OTHER is a second checkout to compare with: the two are measured in turns. CPU time says more than calls per second,
 * which depend on what else the machine does.
 */
import { join } from "node:path";
import type { frameMessage } from "../../../src/net/grpc/message.ts";
import type { GrpcServer } from "../../../src/net/grpc/server/server.ts";
import type { createUnaryMethod } from "../../../src/net/grpc/server/unary-method.ts";
import { freePorts } from "../../harness/free-ports.ts";

const ROOT = join(import.meta.dir, "../../..");
const LOAD = join(ROOT, "dist/conformance/load");
const METHOD = "/test.Service/Answer";
const ROUNDS = 5;
const SECONDS = 2;

const LOADS = [
  { callers: 64, connections: 8 },
  { callers: 1, connections: 1 },
] as const;

/** What is measured of each checkout. */
interface Library {
  readonly GrpcServer: typeof GrpcServer;
  readonly createUnaryMethod?: typeof createUnaryMethod;
  /** The name of `createUnaryMethod` up to release 0.5. */
  readonly unary: typeof createUnaryMethod;
  readonly frameMessage: typeof frameMessage;
}

/** Serves the code of a checkout. Prints its port, and then, for each line of input, its CPU time in µs. */
async function serve(root: string): Promise<void> {
  const files = ["server/server", "server/unary-method", "message"];
  const modules = await Promise.all(files.map((file) => import(`${root}/src/net/grpc/${file}.ts`)));
  const {
    GrpcServer,
    unary,
    createUnaryMethod = unary,
    frameMessage,
  }: Library = Object.assign({}, ...modules);
  const answer = frameMessage(Buffer.alloc(10));
  const method = createUnaryMethod((_, call) => {
    call.send(answer);
    call.end();
  });
  const methods = new Map([[METHOD, method]]);
  const server = new GrpcServer({ methods, http: () => new Response(), maxMessageBytes: 1_000_000 });
  const port = await freePorts(1);
  await server.listen(["127.0.0.1"], port);
  process.stdout.write(`${port}\n`);
  for await (const _ of process.stdin) {
    const { user, system } = process.cpuUsage();
    process.stdout.write(`${user + system}\n`);
  }
  process.exit();
}

class MeasuredServer {
  readonly root: string;
  /** µs for each call, one for each round. */
  readonly results: number[] = [];
  readonly #process;
  readonly #output;
  #port = 0;

  constructor(root: string) {
    this.root = root;
    this.#process = Bun.spawn([process.execPath, import.meta.path, "serve", root], {
      stdin: "pipe",
      stdout: "pipe",
      stderr: "inherit",
    });
    this.#output = this.#process.stdout.getReader();
  }

  async start(): Promise<void> {
    this.#port = await this.#readNumber();
  }

  async measure(callers: number, connections: number): Promise<void> {
    const before = await this.#cpuMicros();
    const address = `127.0.0.1:${this.#port}`;
    const load = Bun.spawn([LOAD, address, METHOD, String(callers), String(connections), String(SECONDS)], {
      stdout: "pipe",
      stderr: "inherit",
    });
    const calls = Number(await load.stdout.text());
    this.results.push(((await this.#cpuMicros()) - before) / calls);
  }

  stop(): void {
    this.#process.kill();
  }

  #cpuMicros(): Promise<number> {
    void this.#process.stdin.write("\n");
    void this.#process.stdin.flush();
    return this.#readNumber();
  }

  async #readNumber(): Promise<number> {
    const { value } = await this.#output.read();
    return Number(Buffer.from(value ?? []).toString());
  }
}

if (process.argv[2] === "serve") {
  await serve(process.argv[3] ?? ROOT);
} else {
  if (Bun.which("go") === null) throw new Error("Go is missing: install it from your system's packages");
  Bun.spawnSync(["go", "build", "-o", LOAD, "."], { cwd: join(import.meta.dir, "load"), stderr: "inherit" });
  const servers = [ROOT, ...process.argv.slice(2, 3)].map((root) => new MeasuredServer(root));
  for (const server of servers) await server.start();
  for (const { callers, connections } of LOADS) {
    // The first round compiles the code, and does not count.
    for (let round = 0; round <= ROUNDS; round++) {
      for (const server of servers) await server.measure(callers, connections);
    }
    for (const { root, results } of servers) {
      const [, ...counted] = results.splice(0);
      const sorted = counted.toSorted((a, b) => a - b).map((micros) => micros.toFixed(1));
      process.stdout.write(
        `${callers} callers: ${sorted[Math.floor(ROUNDS / 2)]} µs of CPU a call (${sorted[0]} to ${sorted.at(-1)})  ${root}\n`,
      );
    }
  }
  for (const server of servers) server.stop();
  process.exit();
}
