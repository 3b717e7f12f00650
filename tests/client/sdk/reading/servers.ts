/** Runs the same tests with RaftKV and with etcd. */
import { afterAll, describe, test } from "bun:test";
import { connect, type Client } from "../../../../src/client/sdk/index.ts";
import { Deployment } from "../../../harness/deployment.ts";
import { EXECUTABLE, realEtcd } from "../../../harness/programs.ts";
import { longTest } from "../../../long-test.ts";
import { needsProgram } from "../../../needs.ts";

export const timeoutMs = 120_000;

interface Server {
  readonly kv: Client;
  readonly address: string;
  readonly cluster: Deployment;
  /** Compacts all history, after writes outside the keys of the tests. */
  readonly compact: () => Promise<void>;
}

type Declare = (name: string, run: (server: Server) => Promise<void>) => void;

/** The tests of a program share one member, and each begins without keys. etcd 3.4 cannot be asked for the progress of a watch. */
export function withEachServer(
  declareAll: (tests: { it: Declare; long: Declare; isRaftKv: boolean }) => void,
): void {
  for (const version of [null, "3.7", "3.4"] as const)
    describe(version === null ? "RaftKV" : `etcd ${version}`, () => {
      let started: Deployment | undefined;
      afterAll(() => started?.close());
      const start = async (): Promise<Deployment> => {
        const program = version === null ? EXECUTABLE : await realEtcd(version);
        started = await Deployment.create({ style: "etcd", program });
        await started.start(0);
        return started;
      };
      const declaring =
        (own: typeof test): Declare =>
        (name, run) =>
          (version === null ? own : needsProgram(version === "3.4" ? "dpkg" : "go").longTest)(
            name,
            async () => {
              const cluster = started ?? (await start());
              const address = cluster.clientAddress(0);
              await using kv = await connect({ endpoints: address, timeoutMs });
              await kv.delete({ prefix: "" });
              const compact = async (): Promise<void> => {
                await kv.put("elsewhere", "");
                await cluster.call(0, "kv/compaction", await kv.put("elsewhere", ""));
              };
              await run({ kv, address, cluster, compact });
            },
          );
      declareAll({ it: declaring(test), long: declaring(longTest), isRaftKv: version === null });
    });
}

export function codeOf(work: Promise<unknown>): Promise<string> {
  return work.then(
    () => "ok",
    ({ code }) => code,
  );
}

export function putAll(kv: Client, values: Record<string, string>): Promise<{ readonly revision: number }> {
  return kv.transaction({ success: Object.entries(values).map(([put, value]) => ({ put, value })) });
}

/** Returns keys in their order. */
export function numbered(prefix: string, length: number): string[] {
  return Array.from({ length }, (_, at) => `${prefix}${String(at).padStart(3, "0")}`);
}
